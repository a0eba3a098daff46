//! Merges two sorted layers of rows into one.

use std::{cmp::Ordering, iter};

/// Merges two sequences whose keys are sorted by `order`. If both contain a key, `newer` wins.
pub fn merge_sorted<K, V>(
    older: impl Iterator<Item = (K, V)>,
    newer: impl Iterator<Item = (K, V)>,
    order: impl Fn(&K, &K) -> Ordering,
) -> impl Iterator<Item = (K, V)> {
    let mut older = older.peekable();
    let mut newer = newer.peekable();
    iter::from_fn(move || {
        let (Some((old_key, _)), Some((new_key, _))) = (older.peek(), newer.peek()) else {
            return older.next().or_else(|| newer.next());
        };
        match order(old_key, new_key) {
            Ordering::Less => older.next(),
            Ordering::Equal => {
                older.next();
                newer.next()
            }
            Ordering::Greater => newer.next(),
        }
    })
}
