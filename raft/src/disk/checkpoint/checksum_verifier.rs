//! Verifies the checkpoint's checksum in the background after a start, one batch at a time between checkpoints.
//!
//! Pairs are read in key order and added to a running sum. When a checkpoint changes a key that was already read, the
//! sum is corrected. Later keys are simply read with their new values, so the final sum matches the newest point.

use std::time::{Duration, Instant};

use super::sled_directory::{self, SledDirectory};
use crate::{
    disk::kv::KvChecksum,
    error::{Error, Result},
};

/// Limits verification to a quarter of the thread's time.
const VERIFY_DUTY_CYCLE_DIVISOR: u32 = 4;

pub struct CheckpointVerifier {
    sum: KvChecksum,
    /// The sum covers all keys up to this one.
    cursor: Vec<u8>,
    /// How long to pause before the next batch.
    pub delay: Duration,
    /// Size of the pairs in the sum.
    pub bytes: u64,
}

impl CheckpointVerifier {
    pub fn new() -> Self {
        Self {
            sum: KvChecksum::default(),
            cursor: sled_directory::APPLIED_POINT_KEY.to_vec(),
            delay: Duration::ZERO,
            bytes: 0,
        }
    }

    /// Updates the sum for a change. Must be called before the change is written.
    pub fn record_change(&mut self, current: &SledDirectory, key: &[u8], value: Option<&[u8]>) -> Result<()> {
        if *key > *self.cursor {
            return Ok(());
        }
        if let Some(old) = current.get(key)? {
            self.sum.remove(key, &old);
            self.bytes = self.bytes.saturating_sub((key.len() + old.len()) as u64);
        }
        if let Some(value) = value {
            self.sum.add(key, value);
            self.bytes += (key.len() + value.len()) as u64;
        }
        Ok(())
    }

    /// Reads the next batch. Returns true once all pairs are read and match the checksum.
    ///
    /// # Errors
    /// `Refused` if they do not.
    pub fn verify_batch(&mut self, current: &SledDirectory) -> Result<bool> {
        let began = Instant::now();
        let Some(batch) = current.read_batch(&mut self.cursor)? else { return self.compare_final_checksum(current) };
        for (key, value) in batch {
            self.sum.add(&key, &value);
            self.bytes += (key.len() + value.len()) as u64;
        }
        self.delay = began.elapsed() * (VERIFY_DUTY_CYCLE_DIVISOR - 1);
        Ok(false)
    }

    fn compare_final_checksum(&self, current: &SledDirectory) -> Result<bool> {
        let expected = current.point.as_ref().map(super::AppliedPoint::sum).unwrap_or_default();
        if self.sum == expected {
            Ok(true)
        } else {
            Err(Error::refused(format!("{} pairs do not add up to its hash", self.sum.pairs)))
        }
    }
}
