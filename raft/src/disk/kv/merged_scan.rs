//! An ordered scan that merges several layers. The newest layer that has a key decides its value.

use std::ops::Bound;

use super::{Change, CostMeter, KvBytes};
use crate::disk::sorted_merge::merge_sorted;

pub type KeyRange<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
/// A key in one layer, with its value or `None` for a deletion.
pub type KvLayerRow<'a> = (KvBytes<'a>, Option<KvBytes<'a>>);

/// Iterator over pairs in ascending key order, or descending if `back` is set.
pub struct Scan<'a> {
    /// The merged rows of all layers. `None` before the first layer.
    rows: Option<Box<dyn Iterator<Item = KvLayerRow<'a>> + 'a>>,
    back: bool,
    meter: &'a CostMeter,
}

impl<'a> Scan<'a> {
    pub(super) fn new(back: bool, meter: &'a CostMeter) -> Self {
        Self { rows: None, back, meter }
    }

    /// Adds the next older layer, whose rows must already be in scan order.
    pub(super) fn add_layer(&mut self, older: impl Iterator<Item = KvLayerRow<'a>> + 'a) {
        let back = self.back;
        let order = move |a: &KvBytes<'a>, b: &KvBytes<'a>| if back { b[..].cmp(a) } else { a[..].cmp(b) };
        self.rows = Some(match self.rows.take() {
            // If both layers have a key, `merge_sorted` keeps the row from its second argument.
            Some(newer) => Box::new(merge_sorted(older, newer, order)),
            None => Box::new(older),
        });
    }

    /// Adds the next older layer, whose changes are in memory and in ascending order.
    pub(super) fn add_changes(&mut self, changes: impl DoubleEndedIterator<Item = Change<'a>> + 'a) {
        let rows = changes.map(|(key, value)| (KvBytes::Memory(key), value.map(KvBytes::Memory)));
        if self.back { self.add_layer(rows.rev()) } else { self.add_layer(rows) }
    }
}

impl<'a> Iterator for Scan<'a> {
    type Item = (KvBytes<'a>, KvBytes<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.rows.as_mut()?.next()? {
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
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// True if a range is empty. `BTreeMap::range` panics on some such ranges.
pub(super) fn is_empty_range(range: KeyRange<'_>) -> bool {
    match range {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Excluded(to))
        | (Bound::Excluded(from), Bound::Included(to)) => from >= to,
        _ => false,
    }
}
