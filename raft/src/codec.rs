//! Wraps everything that is stored or sent in a checksummed envelope.
//!
//! ```text
//! [u8 format][u8 kind][u32 length of body][u32 crc32 of body][body]      integers big-endian
//! ```
//!
//! bincode writes neither types nor names, so a changed struct can silently decode into wrong data. A body is therefore
//! decoded only if its kind, format and checksum match, it fits [`ENVELOPE_BODY_BYTES_MAX`], and every byte is used.
//! Stored or sent enums may only gain variants at the end.

use bincode::config::{BigEndian, Configuration, Limit, Varint};
use serde::{Serialize, de::DeserializeOwned};

use crate::error::{Error, Result};

#[doc(hidden)]
pub use crate::aliases::codec::*;

/// The only format that this version reads or writes.
pub const ENVELOPE_FORMAT_VERSION: u8 = 1;
pub const ENVELOPE_HEADER_BYTES: usize = 10;
/// A longer body is refused before anything is allocated for it.
pub const ENVELOPE_BODY_BYTES_MAX: usize = 32 << 20;

const ENCODE_BUFFER_INITIAL_BYTES: usize = 128;

/// The type of a body. The numbers are stored, so never change an existing one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum EnvelopeKind {
    Batch = 1,
    Value = 2,
    Identity = 3,
    Snapshot = 4,
    Frame = 5,
    Log = 6,
    Meta = 7,
    Backup = 8,
    Events = 9,
    Journal = 10,
}

fn bincode_config() -> Configuration<BigEndian, Varint, Limit<ENVELOPE_BODY_BYTES_MAX>> {
    bincode::config::standard().with_big_endian().with_limit::<ENVELOPE_BODY_BYTES_MAX>()
}

/// Encodes a bare body, for callers that add their own length and checksum.
pub fn body<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    append_bincode_body(Vec::with_capacity(ENCODE_BUFFER_INITIAL_BYTES), value)
}

pub(crate) fn body_length<T: Serialize>(value: &T) -> usize {
    bincode::serde::encode_into_std_write(value, &mut std::io::sink(), bincode_config()).expect("values are plain data")
}

pub fn append_bincode_body<T: Serialize>(mut buffer: Vec<u8>, value: &T) -> Result<Vec<u8>> {
    let written = bincode::serde::encode_into_std_write(value, &mut buffer, bincode_config());
    written.map(|_| buffer).map_err(|e| Error::refused(format!("cannot encode: {e}")))
}

/// Decodes a bare body. Every byte must be used.
pub fn from_body<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    match bincode::serde::decode_from_slice(bytes, bincode_config()) {
        Ok((value, used)) if used == bytes.len() => Ok(value),
        Ok((_, used)) => Err(Error::refused(format!("{} bytes too many", bytes.len() - used))),
        Err(e) => Err(Error::refused(format!("cannot decode: {e}"))),
    }
}

/// Decodes the first fields of a bare body, and leaves the rest unread.
pub fn decode_leading_fields<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let decoded = bincode::serde::decode_from_slice(bytes, bincode_config());
    decoded.map(|(value, _)| value).map_err(|e| Error::refused(format!("cannot decode: {e}")))
}

pub fn encode_with_envelope<T: Serialize>(kind: EnvelopeKind, value: &T) -> Result<Vec<u8>> {
    let mut blank_header = Vec::with_capacity(ENVELOPE_HEADER_BYTES + ENCODE_BUFFER_INITIAL_BYTES);
    blank_header.resize(ENVELOPE_HEADER_BYTES, 0);
    let mut out = append_bincode_body(blank_header, value)?;
    let (header, body) = out.split_at_mut(ENVELOPE_HEADER_BYTES);
    if body.len() > ENVELOPE_BODY_BYTES_MAX {
        return Err(Error::refused(format!(
            "{kind:?} of {} bytes exceeds the limit of {ENVELOPE_BODY_BYTES_MAX}",
            body.len()
        )));
    }
    header[..2].copy_from_slice(&[ENVELOPE_FORMAT_VERSION, kind as u8]);
    header[2..6].copy_from_slice(&(body.len() as u32).to_be_bytes());
    header[6..].copy_from_slice(&crc32fast::hash(body).to_be_bytes());
    Ok(out)
}

pub fn decode<T: DeserializeOwned>(kind: EnvelopeKind, bytes: &[u8]) -> Result<T> {
    from_body(open(kind, bytes)?)
}

/// Returns an envelope's body after checking its format, kind, length and checksum.
pub fn open(kind: EnvelopeKind, bytes: &[u8]) -> Result<&[u8]> {
    let wrong = |what: &str| Err(Error::refused(format!("{kind:?}: {what}")));
    let Some((header, body)) = bytes.split_first_chunk::<ENVELOPE_HEADER_BYTES>() else {
        return wrong("shorter than its header");
    };
    let [format, found_kind, l0, l1, l2, l3, checksum @ ..] = *header;
    if format != ENVELOPE_FORMAT_VERSION {
        return wrong(&format!("format {format} is unknown; it was written by another version"));
    }
    if found_kind != kind as u8 {
        return wrong(&format!("found kind {found_kind}"));
    }
    if u32::from_be_bytes([l0, l1, l2, l3]) as usize != body.len() {
        return wrong("its length does not match");
    }
    if u32::from_be_bytes(checksum) != crc32fast::hash(body) {
        return wrong("its checksum does not match");
    }
    Ok(body)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_of_an_envelope_is_refused() {
        let whole = encode_with_envelope(EnvelopeKind::Value, &("room", 812_u64)).unwrap();
        assert_eq!(decode::<(String, u64)>(EnvelopeKind::Value, &whole).unwrap(), ("room".to_owned(), 812));
        for bit in 0..whole.len() * 8 {
            let mut damaged = whole.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(decode::<(String, u64)>(EnvelopeKind::Value, &damaged).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn a_truncated_or_extended_envelope_is_refused() {
        let whole = encode_with_envelope(EnvelopeKind::Value, &7_u8).unwrap();
        assert!((0..whole.len()).all(|n| decode::<u8>(EnvelopeKind::Value, &whole[..n]).is_err()));
        assert!(decode::<u8>(EnvelopeKind::Value, &[&whole[..], &[0]].concat()).is_err());
        assert!(from_body::<u8>(&[7, 0]).is_err());
    }
}
