//! Reads the CPU time and resident memory of the servers under test from Linux's `/proc`.

use std::collections::BTreeSet;

use crate::cli::processes::{listening_on, usage_of};

/// The servers' process ids. Empty if they run on another machine.
pub struct MeasuredServerPids(BTreeSet<u32>);

impl MeasuredServerPids {
    /// Finds the local processes that listen on `ports`, and adds `extra_pids`.
    pub fn find_by_ports(ports: impl Iterator<Item = u16>, extra_pids: &[u32]) -> Self {
        Self(listening_on(&ports.collect()).iter().chain(extra_pids).copied().collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Total CPU time since the processes started.
    pub fn cpu_seconds(&self) -> f64 {
        self.0.iter().copied().filter_map(usage_of).map(|usage| usage.cpu_seconds).sum()
    }

    pub fn resident_kib(&self) -> u64 {
        self.0.iter().copied().filter_map(usage_of).map(|usage| usage.resident_kib).sum()
    }
}
