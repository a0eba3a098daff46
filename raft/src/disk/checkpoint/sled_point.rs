//! Records which point in the log sled's pairs correspond to, ignoring the [journal](super::journal).

use super::{
    AppliedPoint,
    sled_directory::{APPLIED_POINT_KEY, SledDb},
};
use crate::{
    codec::{self, EnvelopeKind},
    error::{Error, Result},
};

/// Replaces the point's row during a merge, and sorts before all other keys. An older version then sees pairs without a
/// point, and rebuilds the checkpoint.
const MERGE_TARGET_KEY: &[u8] = &[];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SledPoint {
    /// sled holds exactly the pairs at this point. `None` before the first merge.
    At(Option<AppliedPoint>),
    /// sled holds some of the changes up to this point. The journal holds them all.
    MergingTo(AppliedPoint),
}

impl SledPoint {
    /// Reads the point. `None` if sled has pairs but no point.
    pub fn read(db: &SledDb, io: impl Fn(std::io::Error) -> Error) -> Result<Option<Self>> {
        let Some((key, value)) = db.first().map_err(io)? else { return Ok(Some(Self::At(None))) };
        let point = || codec::decode(EnvelopeKind::Meta, &value);
        Ok(match &*key {
            MERGE_TARGET_KEY => Some(Self::MergingTo(point()?)),
            APPLIED_POINT_KEY => Some(Self::At(Some(point()?))),
            _ => None,
        })
    }

    pub fn to_batch(&self) -> Result<sled::Batch> {
        let mut batch = sled::Batch::default();
        batch.remove(MERGE_TARGET_KEY);
        batch.remove(APPLIED_POINT_KEY);
        let encode = |point| codec::encode_with_envelope(EnvelopeKind::Meta, point);
        match self {
            Self::At(None) => {}
            Self::At(Some(point)) => batch.insert(APPLIED_POINT_KEY, encode(point)?),
            Self::MergingTo(target) => batch.insert(MERGE_TARGET_KEY, encode(target)?),
        }
        Ok(batch)
    }
}
