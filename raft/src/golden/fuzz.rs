//! Fuzzes the decoders with seeded mutations of every golden sample. Bytes from a peer or a disk may be refused, but
//! must never cause a panic.
//!
//! `scripts/fuzz.sh` runs it for hours.

use std::{
    env,
    fmt::Debug,
    time::{Duration, Instant},
};

use super::GoldenCase;
use crate::{error::Result, seeded_rng::FaultRng};

const DEFAULT_TIME_PER_TYPE: Duration = Duration::from_millis(100);
const DEFAULT_TRIES_PER_TYPE: u64 = 3_000;

/// Boundary values, including 251 to 253, with which bincode starts a multi-byte integer.
const BOUNDARY_BYTE_VALUES: [u8; 8] = [0, 1, 0x7f, 0x80, 251, 252, 253, 255];

/// A random index below `len`, or zero if `len` is zero.
fn random_index(random: &mut FaultRng, len: usize) -> usize {
    random.below(len.max(1) as u64) as usize
}

fn mutate(random: &mut FaultRng, bytes: &mut Vec<u8>) {
    let at = random_index(random, bytes.len());
    let other = random_index(random, bytes.len());
    match random.below(6) {
        _ if bytes.is_empty() => bytes.push(random.pick(&BOUNDARY_BYTE_VALUES)),
        0 => bytes[at] ^= 1 << random.below(8),
        1 => bytes[at] = random.pick(&BOUNDARY_BYTE_VALUES),
        2 => bytes.truncate(at),
        3 => bytes.insert(at, random.pick(&BOUNDARY_BYTE_VALUES)),
        4 => _ = bytes.drain(at.min(other)..at.max(other)),
        _ => {
            let part = bytes[at.min(other)..at.max(other)].to_vec();
            bytes.splice(at..at, part);
        }
    }
}

impl<T: Debug, E: Fn(&T) -> Vec<u8>, D: Fn(&[u8]) -> Result<T>> GoldenCase<T, E, D> {
    /// Decodes randomly mutated samples. A value that still decodes must survive a round trip.
    pub(super) fn fuzz_decoder(&self) {
        let seconds = env::var("MOIM_TEST_SECONDS").ok().and_then(|seconds| seconds.parse().ok());
        let (time, tries) = match seconds {
            Some(seconds) => (Duration::from_secs(seconds), u64::MAX),
            None => (DEFAULT_TIME_PER_TYPE, DEFAULT_TRIES_PER_TYPE),
        };
        let samples: Vec<Vec<u8>> = self.samples.iter().map(&self.encode).collect();
        let begun = Instant::now();
        for seed in (1..=tries).take_while(|_| begun.elapsed() < time) {
            let mut random = FaultRng::new(seed);
            let mut bytes = samples[random_index(&mut random, samples.len())].clone();
            for _ in 0..=random.below(4) {
                mutate(&mut random, &mut bytes);
            }
            let Ok(value) = (self.decode)(&bytes) else { continue };
            let round_tripped = (self.decode)(&(self.encode)(&value));
            let round_tripped =
                round_tripped.unwrap_or_else(|why| panic!("{}, seed {seed}: {value:?} is refused: {why}", self.name));
            assert_eq!(format!("{round_tripped:?}"), format!("{value:?}"), "{}, seed {seed}", self.name);
        }
    }
}
