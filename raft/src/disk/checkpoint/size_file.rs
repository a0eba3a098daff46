//! The file with the size of the newest checkpoint, so that a start knows how much disk space the state needs.
//!
//! The file is only an estimate: it is not synced, and an earlier version does not update it. The verification of the checkpoint
//! corrects the size.

use std::{fs, io::Write, path::Path};

use crate::{
    codec::{self, EnvelopeKind},
    disk,
    error::Result,
};

const SIZE_FILE: &str = "size";

/// Reads the size from the folder `dir`. `None` if the file is missing or damaged.
pub fn read(dir: &Path) -> Option<u64> {
    codec::decode(EnvelopeKind::Meta, &fs::read(dir.join(SIZE_FILE)).ok()?).ok().map(u64::from_be_bytes)
}

/// Overwrites the file in place, which needs no free space. So the size is stored with a fixed length.
pub fn write(dir: &Path, bytes: u64) -> Result<()> {
    let (path, contents) =
        (dir.join(SIZE_FILE), codec::encode_with_envelope(EnvelopeKind::Meta, &bytes.to_be_bytes())?);
    let file = fs::File::options().create(true).truncate(false).write(true).open(&path);
    let written =
        file.and_then(|mut file| file.write_all(&contents).and_then(|()| file.set_len(contents.len() as u64)));
    written.map_err(|e| disk::fatal_io_error("write", &path, &e))
}
