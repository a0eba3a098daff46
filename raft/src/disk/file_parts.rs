//! Frames the parts of a snapshot or journal file: a four-byte big-endian length, then a checksummed `codec` envelope.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use serde::de::DeserializeOwned;

use crate::{
    codec::{self, ENVELOPE_BODY_BYTES_MAX, ENVELOPE_HEADER_BYTES, EnvelopeKind},
    error::{Error, Result},
};

pub fn write_part(out: &mut impl Write, envelope: &[u8]) -> io::Result<()> {
    out.write_all(&(envelope.len() as u32).to_be_bytes())?;
    out.write_all(envelope)
}

/// Reads the next part. `path` is only used in errors.
///
/// # Errors
/// `Refused` if the part is incomplete or damaged.
pub fn read_part<T: DeserializeOwned>(kind: EnvelopeKind, input: &mut impl Read, path: &Path) -> Result<T> {
    let io = |e: io::Error| match e.kind() {
        io::ErrorKind::UnexpectedEof => Error::refused(format!("{} is truncated", path.display())),
        _ => Error::refused(format!("{} is damaged: {e}", path.display())),
    };
    let mut length = [0; 4];
    input.read_exact(&mut length).map_err(io)?;
    let length = u32::from_be_bytes(length) as usize;
    if length > ENVELOPE_BODY_BYTES_MAX + ENVELOPE_HEADER_BYTES {
        return Err(Error::refused(format!("{} is damaged: a part of {length} bytes", path.display())));
    }
    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes).map_err(io)?;
    codec::decode(kind, &bytes).map_err(|e| Error::refused(format!("{} is damaged: {}", path.display(), e.why())))
}
