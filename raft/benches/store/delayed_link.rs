//! A TCP proxy that adds network latency. It reveals writes that wait for a peer twice, which loopback would hide.

use std::{
    io::{self, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::mpsc::{self, Receiver},
    thread,
    time::{Duration, Instant},
};

/// When to forward a chunk, and its bytes.
type DelayedChunk = (Instant, Vec<u8>);

/// Starts a proxy that delays traffic to and from `target`, and returns its address. It runs until the process exits.
/// If `delay` is zero, returns `target` itself.
pub fn start_delay_proxy(target: String, delay: Duration) -> String {
    if delay.is_zero() {
        return target;
    }
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("it is bound").to_string();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            // If the target is down, the caller sees its connection close.
            if let Ok(server) = TcpStream::connect(&target) {
                _ = forward_with_delay(&client, &server, delay);
            }
        }
    });
    address
}

fn forward_with_delay(client: &TcpStream, server: &TcpStream, delay: Duration) -> io::Result<()> {
    for (from, to) in [(client, server), (server, client)] {
        to.set_nodelay(true)?;
        let from = from.try_clone()?;
        let to = to.try_clone()?;
        let (sender, chunks) = mpsc::channel();
        thread::spawn(move || read_delayed_chunks(from, delay, |chunk| sender.send(chunk).is_ok()));
        thread::spawn(move || write_chunks_when_due(&chunks, to));
    }
    Ok(())
}

fn read_delayed_chunks(mut from: TcpStream, delay: Duration, send: impl Fn(DelayedChunk) -> bool) {
    let mut bytes = vec![0; 64 << 10];
    while let Ok(read @ 1..) = from.read(&mut bytes) {
        if !send((Instant::now() + delay, bytes[..read].to_vec())) {
            return;
        }
    }
}

fn write_chunks_when_due(chunks: &Receiver<DelayedChunk>, mut to: TcpStream) {
    for (at, bytes) in chunks {
        thread::sleep(at.saturating_duration_since(Instant::now()));
        if to.write_all(&bytes).is_err() {
            break;
        }
    }
    _ = to.shutdown(Shutdown::Both);
}
