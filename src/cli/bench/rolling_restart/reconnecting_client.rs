//! A client for `moim bench rolling-restart`, which chats and reconnects whenever it loses its connection.

use std::{
    collections::HashMap,
    sync::{
        Arc, LazyLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::SetOnce,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::sync::CancellationToken;

use crate::cli::bench::{
    BenchClient, BenchConnectTarget,
    client::{ClientResumeState, ReceivedBenchPacket, event_recovery_offset, is_event_named, is_ok_ack},
    result_figures::LatencyHistogram,
};

pub const BENCH_MEMBERS_PER_ROOM: usize = 20;
/// Surrounds the message number and timestamp in a message's text.
const PAYLOAD_DELIMITER: char = '~';
/// Initial reconnect delay. It doubles after each failed attempt, up to `RECONNECT_BACKOFF_MAX`, and is jittered by a
/// factor of 0.5 to 1.5.
const RECONNECT_BACKOFF_MIN: Duration = Duration::from_millis(50);
const RECONNECT_BACKOFF_MAX: Duration = Duration::from_millis(500);

/// The state shared by all clients of a run.
pub struct RestartBenchState {
    /// Number of messages so far, which is also the number of the next one.
    pub emitted: AtomicU32,
    pub message_delay_max_ms: AtomicU64,
    pub refused_connects: AtomicU64,
    pub new_sessions: AtomicU64,
    /// The numbers of the acknowledged messages, by room number.
    pub acked: Mutex<HashMap<usize, Vec<u32>>>,
    /// How long each reconnecting client was disconnected.
    pub gaps: LatencyHistogram,
    pub ack_latencies: LatencyHistogram,
    pub sending_began: SetOnce<Instant>,
    pub stop_sending: CancellationToken,
    pub finished: CancellationToken,
}

impl RestartBenchState {
    pub fn new() -> Self {
        Self {
            emitted: AtomicU32::new(0),
            message_delay_max_ms: AtomicU64::new(0),
            refused_connects: AtomicU64::new(0),
            new_sessions: AtomicU64::new(0),
            acked: Mutex::default(),
            gaps: LatencyHistogram::new(),
            ack_latencies: LatencyHistogram::new(),
            sending_began: SetOnce::new(),
            stop_sending: CancellationToken::new(),
            finished: CancellationToken::new(),
        }
    }

    /// Sleeps until `time` after sending began. Never completes once the clients have stopped sending.
    async fn wait_for_send_time(&self, time: Duration) {
        sleep_until(*self.sending_began.wait().await + time).await;
        if self.stop_sending.is_cancelled() {
            std::future::pending().await
        }
    }
}

/// One client, across all its connections.
pub struct ReconnectingClient {
    pub run: Arc<RestartBenchState>,
    pub number: usize,
    /// The servers to try in turn. The first connection used index 0.
    pub targets: Vec<BenchConnectTarget>,
    /// When the next message is due, relative to when sending began.
    pub next_send_at: Duration,
    pub send_interval: Duration,
    pub last_offset: Option<String>,
    /// When the connection was lost. `None` while connected.
    pub disconnected_at: Option<Instant>,
    /// Numbers of the received messages.
    pub received: Vec<u32>,
}

impl ReconnectingClient {
    pub fn room_number(&self) -> usize {
        self.number / BENCH_MEMBERS_PER_ROOM
    }

    pub fn room_name_json(&self) -> String {
        format!("\"bench-{}-{}\"", std::process::id(), self.room_number())
    }

    /// Chats until the bench finishes. `connection` must already have joined the room.
    pub async fn run(mut self, mut connection: BenchClient) -> Self {
        let finished = self.run.finished.clone();
        let mut must_rejoin = false;
        loop {
            let chat_until_disconnected = async {
                if must_rejoin && connection.emit_and_await_ok("join", &self.room_name_json()).await.is_err() {
                    return;
                }
                self.exchange_messages(&mut connection).await;
            };
            if finished.run_until_cancelled(chat_until_disconnected).await.is_none() {
                return self;
            }
            self.disconnected_at = Some(Instant::now());
            let resume_state = connection.recovery_state(self.last_offset.clone());
            if resume_state.is_none() {
                self.last_offset = None;
            }
            // Close our side too, because the server waits for that.
            drop(connection);
            let reconnected = finished.run_until_cancelled(self.reconnect(resume_state)).await;
            let Some((new_connection, is_recovered)) = reconnected else {
                return self;
            };
            connection = new_connection;
            must_rejoin = !is_recovered;
        }
    }

    async fn exchange_messages(&mut self, connection: &mut BenchClient) {
        let run = self.run.clone();
        let mut unacked_by_ack_id: HashMap<u64, (u32, Instant)> = HashMap::new();
        loop {
            tokio::select! {
                packet = connection.next_packet() => match packet {
                    Ok(ReceivedBenchPacket::Event(body)) => self.record_event(&body),
                    Ok(ReceivedBenchPacket::Ack { id, body }) => {
                        if let Some((message, sent_at)) = unacked_by_ack_id.remove(&id) && is_ok_ack(&body) {
                            run.ack_latencies.record(sent_at.elapsed());
                            run.acked.lock().entry(self.room_number()).or_default().push(message);
                        }
                    }
                    Err(_) => return,
                },
                // A message that fell due while disconnected is sent now, just as a stock client flushes its buffer.
                () = run.wait_for_send_time(self.next_send_at) => {
                    self.next_send_at += self.send_interval;
                    let message = run.emitted.fetch_add(1, Ordering::Relaxed);
                    let Ok(id) = connection.emit("message", &self.message_json(message)).await else { return };
                    unacked_by_ack_id.insert(id, (message, Instant::now()));
                }
            }
        }
    }

    fn message_json(&self, message: u32) -> String {
        let text = format!("{PAYLOAD_DELIMITER}{message} {}{PAYLOAD_DELIMITER}", process_elapsed_ms());
        format!("{{\"room\":{},\"text\":\"{text}\"}}", self.room_name_json())
    }

    fn record_event(&mut self, body: &str) {
        if let Some(offset) = event_recovery_offset(body) {
            self.last_offset = Some(offset);
        }
        if let Some((message, sent_ms)) = parse_bench_message(body) {
            self.received.push(message);
            let delay_ms = process_elapsed_ms().saturating_sub(sent_ms);
            self.run.message_delay_max_ms.fetch_max(delay_ms, Ordering::Relaxed);
        }
    }

    /// Retries until connected. Also returns whether the session was recovered.
    async fn reconnect(&mut self, resume_state: Option<ClientResumeState>) -> (BenchClient, bool) {
        let mut backoff = RECONNECT_BACKOFF_MIN;
        for attempt in 1.. {
            let jitter = 0.5 + f64::from(getrandom::u32().unwrap_or(0)) / f64::from(u32::MAX);
            sleep(backoff.mul_f64(jitter)).await;
            let target = self.targets[attempt % self.targets.len()].clone();
            match BenchClient::connect(target, resume_state.clone()).await {
                Ok((connection, timing)) => {
                    if let Some(disconnected_at) = self.disconnected_at.take() {
                        self.run.gaps.record(disconnected_at.elapsed());
                    }
                    if !timing.recovered {
                        self.run.new_sessions.fetch_add(1, Ordering::Relaxed);
                    }
                    return (connection, timing.recovered);
                }
                Err(_) => {
                    self.run.refused_connects.fetch_add(1, Ordering::Relaxed);
                    backoff = (backoff * 2).min(RECONNECT_BACKOFF_MAX);
                }
            }
        }
        unreachable!("it tries for ever")
    }
}

/// Milliseconds since the first call.
fn process_elapsed_ms() -> u64 {
    static PROCESS_START_TIME: LazyLock<Instant> = LazyLock::new(Instant::now);
    PROCESS_START_TIME.elapsed().as_millis() as u64
}

/// Returns a bench message's number and send time, or `None` for any other event.
fn parse_bench_message(body: &str) -> Option<(u32, u64)> {
    // Other events may quote their room's last message, which must not count as a delivery.
    if !is_event_named(body, "message") {
        return None;
    }
    let (_, rest) = body.split_once(PAYLOAD_DELIMITER)?;
    let (payload, _) = rest.split_once(PAYLOAD_DELIMITER)?;
    let (message, sent_ms) = payload.split_once(' ')?;
    Some((message.parse().ok()?, sent_ms.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_number_and_send_time_are_parsed() {
        assert_eq!(
            parse_bench_message(
                "[\"message\",{\"room\":\"bench-1-2\",\"text\":\"~812 1503~\"},\"m1.abcd.00000000007\"]"
            ),
            Some((812, 1503))
        );
        assert_eq!(parse_bench_message("[\"joined\",{\"user\":\"a\"}]"), None);
        assert_eq!(parse_bench_message(r#"["moim:expired",{"last":{"text":"~812 1503~"}}]"#), None);
    }
}
