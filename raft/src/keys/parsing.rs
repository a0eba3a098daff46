//! Parses keys into their parts.

use super::KEY_TEXT_TERMINATOR;
use crate::{
    command::{Namespace, Position, Room, Stamp, User},
    disk::kv::KeyBytes,
};

pub fn room_from_entry_key(key: &[u8]) -> Option<(Namespace, Room)> {
    namespace_and_name_in_key(key).and_then(|(ns, room)| Some((ns, Room::new(room)?)))
}

/// The user of a key that begins with a namespace and a user.
pub fn user_from_key(key: &[u8]) -> Option<(Namespace, User)> {
    namespace_and_name_in_key(key).and_then(|(ns, user)| Some((ns, User::new(user)?)))
}

pub(crate) fn namespace_and_name_in_key(key: &[u8]) -> Option<(Namespace, &str)> {
    let (ns, rest) = split_first_text_of_key(strip_table_byte(key)?)?;
    let (name, _) = split_first_text_of_key(rest)?;
    Some((Namespace::new(ns)?, name))
}

pub fn position_from_entry_key(key: &[u8]) -> Option<Position> {
    key.last_chunk().map(|bytes| Position(u64::from_be_bytes(*bytes)))
}

pub fn parse_ban_expiry_key(key: &[u8]) -> Option<(Stamp, User)> {
    let (until, user) = strip_table_byte(key)?.split_first_chunk::<8>()?;
    Some((u64::from_be_bytes(*until), User::new(sole_text(user)?)?))
}

/// The text at the end of a key, after a prefix.
pub fn last_text_in_key<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    sole_text(key.get(prefix.len()..)?)
}

/// The text right after a prefix, whatever follows it.
pub fn first_text_in_key<'a>(prefix: &[u8], key: &'a [u8]) -> Option<&'a str> {
    let (text, _) = split_first_text_of_key(key.get(prefix.len()..)?)?;
    Some(text)
}

/// Splits a key, or its remainder after a prefix, that consists of exactly two texts.
pub fn split_key_into_two_texts(key: &[u8]) -> Option<(&str, &str)> {
    let (first, rest) = split_first_text_of_key(key)?;
    Some((first, sole_text(rest)?))
}

fn strip_table_byte(key: &[u8]) -> Option<&[u8]> {
    key.get(1..)
}

fn sole_text(bytes: &[u8]) -> Option<&str> {
    let (text, rest) = split_first_text_of_key(bytes)?;
    rest.is_empty().then_some(text)
}

fn split_first_text_of_key(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == KEY_TEXT_TERMINATOR)?;
    Some((std::str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

/// The lowest key after all keys that have this text right after the prefix.
pub fn key_upper_bound_for_text(prefix: &[u8], text: &str) -> KeyBytes {
    let mut key = KeyBytes::from_slice(prefix);
    key.extend_from_slice(text.as_bytes());
    key.push(KEY_TEXT_TERMINATOR + 1);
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
        let keys = names.map(|name| room_row_key(&ns, &Room::new(name).expect("a name")));
        assert!(keys.is_sorted());
        let prefix = rooms_key_prefix(&ns);
        for (name, key) in names.iter().zip(&keys) {
            assert_eq!(last_text_in_key(&prefix, key), Some(*name));
            assert_eq!(keys.iter().filter(|other| other.starts_with(key)).count(), 1, "a prefix only of itself");
            let bound = key_upper_bound_for_text(&prefix, name);
            assert!(
                keys.iter().all(|other| (other > key) == (*other >= bound)),
                "only keys after {name} reach its bound"
            );
        }
    }

    #[test]
    fn malformed_key_does_not_parse() {
        assert_eq!(split_key_into_two_texts(b"one\0two\0"), Some(("one", "two")));
        for malformed in [&b"one\0two"[..], b"one\0", b"one", b"", b"one\0two\0three\0"] {
            assert_eq!(split_key_into_two_texts(malformed), None);
        }
        let prefix = namespace_key_prefix(Table::Rooms, &Namespace::new("/").expect("a name"));
        assert_eq!(last_text_in_key(&prefix, &prefix), None, "nothing follows the prefix");
        assert_eq!(first_text_in_key(&prefix, &[Table::Rooms as u8]), None, "the key is shorter than the prefix");
    }
}
