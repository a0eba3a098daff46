//! Merges two layers of rows that are in key order.

use std::{cmp::Ordering, iter};

/// Merges two sequences whose keys are in the given `order`. A key that both have gets its value from `newer`.
pub fn merge_sorted<K, V>(
    older: impl Iterator<Item = (K, V)>,
    newer: impl Iterator<Item = (K, V)>,
    order: impl Fn(&K, &K) -> Ordering,
) -> impl Iterator<Item = (K, V)> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    iter::from_fn(move || match older.peek().zip(newer.peek()).map(|(old, new)| order(&old.0, &new.0)) {
        Some(Ordering::Less) => older.next(),
        Some(Ordering::Equal) => older.next().and(newer.next()),
        Some(Ordering::Greater) => newer.next(),
        None => older.next().or_else(|| newer.next()),
    })
}
