//! Sends messages to rooms at a steady rate, and measures their delivery to all members.
//!
//! This is an open-loop load: the rate does not depend on the server. Latency is measured from when a message was due,
//! so a slow server cannot hide its delay.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::oneshot,
    task::JoinSet,
    time::{Instant, sleep, sleep_until},
};

use super::{
    BENCH_PROGRESS_INTERVAL, BenchClient, MeasuredServerPids,
    client::{ReceivedBenchPacket, is_ok_ack},
    print_progress,
    result_figures::{LatencyHistogram, LatencyRecorder},
};
use crate::cli::{CliError, pad_right};

/// How long to wait for outstanding deliveries after the run ends.
const DELIVERY_GRACE_PERIOD: Duration = Duration::from_secs(2);
const COMPLETION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Surrounds the timestamp in a message's text.
const TIMESTAMP_DELIMITER: char = '~';

/// The parameters of a run. Consecutively numbered sockets share a room, so that its members are on different servers.
#[derive(Clone, Copy)]
pub struct MessageLoad {
    pub rooms: usize,
    /// Sockets in each room.
    pub members: usize,
    /// Members of each room that send. The others only receive.
    pub senders: usize,
    /// Messages per second, across all rooms.
    pub rate: u64,
    pub seconds: u64,
    pub text_length: usize,
}

pub struct LoadOutcome {
    pub latency: LatencyHistogram,
    pub sent: u64,
    pub acked: u64,
    /// Deliveries still outstanding when the grace period ended.
    pub missing: u64,
    pub deliveries_per_second: f64,
    pub cpu_seconds_per_delivery: f64,
}

/// The state shared by all sockets of a run.
struct LoadRun {
    load: MessageLoad,
    start: Instant,
    latency: LatencyHistogram,
    sent: AtomicU64,
    acked: AtomicU64,
    received: AtomicU64,
    /// The first error ack.
    refusal: OnceLock<String>,
}

impl MessageLoad {
    pub fn room_of(&self, number: usize) -> String {
        format!("bench-{}-{}", std::process::id(), number / self.members)
    }

    /// Runs the load on clients that have joined their rooms. They stay connected and in the same order.
    pub async fn run(
        self,
        clients: &mut Vec<BenchClient>,
        servers: &MeasuredServerPids,
    ) -> Result<LoadOutcome, CliError> {
        let cpu_before = servers.cpu_seconds();
        let run = Arc::new(LoadRun {
            load: self,
            start: Instant::now(),
            latency: LatencyHistogram::new(),
            sent: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            received: AtomicU64::new(0),
            refusal: OnceLock::new(),
        });
        let mut tasks = JoinSet::new();
        let mut stop_on_drop = Vec::new();
        for (number, client) in clients.drain(..).enumerate() {
            let (stop, stopped) = oneshot::channel();
            stop_on_drop.push(stop);
            tasks.spawn(run.clone().send_and_receive(number, client, stopped));
        }

        run.report_progress_until_end().await;
        let received_in_time = run.received.load(Ordering::Relaxed) as f64;
        let cpu_seconds = servers.cpu_seconds() - cpu_before;
        let deliveries_per_second = received_in_time / run.start.elapsed().as_secs_f64();

        while !run.is_complete() && Instant::now() < run.end() + DELIVERY_GRACE_PERIOD {
            sleep(COMPLETION_POLL_INTERVAL).await;
        }
        drop(stop_on_drop);
        let mut numbered = tasks.join_all().await.into_iter().collect::<Result<Vec<_>, _>>()?;
        numbered.sort_by_key(|(number, _)| *number);
        clients.extend(numbered.into_iter().map(|(_, client)| client));

        if let Some(refusal) = run.refusal.get() {
            print_progress(&format!(
                "the server refused messages, which count as missing. The first response: {refusal}"
            ));
        }
        let sent = run.sent.load(Ordering::Relaxed);
        Ok(LoadOutcome {
            latency: run.latency.clone(),
            sent,
            acked: run.acked.load(Ordering::Relaxed),
            missing: (sent * self.members as u64).saturating_sub(run.received.load(Ordering::Relaxed)),
            deliveries_per_second,
            cpu_seconds_per_delivery: cpu_seconds / received_in_time,
        })
    }

    fn message_count(&self) -> u64 {
        self.rate.saturating_mul(self.seconds)
    }

    /// Returns when socket `number` sends, relative to the start. The run's messages are spread evenly over time, and
    /// the senders take turns: first member 0 of every room, then member 1 of every room, and so on.
    fn schedule(self, number: usize) -> impl Iterator<Item = Duration> {
        let room = number / self.members;
        let member = number % self.members;
        let is_sender = member < self.senders;
        let first_message = (member * self.rooms + room) as u64;
        let message_count = if is_sender { self.message_count() } else { 0 };
        let total_senders = self.senders * self.rooms;
        let messages = (first_message..message_count).step_by(total_senders);
        messages.map(move |message| Duration::from_secs_f64(message as f64 / self.rate as f64))
    }

