//! Inspects local processes through `/proc`. On systems other than Linux, every function returns an empty result.

pub use system::{is_signal_ignored, listening_on, parent_ids, usage_of};

pub struct Usage {
    /// User and system time since the process started.
    pub cpu_seconds: f64,
    pub resident_kib: u64,
}

#[cfg(target_os = "linux")]
mod system {
    use std::collections::{BTreeMap, HashSet};

    use procfs::{
        net::{TcpState, tcp, tcp6},
        process::{FDTarget, Process, all_processes},
    };

    use super::Usage;

    fn processes() -> impl Iterator<Item = Process> {
        all_processes().into_iter().flatten().flatten()
    }

    /// Returns the ids of the processes listening on any of these TCP ports.
    pub fn listening_on(ports: &HashSet<u16>) -> Vec<u32> {
        let sockets = [tcp(), tcp6()].into_iter().flatten().flatten();
        let inodes: HashSet<u64> = sockets
            .filter(|socket| socket.state == TcpState::Listen && ports.contains(&socket.local_address.port()))
            .map(|socket| socket.inode)
            .collect();
        if inodes.is_empty() {
            return Vec::new();
        }
        let is_listening = |process: &Process| {
            let mut files = process.fd().into_iter().flatten().flatten();
            files.any(|file| matches!(file.target, FDTarget::Socket(inode) if inodes.contains(&inode)))
        };
        processes().filter(is_listening).map(|process| process.pid.cast_unsigned()).collect()
    }

    /// Maps each process id to its parent's id.
    pub fn parent_ids() -> BTreeMap<u32, u32> {
        let stats = processes().filter_map(|process| process.stat().ok());
        stats.map(|stat| (stat.pid.cast_unsigned(), stat.ppid.cast_unsigned())).collect()
    }

    pub fn usage_of(pid: u32) -> Option<Usage> {
        let process = Process::new(pid.try_into().ok()?).ok()?;
        let stat = process.stat().ok()?;
        Some(Usage {
            cpu_seconds: (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64,
            resident_kib: process.statm().ok()?.resident * procfs::page_size() / 1024,
        })
    }

    /// Whether this process ignores a signal.
    pub fn is_signal_ignored(signal: i32) -> Option<bool> {
        let mask = Process::myself().ok()?.status().ok()?.sigign;
        Some(mask & (1 << (signal - 1)) != 0)
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    use std::collections::{BTreeMap, HashSet};

    pub fn listening_on(_ports: &HashSet<u16>) -> Vec<u32> {
        Vec::new()
    }

    pub fn parent_ids() -> BTreeMap<u32, u32> {
        BTreeMap::new()
    }

    pub fn usage_of(_pid: u32) -> Option<super::Usage> {
        None
    }

    pub fn is_signal_ignored(_signal: i32) -> Option<bool> {
        None
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn process_is_found_by_its_listening_port() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let pid = std::process::id();
        assert!(listening_on(&[port].into()).contains(&pid));
        assert!(listening_on(&[0].into()).is_empty());
        assert!(usage_of(pid).unwrap().resident_kib > 100);
        assert_eq!(parent_ids()[&pid], std::os::unix::process::parent_id());
    }
}
