//! Parses keys into their parts.

use super::TEXT_TERMINATOR;
use crate::{
    command::{Namespace, Position, Room, Stamp, User},
    disk::kv::KeyBytes,
};

/// The room of an entry, from the entry's key.
pub fn room_of_entry(key: &[u8]) -> Option<(Namespace, Room)> {
    let (ns, rest) = split_key_text(key.get(1..)?)?;
    Namespace::new(ns).zip(Room::new(split_key_text(rest)?.0))
}

/// The position of an entry, from the entry's key.
pub fn position_of_entry(key: &[u8]) -> Option<Position> {
    key.last_chunk().map(|bytes| Position(u64::from_be_bytes(*bytes)))
}

/// Expiry time and user of a ban, from its key in the table of ban expiries.
pub fn parse_ban_expiry(key: &[u8]) -> Option<(Stamp, User)> {
    let (until, user) = key.get(1..)?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*until), User::new(last_key_text(&[], user)?)?))
}

/// The text at the end of a key, after a prefix.
pub fn last_key_text<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    let (text, rest) = split_key_text(key.get(prefix.len()..)?)?;
    rest.is_empty().then_some(text)
}

/// The text right after a prefix, whatever follows it.
pub fn first_key_text<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    Some(split_key_text(key.get(prefix.len()..)?)?.0)
}

/// The two texts that a key, or its part after a prefix, consists of.
pub fn two_key_texts(key: &[u8]) -> Option<(&str, &str)> {
    let (first, rest) = split_key_text(key)?;
    Some((first, last_key_text(&[], rest)?))
}

fn split_key_text(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == TEXT_TERMINATOR)?;
    Some((std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

/// The lowest key after all keys that have this text right after the prefix.
pub fn key_after_text(prefix: &[u8], text: &str) -> KeyBytes {
    let mut key = KeyBytes::from_slice(prefix);
    key.extend_from_slice(text.as_bytes());
    key.push(TEXT_TERMINATOR + 1);
    key
}

#[cfg(test)]
mod tests {
    use crate::{
        command::{Namespace, Room},
        keys::*,
    };

    #[test]
    fn keys_sort_by_name_and_are_prefix_free() {
        let names = ["!", "a", "a b", "ab", "aé", "b", "방"];
        let ns = Namespace::new("/").expect("a name");
        let keys = names.map(|name| room(&ns, &Room::new(name).expect("a name")));
        assert!(keys.is_sorted());
        let prefix = rooms_prefix(&ns);
        for (name, key) in names.iter().zip(&keys) {
            assert_eq!(last_key_text(&prefix, key), Some(*name));
            assert_eq!(keys.iter().filter(|other| other.starts_with(key)).count(), 1);
            let after = key_after_text(&prefix, name);
            assert!(keys.iter().all(|other| (other > key) == (*other >= after)), "{name}");
        }
    }

    #[test]
    fn malformed_key_does_not_parse() {
        let key = namespace_prefix(Table::Rooms, &Namespace::new("/").expect("a name"));
        assert_eq!(two_key_texts(b"one\0two\0"), Some(("one", "two")));
        for malformed in [&b"one\0two"[..], b"one\0", b"one", b"", b"one\0two\0three\0"] {
            assert_eq!(two_key_texts(malformed), None);
        }
        assert_eq!((last_key_text(&key, &key), first_key_text(&key, b"\x23")), (None, None));
    }
}
