//! Verifies the checksum of the pairs that a start used unchecked: in the background, one batch at a time between
//! checkpoints.
//!
//! Pairs are read in key order and added to a sum. A checkpoint also changes the sum for keys that were read already;
//! the other keys are read later, with their new values. So at the end the sum is that of the newest point.

use std::time::{Duration, Instant};

use super::directory::{self, Directory};
use crate::{
    disk::kv::Sum,
    error::{Error, Result},
};

/// Number of pairs in one batch.
const SLICE_PAIRS: usize = 4096;
/// Throttle: verification takes one part in this many of the thread's time.
const SHARE: u32 = 4;

pub struct Verify {
    sum: Sum,
    /// The sum contains all keys before this one.
    next: Vec<u8>,
    pub pause: Duration,
}

impl Verify {
    pub fn new() -> Self {
        Self { sum: Sum::default(), next: Vec::new(), pause: Duration::ZERO }
    }

    /// Updates the sum for a change. Must be called before the change reaches sled.
    pub fn note(&mut self, on: &Directory, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if *key >= *self.next {
            return Ok(());
        }
        if let Some(old) = on.db.get(key).map_err(|e| directory::failed("read", &on.path, &e))? {
            self.sum.remove(key, &old);
        }
        if let Some(value) = value {
            self.sum.add(key, value);
        }
        Ok(())
    }

    /// Reads the next batch. Returns true at the end, if the pairs match the checksum.
    ///
    /// # Errors
    /// `Refused` if they do not.
    pub fn step(&mut self, on: &Directory) -> Result<bool> {
        let began = Instant::now();
        let mut rows = if self.next.is_empty() { on.rows() } else { on.rows_from(&self.next) };
        for _ in 0..SLICE_PAIRS {
            let Some((key, value)) = rows.next().transpose().map_err(|e| Error::refused(directory::reason(&e)))? else {
                return self.end(on);
            };
            self.sum.add(&key, &value);
            self.next.clear();
            self.next.extend_from_slice(&key);
            // The lowest key after the one that was just read.
            self.next.push(0);
        }
        self.pause = began.elapsed() * (SHARE - 1);
        Ok(false)
    }

    fn end(&self, on: &Directory) -> Result<bool> {
        let expected = on.point.as_ref().map(super::Point::sum).unwrap_or_default();
        match self.sum == expected {
            true => Ok(true),
            false => Err(Error::refused(format!("{} pairs do not add up to its hash", self.sum.pairs))),
        }
    }
}
