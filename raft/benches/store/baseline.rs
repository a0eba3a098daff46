//! Raw figures of this machine, with which ours are compared.

use std::{
    fs::OpenOptions,
    io::{Read, Write},
    net::{TcpListener, TcpStream},
    os::unix::fs::FileExt,
    path::Path,
    time::{Duration, Instant},
};

use rustix::thread::{CpuSet, sched_setaffinity};

use crate::path;

/// Size of one write and of one message, about that of a command.
const BYTES: usize = 200;

/// Microseconds per call, and calls per second.
#[derive(Clone, Copy)]
pub struct Raw {
    pub p50: f64,
    pub p99: f64,
    pub rate: f64,
}

impl Raw {
    /// Repeats a call for this long.
    fn measure(time: Duration, mut once: impl FnMut()) -> Self {
        let (begun, mut took) = (Instant::now(), Vec::new());
        while begun.elapsed() < time {
            let at = Instant::now();
            once();
            took.push(at.elapsed().as_secs_f64() * 1e6);
        }
        let rate = took.len() as f64 / begun.elapsed().as_secs_f64();
        took.sort_unstable_by(f64::total_cmp);
        Self { p50: took[took.len() / 2], p99: took[took.len() * 99 / 100], rate }
    }
}

/// Appends to a file and syncs it, again and again.
pub fn sync(dir: &Path, time: Duration) -> Raw {
    sync_file(&dir.join("sync"), time)
}

/// Like `measure_sync`, while two other threads sync on the same disk, as with three nodes on one machine.
pub fn sync_of_three(dir: &Path, time: Duration) -> Raw {
    std::thread::scope(|others| {
        for name in ["sync-2", "sync-3"] {
            others.spawn(move || sync_file(&dir.join(name), time));
        }
        sync(dir, time)
    })
}

fn sync_file(path: &Path, time: Duration) -> Raw {
    let file = OpenOptions::new().create(true).write(true).truncate(true).open(path).expect("a file");
    let mut offset = 0;
    let raw = Raw::measure(time, || {
        file.write_all_at(&[7; BYTES], offset).and_then(|()| file.sync_data()).expect("the disk works");
        offset += BYTES as u64;
    });
    _ = std::fs::remove_file(path);
    raw
}

/// Sends a message and waits for the response, over a connection that takes `delay` in each direction. Both threads
/// block, and each has its own core: on a shared one this would measure the switch between them, which is a tenth of
/// what a peer costs.
pub fn round_trip(time: Duration, delay: Duration) -> Raw {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = path::lengthen(listener.local_addr().expect("bound").to_string(), delay);
    let mut here = TcpStream::connect(address).expect("it listens");
    let (mut there, _) = listener.accept().expect("it was called");
    here.set_nodelay(true).and_then(|()| there.set_nodelay(true)).expect("a TCP option");
    std::thread::scope(|threads| {
        threads.spawn(move || {
            stay_on(1);
            let mut bytes = [0; BYTES];
            while there.read_exact(&mut bytes).and_then(|()| there.write_all(&bytes)).is_ok() {}
        });
        let asking = threads.spawn(move || {
            stay_on(0);
            let mut bytes = [0; BYTES];
            Raw::measure(time, || {
                here.write_all(&bytes).and_then(|()| here.read_exact(&mut bytes)).expect("the echo responds");
            })
        });
        asking.join().expect("it measured")
    })
}

/// Pins this thread to that core if it exists.
fn stay_on(core: usize) {
    let mut cores = CpuSet::new();
    cores.set(core);
    _ = sched_setaffinity(None, &cores);
}
