//! A small set of names that fits in one row, such as a user's rooms or sessions.
//!
//! The names are sorted and stored in one string, each followed by a zero byte, which no name contains. A join reads
//! and writes its user's whole set, and allocating a string per name took most of a join's time.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

const NAME_SET_TERMINATOR: u8 = 0;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameSet(String);

impl NameSet {
    /// The names in order.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.split_terminator(char::from(NAME_SET_TERMINATOR))
    }

    pub fn len(&self) -> u64 {
        self.0.bytes().filter(|byte| *byte == NAME_SET_TERMINATOR).count() as u64
    }

    /// Size of all names, including their terminators.
    pub fn bytes(&self) -> u64 {
        self.0.len() as u64
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(&self, name: &str) -> bool {
        let (_, is_present) = self.binary_search(name);
        is_present
    }

    pub fn intersects(&self, other: &Self) -> bool {
        let (short, long) = if self.bytes() < other.bytes() { (self, other) } else { (other, self) };
        short.names().any(|name| long.contains(name))
    }

    /// Adds a name that is not in the set.
    pub fn insert(&mut self, name: &str) {
        let (at, is_present) = self.binary_search(name);
        debug_assert!(!is_present, "a set holds a name once");
        self.0.reserve(name.len() + 1);
        self.0.insert(at, char::from(NAME_SET_TERMINATOR));
        self.0.insert_str(at, name);
    }

    pub fn remove(&mut self, name: &str) {
        if let (at, true) = self.binary_search(name) {
            self.0.replace_range(at..at + name.len() + 1, "");
        }
    }

    /// The byte offset where the name begins or would be inserted, and whether it is present. Names sort bytewise.
    fn binary_search(&self, name: &str) -> (usize, bool) {
        let bytes = self.0.as_bytes();
        // Both always point to the beginning of a name, or past the last one.
        let mut low = 0;
        let mut high = bytes.len();
        while low < high {
            let middle = low + (high - low) / 2;
            // Compare with the name that contains the byte at `middle`.
            let is_terminator = |byte: &u8| *byte == NAME_SET_TERMINATOR;
            let begin = bytes[low..middle].iter().rposition(is_terminator).map_or(low, |end| low + end + 1);
            let len = bytes[begin..].iter().position(is_terminator).unwrap_or(bytes.len() - begin);
            match bytes[begin..begin + len].cmp(name.as_bytes()) {
                Ordering::Less => low = (begin + len + 1).min(high),
                Ordering::Greater => high = begin,
                Ordering::Equal => return (begin, true),
            }
        }
        (low, false)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn name_set_behaves_like_a_sorted_set() {
        let mut set = NameSet::default();
        let mut model = BTreeSet::new();
        // Some names are a prefix or a suffix of others: these must not be confused.
        let names = ["b", "a", "ab", "방", "aa", "bb", "ba", "é"];
        for nth in 0..200 {
            let scrambled = nth * nth / 3;
            let name = names[scrambled % names.len()];
            assert_eq!(set.contains(name), model.contains(name));
            if model.remove(name) {
                set.remove(name);
            } else {
                set.insert(name);
                model.insert(name);
            }
            assert!(set.names().eq(model.iter().copied()), "{nth}");
            assert_eq!((set.len(), set.is_empty()), (model.len() as u64, model.is_empty()));
        }
    }
}
