//! A Bloom filter of the [memtable](super::memtable)'s keys.
//!
//! Most lookups are for keys that are not in the memtable, and its binary search misses the CPU cache at nearly every
//! step. The filter keeps all bits of a key in one word, so it costs a single miss.

use xxhash_rust::xxh3::xxh3_64;

/// 512 KiB, which gives about 2% false positives for the 300,000 keys of a full journal.
const FILTER_WORDS: usize = 1 << 16;

/// An empty filter takes no memory.
#[derive(Clone, Default)]
pub struct KeyFilter(Vec<u64>);

impl KeyFilter {
    pub fn insert(&mut self, key: &[u8]) {
        self.0.resize(FILTER_WORDS, 0);
        let (word, bits) = word_and_bits(key);
        self.0[word] |= bits;
    }

    /// False only if the key was never inserted.
    pub fn may_contain(&self, key: &[u8]) -> bool {
        let (word, bits) = word_and_bits(key);
        self.0.get(word).is_some_and(|word| word & bits == bits)
    }
}

fn word_and_bits(key: &[u8]) -> (usize, u64) {
    let hash = xxh3_64(key);
    // The hash's four high bytes each select a bit, and its low bits select the word.
    let bits = hash.to_be_bytes()[..4].iter().fold(0, |bits, byte| bits | (1 << (byte % 64)));
    (hash as usize % FILTER_WORDS, bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_filter_has_all_of_its_keys_and_few_others() {
        let mut filter = KeyFilter::default();
        (0..300_000_u32).for_each(|key| filter.insert(&key.to_be_bytes()));
        assert!((0..300_000_u32).all(|key| filter.may_contain(&key.to_be_bytes())));
        assert!((300_000..310_000_u32).filter(|key| filter.may_contain(&key.to_be_bytes())).count() < 200);
    }
}
