//! This process's CPU time, memory and open files. They are available only on Linux with `/proc`.

use std::time::Duration;

use prometheus::{Counter, Gauge, core::Collector, proto::MetricFamily};

pub struct ProcessUsage {
    pub resident_bytes: u64,
    virtual_bytes: u64,
    cpu_seconds: f64,
    threads: i64,
    /// Time from the machine's boot to the start of the process.
    start_seconds: f64,
}

#[cfg(target_os = "linux")]
mod system {
    use procfs::{Current, Uptime, process::Process};

    use super::ProcessUsage;

    pub fn process_usage() -> Option<ProcessUsage> {
        let stat = Process::myself().ok()?.stat().ok()?;
        let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
        Some(ProcessUsage {
            resident_bytes: stat.rss * procfs::page_size(),
            virtual_bytes: stat.vsize,
            cpu_seconds: seconds(stat.utime + stat.stime),
            threads: stat.num_threads,
            start_seconds: seconds(stat.starttime),
        })
    }

    pub fn open_files() -> Option<usize> {
        Process::myself().ok()?.fd_count().ok()
    }

    pub fn uptime_seconds() -> Option<f64> {
        Some(Uptime::current().ok()?.uptime)
    }

    /// Read only once, because the value moves with the wall clock, and a changed start time would look like a restart.
    pub fn boot_time() -> Option<u64> {
        static BOOT_TIME: std::sync::LazyLock<Option<u64>> = std::sync::LazyLock::new(|| procfs::boot_time_secs().ok());
        *BOOT_TIME
    }
}

#[cfg(not(target_os = "linux"))]
mod system {
    pub fn process_usage() -> Option<super::ProcessUsage> {
        None
    }

    pub fn open_files() -> Option<usize> {
        None
    }

    pub fn uptime_seconds() -> Option<f64> {
        None
    }

    pub fn boot_time() -> Option<u64> {
        None
    }
}

pub use system::process_usage;

/// Time since the process started. An upgrade in place does not reset it.
pub fn process_age() -> Option<Duration> {
    Duration::try_from_secs_f64(system::uptime_seconds()? - process_usage()?.start_seconds).ok()
}

/// The standard process metrics of Prometheus client libraries. Unknown values are omitted.
pub(super) fn process_metrics() -> prometheus::Result<Vec<MetricFamily>> {
    let Some(usage) = process_usage() else { return Ok(Vec::new()) };
    let cpu = Counter::new("process_cpu_seconds_total", "User and system CPU time.")?;
    cpu.inc_by(usage.cpu_seconds);
    let mut metrics = cpu.collect();
    let files_max = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
    let started = system::boot_time().map(|boot| boot as f64 + usage.start_seconds);
    for (name, help, value) in [
        ("process_max_fds", "File descriptor limit.", files_max.map(|max| max as f64)),
        ("process_open_fds", "Open file descriptors.", system::open_files().map(|open| open as f64)),
        ("process_resident_memory_bytes", "Resident memory size.", Some(usage.resident_bytes as f64)),
        ("process_start_time_seconds", "Process start time, unchanged by an upgrade in place.", started),
        ("process_threads", "Number of threads.", Some(usage.threads as f64)),
        ("process_virtual_memory_bytes", "Virtual memory size.", Some(usage.virtual_bytes as f64)),
    ] {
        if let Some(value) = value {
            let gauge = Gauge::new(name, help)?;
            gauge.set(value);
            metrics.extend(gauge.collect());
        }
    }
    Ok(metrics)
}
