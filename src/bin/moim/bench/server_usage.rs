//! Resource use of the measured servers: CPU time and resident memory of their processes, from Linux' `/proc`.

use std::{
    collections::{BTreeSet, HashSet},
    fs,
};

/// Unit of the times in `/proc/PID/stat`. Linux fixes it at 100 a second for user space.
const CPU_TICKS_PER_SECOND: f64 = 100.0;
/// State of a listening socket in `/proc/net/tcp`.
const TCP_STATE_LISTEN: &str = "0A";

/// Ids of the measured processes. Empty if they run on another machine.
pub struct MeasuredServerPids(BTreeSet<u32>);

impl MeasuredServerPids {
    /// Finds the processes of this machine that listen on these ports, and adds the named ones.
    pub fn find_by_ports(ports: impl Iterator<Item = u16>, named: &[u32]) -> Self {
        let ports: HashSet<u16> = ports.collect();
        let inodes: HashSet<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
            .iter()
            .filter_map(|table| fs::read_to_string(table).ok())
            .flat_map(|table| table.lines().filter_map(|line| listening_socket_inode(line, &ports)).collect::<Vec<_>>())
            .map(|inode| format!("socket:[{inode}]"))
            .collect();
        let mut found: BTreeSet<u32> = named.iter().copied().collect();
        found.extend(list_all_pids().filter(|pid| !inodes.is_empty() && process_owns_any_socket(*pid, &inodes)));
        Self(found)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// CPU time that the processes have used since they started, in seconds.
    pub fn cpu_seconds(&self) -> f64 {
        self.0
            .iter()
            .filter_map(|pid| parse_cpu_ticks(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?))
            .sum::<u64>() as f64
            / CPU_TICKS_PER_SECOND
    }

    /// Resident memory of all processes together, in KiB.
    pub fn resident_kib(&self) -> u64 {
        self.0
            .iter()
            .filter_map(|pid| parse_resident_kib(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?))
            .sum()
    }
}

/// Returns the inode of the socket in a line of `/proc/net/tcp`, if that socket listens on one of the ports.
fn listening_socket_inode(line: &str, ports: &HashSet<u16>) -> Option<String> {
    let fields: Vec<&str> = line.split_whitespace().collect();
    let (local, state, inode) = (fields.get(1)?, fields.get(3)?, fields.get(9)?);
    let port = u16::from_str_radix(local.rsplit_once(':')?.1, 16).ok()?;
    (*state == TCP_STATE_LISTEN && ports.contains(&port)).then(|| (*inode).to_owned())
}

fn list_all_pids() -> impl Iterator<Item = u32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn process_owns_any_socket(pid: u32, inodes: &HashSet<String>) -> bool {
    let files = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    files
        .filter_map(|file| fs::read_link(file.path()).ok())
        .any(|link| link.to_str().is_some_and(|link| inodes.contains(link)))
}

/// Returns user and system time together. The command's name stands in parentheses and may contain anything, so fields
/// are counted from its end.
fn parse_cpu_ticks(stat: &str) -> Option<u64> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    Some(fields.next()?.parse::<u64>().ok()? + fields.next()?.parse::<u64>().ok()?)
}

fn parse_resident_kib(status: &str) -> Option<u64> {
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_is_found_by_the_port_on_which_it_listens() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let servers = MeasuredServerPids::find_by_ports(std::iter::once(port), &[]);
        assert_eq!(servers.0, BTreeSet::from([std::process::id()]));
        assert!(servers.resident_kib() > 100);
        drop(listener);
        assert!(MeasuredServerPids::find_by_ports(std::iter::once(port), &[]).is_empty());
    }

    #[test]
    fn cpu_ticks_are_parsed_after_the_command_name() {
        let stat = "77 (a) b) S 1 2 3 4 5 6 7 8 9 10 150 25 0 0";
        assert_eq!(parse_cpu_ticks(stat), Some(175));
    }
}
