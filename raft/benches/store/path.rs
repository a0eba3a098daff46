//! A link with a delay, as there is between machines. It shows if a write waits for a peer twice, which loopback alone
//! hides.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

/// Bytes that were read, and the time at which they are forwarded.
type Parcel = (Instant, Vec<u8>);

/// Starts a proxy to `target` with a delay in each direction, and returns its address. It runs until the process ends.
/// Returns the address of the target itself if there is no delay.
pub fn lengthen(target: String, delay: Duration) -> String {
    if delay.is_zero() {
        return target;
    }
    let front = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = front.local_addr().expect("it is bound").to_string();
    thread::spawn(move || {
        for near in front.incoming().flatten() {
            // If the target is gone, the caller notices that by itself.
            _ = TcpStream::connect(&target).and_then(|far| join(&near, &far, delay));
        }
    });
    address
}

fn join(near: &TcpStream, far: &TcpStream, delay: Duration) -> io::Result<()> {
    for (from, to) in [(near, far), (far, near)] {
        to.set_nodelay(true)?;
        let (from, to) = (from.try_clone()?, to.try_clone()?);
        let (sent, parcels) = mpsc::channel();
        thread::spawn(move || collect(from, delay, |parcel| sent.send(parcel).is_ok()));
        thread::spawn(move || deliver(&parcels, to));
    }
    Ok(())
}

fn collect(mut from: TcpStream, delay: Duration, send: impl Fn(Parcel) -> bool) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut bytes) {
        if !send((Instant::now() + delay, bytes[..read].to_vec())) {
            return;
        }
    }
}

fn deliver(parcels: &Receiver<Parcel>, mut to: TcpStream) {
    for (at, bytes) in parcels {
        thread::sleep(at.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    _ = to.shutdown(Shutdown::Both);
}
