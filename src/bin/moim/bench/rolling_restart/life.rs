//! One client of the bench, which reconnects whenever its connection ends.

use std::{
    collections::HashMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_util::sync::CancellationToken;

use super::super::{
    BenchClient, Target,
    client::{BenchPacket, Recovery, offset},
    figures::Latency,
};

/// Number of members of a room.
pub const ROOM: usize = 20;
/// Character before and after the number and the time in a message's text.
const MARK: char = '~';
/// First delay of the exponential backoff before a reconnect. Each failed attempt doubles it, up to `BACKOFF_MAX`. The
/// jitter is a random factor from 0.5 to 1.5.
const RETRY: Duration = Duration::from_millis(50);
const RETRY_MAX: Duration = Duration::from_millis(500);

/// Data that all clients of a run share.
#[derive(Default)]
pub struct RestartRun {
    last: AtomicU32,
    /// Longest time that a message took to reach a member, in milliseconds.
    pub silence_ms: AtomicU64,
    pub refused: AtomicU64,
    pub fresh: AtomicU64,
    /// Room of each acknowledged message.
    pub acked: Mutex<HashMap<u32, usize>>,
    /// Cancelled when clients must stop sending.
    pub quiet: CancellationToken,
    pub over: CancellationToken,
}

/// One client, across all its connections.
pub struct ClientLife {
    pub run: Arc<RestartRun>,
    pub number: usize,
    pub targets: Vec<Target>,
    pub gaps: Latency,
    pub every: Duration,
    pub recovery: Option<Recovery>,
    /// Time at which the client lost its connection. `None` while it is connected.
    pub away: Option<Instant>,
    /// Numbers of the received messages.
    pub heard: Vec<u32>,
}

impl ClientLife {
    pub fn room(&self) -> usize {
        self.number / ROOM
    }

    pub fn room_json(&self) -> String {
        format!("\"bench-{}-{}\"", std::process::id(), self.room())
    }

    pub async fn go(mut self, mut client: BenchClient) -> Self {
        let over = self.run.over.clone();
        // A client whose session was not recovered is in no room, and must join again.
        let mut joined = true;
        loop {
            let connected = async {
                if !joined && client.request("join", &self.room_json()).await.is_err() {
                    return;
                }
                self.talk(&mut client).await;
            };
            if over.run_until_cancelled(connected).await.is_none() {
                return self;
            }
            self.away = Some(Instant::now());
            self.recovery = client.recovery(self.recovery.take().and_then(|last| last.offset));
            // The client closes its end of the connection too, because the server waits for that.
            drop(client);
            match over.run_until_cancelled(self.come_back()).await {
                Some((back, recovered)) => (client, joined) = (back, recovered),
                None => return self,
            }
        }
    }

    /// Sends and receives messages until the connection ends.
    async fn talk(&mut self, client: &mut BenchClient) {
        let quiet = self.run.quiet.clone();
        let mut timer = interval(self.every);
        timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut asked: HashMap<u64, u32> = HashMap::new();
        loop {
            tokio::select! {
                packet = client.next() => match packet {
                    Ok(BenchPacket::Event(body)) => self.hear(&body),
                    Ok(BenchPacket::Ack { id, body }) => {
                        if let Some(message) = asked.remove(&id).filter(|_| body.contains("\"ok\":true")) {
                            let mut acked = self.run.acked.lock();
                            acked.insert(message, self.room());
                        }
                    }
                    Err(_) => return,
                },
                _ = timer.tick(), if !quiet.is_cancelled() => {
                    let message = self.run.last.fetch_add(1, Ordering::Relaxed);
                    let payload = format!("{{\"room\":{},\"text\":\"{MARK}{message} {}{MARK}\"}}", self.room_json(), now_ms());
                    match client.emit("message", &payload).await {
                        Ok(id) => _ = asked.insert(id, message),
                        Err(_) => return,
                    }
                }
            }
        }
    }

    fn hear(&mut self, body: &str) {
        if let Some(offset) = offset(body) {
            let pid = self.recovery.take().map(|last| last.pid).unwrap_or_default();
            self.recovery = Some(Recovery { pid, offset: Some(offset) });
        }
        if let Some((message, sent_ms)) = message(body) {
            self.heard.push(message);
            self.run.silence_ms.fetch_max(now_ms().saturating_sub(sent_ms), Ordering::Relaxed);
        }
    }

    /// Reconnects. Returns the connection, and true if the session was recovered.
    async fn come_back(&mut self) -> (BenchClient, bool) {
        let mut wait = RETRY;
        for turn in 1.. {
            sleep(wait.mul_f64(0.5 + f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX))).await;
            let target = self.targets[turn % self.targets.len()].clone();
            match BenchClient::connect(target, self.recovery.clone()).await {
                Ok((client, timing)) => {
                    if let Some(away) = self.away.take() {
                        self.gaps.record(away.elapsed());
                    }
                    self.run.fresh.fetch_add(u64::from(!timing.recovered), Ordering::Relaxed);
                    return (client, timing.recovered);
                }
                Err(_) => {
                    self.run.refused.fetch_add(1, Ordering::Relaxed);
                    wait = (wait * 2).min(RETRY_MAX);
                }
            }
        }
        unreachable!("it tries for ever")
    }
}

/// Time in this process, in milliseconds.
fn now_ms() -> u64 {
    static BEGAN: LazyLock<Instant> = LazyLock::new(Instant::now);
    BEGAN.elapsed().as_millis() as u64
}

/// Returns the number of a message and the time at which it was sent. `None` if the event is not a message of this bench.
fn message(body: &str) -> Option<(u32, u64)> {
    let (_, rest) = body.split_once(MARK)?;
    let (message, sent_ms) = rest.split_once(MARK)?.0.split_once(' ')?;
    Some((message.parse().ok()?, sent_ms.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_known_by_its_number() {
        assert_eq!(
            message("[\"message\",{\"room\":\"bench-1-2\",\"text\":\"~812 1503~\"},\"m1.abcd.00000000007\"]"),
            Some((812, 1503))
        );
        assert_eq!(message("[\"joined\",{\"user\":\"a\"}]"), None);
    }
}
