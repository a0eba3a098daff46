//! Caches resolved host names on disk, so that a node can start or upgrade in place while DNS is down.
//!
//! Each line holds a name and its last good addresses. Anything unreadable is ignored.

use std::path::Path;

use super::{read_if_exists, write_atomically};
use crate::{error::Result, resolver::KnownAddresses};

pub(super) const ADDRESS_FILE: &str = "addresses";

/// Reads the cache in the `data` directory. Blocks.
pub fn read(data: &Path) -> KnownAddresses {
    let bytes = read_if_exists(&data.join(ADDRESS_FILE)).ok().flatten().unwrap_or_default();
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let name = words.next()?.to_owned();
        let addresses = words.filter_map(|word| word.parse().ok()).collect();
        Some((name, addresses))
    };
    String::from_utf8_lossy(&bytes).lines().filter_map(parse).collect()
}

/// Replaces the cache in the `data` directory. Blocks.
///
/// # Errors
/// If the disk fails or is full.
pub fn write(data: &Path, known: &KnownAddresses) -> Result<()> {
    let lines = known.iter().map(|(name, addresses)| {
        let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
        format!("{name} {}\n", addresses.join(" "))
    });
    write_atomically(&data.join(ADDRESS_FILE), lines.collect::<String>().as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_back_and_damage_is_ignored() {
        let data = tempfile::tempdir().unwrap();
        assert!(read(data.path()).is_empty());
        let known = KnownAddresses::from([("b".to_owned(), ["10.0.0.2", "::1"].map(|ip| ip.parse().unwrap()).into())]);
        write(data.path(), &known).unwrap();
        assert_eq!(read(data.path()), known);
        std::fs::write(data.path().join(ADDRESS_FILE), b"\nb 10.0.0.2 \xff\0 ::1").unwrap();
        assert_eq!(read(data.path()), known);
    }
}