    fn timestamped_message(&self, room: &str, due: Duration) -> String {
        let stamp = format!("{TIMESTAMP_DELIMITER}{}{TIMESTAMP_DELIMITER}", due.as_micros());
        format!("{{\"room\":\"{room}\",\"text\":\"{}\"}}", pad_right(&stamp, 'x', self.text_length))
    }
}

impl LoadRun {
    fn end(&self) -> Instant {
        self.start + Duration::from_secs(self.load.seconds)
    }

    fn is_complete(&self) -> bool {
        let messages = self.load.message_count();
        self.acked.load(Ordering::Relaxed) >= messages
            && self.received.load(Ordering::Relaxed) >= messages * self.load.members as u64
    }

    async fn send_and_receive(
        self: Arc<Self>,
        number: usize,
        mut client: BenchClient,
        mut stopped: oneshot::Receiver<()>,
    ) -> Result<(usize, BenchClient), CliError> {
        let room = self.load.room_of(number);
        let mut latency = self.latency.recorder();
        let mut schedule = self.load.schedule(number);
        let mut next = pin!(self.wait_until_due(schedule.next()));
        loop {
            tokio::select! {
                packet = client.next_packet() => self.record_packet(&packet?, &mut latency),
                due = &mut next => {
                    client.emit("message", &self.load.timestamped_message(&room, due)).await?;
                    self.sent.fetch_add(1, Ordering::Relaxed);
                    next.set(self.wait_until_due(schedule.next()));
                }
                _ = &mut stopped => return Ok((number, client)),
            }
        }
    }

    /// Sleeps until `due` and returns it. Never completes if it is `None`.
    async fn wait_until_due(&self, due: Option<Duration>) -> Duration {
        let Some(due) = due else { return std::future::pending().await };
        sleep_until(self.start + due).await;
        due
    }

    fn record_packet(&self, packet: &ReceivedBenchPacket, latency: &mut LatencyRecorder) {
        match packet {
            ReceivedBenchPacket::Ack { body, .. } if is_ok_ack(body) => _ = self.acked.fetch_add(1, Ordering::Relaxed),
            ReceivedBenchPacket::Ack { body, .. } => _ = self.refusal.get_or_init(|| body.to_string()),
            ReceivedBenchPacket::Event(body) => {
                let Some(due) = parse_message_due_time(body) else { return };
                latency.record(self.start.elapsed().saturating_sub(due));
                self.received.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    async fn report_progress_until_end(&self) {
        let mut previous_total = 0;
        while Instant::now() < self.end() {
            sleep(BENCH_PROGRESS_INTERVAL.min(self.end() - Instant::now())).await;
            let total = self.received.load(Ordering::Relaxed);
            print_progress(&format!("{} deliveries in the last second", total - previous_total));
            previous_total = total;
        }
    }
}

/// Returns when a message was due, relative to the start of the run. `None` for any other event.
fn parse_message_due_time(body: &str) -> Option<Duration> {
    let (_, rest) = body.split_once(TIMESTAMP_DELIMITER)?;
    let (micros, _) = rest.split_once(TIMESTAMP_DELIMITER)?;
    Some(Duration::from_micros(micros.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOAD: MessageLoad = MessageLoad { rooms: 2, members: 3, senders: 2, rate: 4, seconds: 2, text_length: 40 };

    #[test]
    fn messages_are_evenly_spread_over_time_and_rooms() {
        let due_ms = |socket: usize| LOAD.schedule(socket).map(|due| due.as_millis()).collect::<Vec<_>>();
        assert_eq!([0, 1, 2].map(due_ms), [vec![0, 1000], vec![500, 1500], vec![]], "the first room");
        assert_eq!([3, 4, 5].map(due_ms), [vec![250, 1250], vec![750, 1750], vec![]], "the second room");
        assert_eq!(LOAD.room_of(0), LOAD.room_of(2));
        assert_ne!(LOAD.room_of(2), LOAD.room_of(3));
    }

    #[test]
    fn bench_message_carries_its_due_time() {
        let message =
            MessageLoad { text_length: 70_000, ..LOAD }.timestamped_message("r", Duration::from_micros(1_234_567));
        assert_eq!(parse_message_due_time(&message), Some(Duration::from_micros(1_234_567)));
        let text_length = serde_json::from_str::<serde_json::Value>(&message).unwrap()["text"].as_str().unwrap().len();
        assert_eq!(text_length, 70_000);
        assert_eq!(parse_message_due_time("[\"joined\",{\"user\":\"a\"}]"), None);
    }
}
