//! Encodes the pairs in one part of a snapshot. Keys are sorted, and omit the prefix shared with the previous key.

use bytes::Bytes;

use crate::error::{Error, Result};

/// A part is closed after this many bytes of rows.
pub const SNAPSHOT_PART_BYTES: usize = 1 << 20;

/// The rows of a part that is being written. A row is the length of the shared prefix, then the rest of the key and the
/// value, each preceded by its length.
#[derive(Default)]
pub struct SnapshotRowEncoder {
    bytes: Vec<u8>,
    last_key: Vec<u8>,
}

impl SnapshotRowEncoder {
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        let shared = self.last_key.iter().zip(key).take_while(|(a, b)| a == b).count();
        put_varint(&mut self.bytes, shared);
        put_varint(&mut self.bytes, key.len() - shared);
        self.bytes.extend_from_slice(&key[shared..]);
        put_varint(&mut self.bytes, value.len());
        self.bytes.extend_from_slice(value);
        self.last_key.truncate(shared);
        self.last_key.extend_from_slice(&key[shared..]);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the encoded rows. The next key is written in full, because it begins a new part.
    pub fn finish_part(&mut self) -> Bytes {
        self.last_key.clear();
        let slack_for_last_row = SNAPSHOT_PART_BYTES / 4;
        let next_part = Vec::with_capacity(SNAPSHOT_PART_BYTES + slack_for_last_row);
        std::mem::replace(&mut self.bytes, next_part).into()
    }
}

/// Passes the rows of one part to `each`. Returns the error from `malformed` if they cannot be decoded.
pub fn decode_snapshot_rows(
    mut rows: &[u8],
    malformed: impl Fn() -> Error,
    mut each: impl FnMut(&[u8], &[u8]) -> Result<()>,
) -> Result<()> {
    let mut key = Vec::new();
    while !rows.is_empty() {
        let value = take_row(&mut rows, &mut key).ok_or_else(&malformed)?;
        each(&key, value)?;
    }
    Ok(())
}

/// Consumes the first of `rows`, turns the previous `key` into its key, and returns its value. `None` if malformed.
pub fn take_row<'a>(rows: &mut &'a [u8], key: &mut Vec<u8>) -> Option<&'a [u8]> {
    let shared = take_varint(rows).filter(|shared| *shared <= key.len())?;
    key.truncate(shared);
    key.extend_from_slice(take_length_prefixed_bytes(rows)?);
    take_length_prefixed_bytes(rows)
}

/// Writes a varint: seven bits per byte, the lowest first.
fn put_varint(to: &mut Vec<u8>, mut number: usize) {
    while number >= 0x80 {
        to.push(number as u8 | 0x80);
        number >>= 7;
    }
    to.push(number as u8);
}

fn take_varint(from: &mut &[u8]) -> Option<usize> {
    const VARINT_BYTES_MAX: u32 = 4;
    let mut number = 0;
    for shift in (0..VARINT_BYTES_MAX * 7).step_by(7) {
        let (&byte, rest) = from.split_first()?;
        *from = rest;
        number |= usize::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

fn take_length_prefixed_bytes<'a>(from: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_varint(from)?;
    let (bytes, rest) = from.split_at_checked(length)?;
    *from = rest;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_part_never_panics_the_reader() {
        let mut rows = SnapshotRowEncoder::default();
        for n in 0..20_u32 {
            rows.push(&[&b"a prefix that all of them share "[..], &n.to_be_bytes()].concat(), &vec![7; n as usize]);
        }
        let whole = rows.finish_part();
        let decode = |part: &[u8]| decode_snapshot_rows(part, || Error::refused("malformed"), |_, _| Ok(()));
        for bit in 0..whole.len().min(400) * 8 {
            let mut damaged = whole.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            _ = decode(&damaged);
        }
        let valid_cuts = (1..whole.len()).filter(|length| decode(&whole[..*length]).is_ok()).count();
        assert!(valid_cuts < 20, "only a cut between two of the 20 rows decodes");
    }
}
