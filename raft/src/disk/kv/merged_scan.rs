//! An ordered scan that merges several layers. The newest layer that has a key decides its value.

use std::{cmp::Ordering, iter::Peekable, ops::Bound};

use super::{Change, CostMeter, KvBytes};

/// Begin and end of a range of keys.
pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
/// A key of a layer with its value, or with `None` if it was deleted.
pub type KvLayerRow<'a> = (KvBytes<'a>, Option<KvBytes<'a>>);

/// Iterator over pairs in ascending or descending key order.
pub struct Scan<'a> {
    /// The layers, newest first.
    layers: Vec<Peekable<Box<dyn Iterator<Item = KvLayerRow<'a>> + 'a>>>,
    reverse: bool,
    meter: &'a CostMeter,
}

impl<'a> Scan<'a> {
    pub(super) fn new(back: bool, meter: &'a CostMeter) -> Self {
        Self { layers: Vec::with_capacity(4), reverse: back, meter }
    }

    /// Adds the next older layer, whose rows are in the order of the scan.
    pub(super) fn add_layer(&mut self, rows: impl Iterator<Item = KvLayerRow<'a>> + 'a) {
        let rows: Box<dyn Iterator<Item = KvLayerRow<'a>> + 'a> = Box::new(rows);
        self.layers.push(rows.peekable());
    }

    /// Adds the next older layer, whose changes are in memory and in ascending order.
    pub(super) fn add_changes(&mut self, changes: impl DoubleEndedIterator<Item = Change<'a>> + 'a) {
        let rows = changes.map(|(key, value)| (KvBytes::Memory(key), value.map(KvBytes::Memory)));
        if self.reverse { self.add_layer(rows.rev()) } else { self.add_layer(rows) }
    }

    /// Returns the next key of any layer, with its newest value. Older layers skip that key.
    fn next_row(&mut self) -> Option<KvLayerRow<'a>> {
        let mut next: Option<usize> = None;
        for at in 0..self.layers.len() {
            let Some(order) = self.compare_next_keys(at, next) else { continue };
            match order {
                Ordering::Less => next = Some(at),
                Ordering::Equal => _ = self.layers[at].next(),
                Ordering::Greater => {}
            }
        }
        self.layers[next?].next()
    }

    /// Compares the next keys of two layers. `None` if layer `at` has none left.
    fn compare_next_keys(&mut self, at: usize, other: Option<usize>) -> Option<Ordering> {
        self.layers[at].peek()?;
        let Some(other) = other else { return Some(Ordering::Less) };
        let (newer_layers, older_layers) = self.layers.split_at_mut(at);
        let (known, best) = (older_layers[0].peek()?, newer_layers[other].peek()?);
        let order = known.0.cmp(&best.0);
        Some(if self.reverse { order.reverse() } else { order })
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = (KvBytes<'a>, KvBytes<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_row()? {
                (key, Some(value)) => {
                    self.meter.count_read(&key, &value);
                    return Some((key, value));
                }
                (key, None) => self.meter.count_tombstone(&key),
            }
        }
    }
}

/// The lowest key after all keys with this prefix; `None` if there is none.
pub(super) fn prefix_upper_bound(prefix: &[u8]) -> Option<Vec<u8>> {
    let kept = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=kept].to_vec();
    end[kept] += 1;
    Some(end)
}

/// True if a range is empty. A `BTreeMap` panics on some of these.
pub(super) fn is_empty_range(range: KeyRange<'_>) -> bool {
    match range {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(to))
        | (Bound::Excluded(from), Bound::Included(to)) => from >= to,
        _ => false,
    }
}
