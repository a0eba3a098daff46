//! Measures this machine's raw disk and network latency, as a baseline for the store's figures.

use std::{
    fs::OpenOptions,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::delayed_link;

/// Roughly the size of a command.
const BASELINE_PAYLOAD_BYTES: usize = 200;

/// Microseconds per call, and calls per second.
#[derive(Clone, Copy)]
pub struct BaselineTiming {
    pub p50: f64,
    pub p99: f64,
    pub rate: f64,
}

impl BaselineTiming {
    fn measure(time: Duration, mut operation: impl FnMut()) -> Self {
        let begun = Instant::now();
        let mut latencies_us = Vec::new();
        while begun.elapsed() < time {
            let at = Instant::now();
            operation();
            latencies_us.push(at.elapsed().as_secs_f64() * 1e6);
        }
        let rate = latencies_us.len() as f64 / begun.elapsed().as_secs_f64();
        latencies_us.sort_unstable_by(f64::total_cmp);
        Self { p50: latencies_us[latencies_us.len() / 2], p99: latencies_us[latencies_us.len() * 99 / 100], rate }
    }
}

pub fn measure_raw_fsync(dir: &Path, time: Duration) -> BaselineTiming {
    measure_fsync_of_file(&dir.join("sync"), time)
}

/// Like `measure_raw_fsync`, while two other threads sync on the same disk, as with three nodes on one machine.
pub fn measure_contended_fsync(dir: &Path, time: Duration) -> BaselineTiming {
    std::thread::scope(|others| {
        for name in ["sync-2", "sync-3"] {
            others.spawn(move || measure_fsync_of_file(&dir.join(name), time));
        }
        measure_raw_fsync(dir, time)
    })
}

fn measure_fsync_of_file(path: &Path, time: Duration) -> BaselineTiming {
    let file = OpenOptions::new().create(true).write(true).truncate(true).open(path).expect("a file");
    let mut offset = 0;
    let raw = BaselineTiming::measure(time, || {
        file.write_all_at(&[7; BASELINE_PAYLOAD_BYTES], offset)
            .and_then(|()| file.sync_data())
            .expect("the disk works");
        offset += BASELINE_PAYLOAD_BYTES as u64;
    });
    _ = std::fs::remove_file(path);
    raw
}

/// Measures an echo over a connection with `delay` in each direction. Each end has its own core, because on a shared
/// core this would measure a context switch, which costs a tenth of a real round trip.
pub fn measure_tcp_round_trip(time: Duration, delay: Duration) -> BaselineTiming {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = delayed_link::start_delay_proxy(listener.local_addr().expect("bound").to_string(), delay);
    let mut client = TcpStream::connect(address).expect("it listens");
    let (mut server, _) = listener.accept().expect("it was called");
    client.set_nodelay(true).and_then(|()| server.set_nodelay(true)).expect("a TCP option");
    std::thread::scope(|threads| {
        threads.spawn(move || {
            pin_to_core(1);
            let mut bytes = [0; BASELINE_PAYLOAD_BYTES];
            while server.read_exact(&mut bytes).and_then(|()| server.write_all(&bytes)).is_ok() {}
        });
        let requester = threads.spawn(move || {
            pin_to_core(0);
            let mut bytes = [0; BASELINE_PAYLOAD_BYTES];
            BaselineTiming::measure(time, || {
                client.write_all(&bytes).and_then(|()| client.read_exact(&mut bytes)).expect("the echo responds");
            })
        });
        requester.join().expect("it measured")
    })
}

/// Pins the current thread to `core`, if it exists.
fn pin_to_core(core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core);
    _ = sched_setaffinity(None, &cores);
}
