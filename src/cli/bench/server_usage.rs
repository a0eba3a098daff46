//! Resource use of the measured servers: CPU time and resident memory of their processes, from Linux' `/proc`.

use std::collections::BTreeSet;

use crate::cli::processes::{listening_on, usage_of};

/// Ids of the measured processes. Empty if they run on another machine.
pub struct MeasuredServerPids(BTreeSet<u32>);

impl MeasuredServerPids {
    /// Finds the local processes that listen on `ports`, and adds `extra_pids`.
    pub fn find_by_ports(ports: impl Iterator<Item = u16>, extra_pids: &[u32]) -> Self {
        Self(listening_on(&ports.collect()).iter().chain(extra_pids).copied().collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// CPU time that the processes have used since they started, in seconds.
    pub fn cpu_seconds(&self) -> f64 {
        self.0.iter().copied().filter_map(usage_of).map(|usage| usage.cpu_seconds).sum()
    }

    /// Resident memory of all processes together, in KiB.
    pub fn resident_kib(&self) -> u64 {
        self.0.iter().copied().filter_map(usage_of).map(|usage| usage.resident_kib).sum()
    }
}
