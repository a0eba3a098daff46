//! Sends messages to one room at a steady rate. Each message goes to all members.
//!
//! The rate does not depend on the server (an open loop). A latency is measured from the time at which the message was
//! due, so a slow server cannot hide its delay.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use clap::Args;
use tokio::{
    task::JoinSet,
    time::{Instant as At, Interval, MissedTickBehavior, interval_at, sleep, sleep_until},
};

use super::client::ReceivedBenchPacket;
use super::result_figures::{BenchFigures, LatencyHistogram, LatencyRecorder};
use super::{BENCH_PROGRESS_INTERVAL, BenchClient, CommonBenchArgs, parse_positive, print_progress};
use crate::cli::CliError;

/// Number of sockets that send. The others only receive.
const FANOUT_SENDER_COUNT: usize = 10;
/// Time after the end of the run in which the last messages can still arrive.
const DELIVERY_GRACE_PERIOD: Duration = Duration::from_secs(2);
/// Character before and after the time in a message's text.
const TIMESTAMP_DELIMITER: char = '~';

#[derive(Args)]
pub struct FanoutBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    /// Members of the room
    #[arg(long, default_value_t = 300, value_parser = parse_positive::<usize>)]
    sockets: usize,
    /// Messages a second
    #[arg(long, default_value_t = 400)]
    rate: u64,
    #[arg(long, default_value_t = 10, value_parser = parse_positive::<u64>)]
    seconds: u64,
    /// Characters of a message's text
    #[arg(long, default_value_t = 100)]
    text: usize,
}

/// Data that all sockets of a run share.
struct FanoutRunState {
    room: String,
    start: Instant,
    end: Instant,
    text_length: usize,
    latency: LatencyHistogram,
    sent: AtomicU64,
    acked: AtomicU64,
    received: AtomicU64,
}

impl FanoutBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let room = format!("bench-{}", std::process::id());
        let begun = Instant::now();
        let clients = self.common.connect_and_join(self.sockets, |_| room.clone()).await?;
        let entered = begun.elapsed();
        let servers = self.common.server_processes();
        let start = Instant::now();
        let run = Arc::new(FanoutRunState {
            room,
            start,
            end: start + Duration::from_secs(self.seconds),
            text_length: self.text,
            latency: LatencyHistogram::new(),
            sent: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            received: AtomicU64::new(0),
        });
        let cpu = servers.cpu_seconds();
        let mut tasks = JoinSet::new();
        let senders = FANOUT_SENDER_COUNT.min(self.sockets);
        for (number, client) in clients.into_iter().enumerate() {
            let timer = (number < senders).then(|| self.sender_interval(start, number, senders));
            tasks.spawn(run.clone().send_and_receive(client, timer));
        }
        run.report_progress().await;
        let (received, cpu) = (run.received.load(Ordering::Relaxed), servers.cpu_seconds() - cpu);
        let in_time = received as f64 / start.elapsed().as_secs_f64();
        while let Some(done) = tasks.join_next().await {
            done.map_err(CliError::failed)??;
        }
        let sent = run.sent.load(Ordering::Relaxed);
        let arrived = run.received.load(Ordering::Relaxed);
        let mut report = BenchFigures::new("fanout");
        report.add("sockets", self.sockets as f64);
        report.add("entered_after_s", entered.as_secs_f64());
        report.add("messages_per_second", sent as f64 / self.seconds as f64);
        report.add("deliveries_per_second", in_time);
        report.add_percentiles("", &run.latency);
        report.add("acked", run.acked.load(Ordering::Relaxed) as f64 / sent as f64);
        report.add("missing", (sent * self.sockets as u64).saturating_sub(arrived) as f64);
        if !servers.is_empty() {
            report.add("cpu_seconds_per_1000_deliveries", cpu * 1000.0 / received as f64);
        }
        Ok(report)
    }

    /// Returns the timer of one sender. Together the senders keep the rate, and their messages are evenly spread over
    /// time.
    fn sender_interval(&self, start: Instant, number: usize, senders: usize) -> Interval {
        let every = Duration::from_secs_f64(senders as f64 / self.rate.max(1) as f64);
        let first = start + every * number as u32 / senders as u32;
        let mut timer = interval_at(first.into(), every);
        timer.set_missed_tick_behavior(MissedTickBehavior::Burst);
        timer
    }
}

impl FanoutRunState {
    async fn send_and_receive(
        self: Arc<Self>,
        mut client: BenchClient,
        mut timer: Option<Interval>,
    ) -> Result<(), CliError> {
        let mut latency = self.latency.recorder();
        let over = sleep_until((self.end + DELIVERY_GRACE_PERIOD).into());
        tokio::pin!(over);
        loop {
            tokio::select! {
                packet = client.next_packet() => self.record_delivery(&packet?, &mut latency),
                due = next_send_tick(&mut timer) => {
                    if due.into_std() >= self.end {
                        timer = None;
                        continue;
                    }
                    client.emit("message", &self.timestamped_message(due)).await?;
                    self.sent.fetch_add(1, Ordering::Relaxed);
                }
                () = &mut over => return Ok(()),
            }
        }
    }

    fn timestamped_message(&self, due: At) -> String {
        let stamp = format!(
            "{TIMESTAMP_DELIMITER}{}{TIMESTAMP_DELIMITER}",
            due.into_std().duration_since(self.start).as_micros()
        );
        format!("{{\"room\":\"{}\",\"text\":\"{stamp:x<width$}\"}}", self.room, width = self.text_length)
    }

    fn record_delivery(&self, packet: &ReceivedBenchPacket, latency: &mut LatencyRecorder) {
        match packet {
            ReceivedBenchPacket::Ack { body, .. } if body.contains("\"ok\":true") => {
                _ = self.acked.fetch_add(1, Ordering::Relaxed)
            }
            ReceivedBenchPacket::Ack { .. } => {}
            ReceivedBenchPacket::Event(body) => {
                let Some(due) = parse_message_send_time(body) else { return };
                latency.record(self.start.elapsed().saturating_sub(due));
                self.received.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Prints progress until the end.
    async fn report_progress(&self) {
        let mut before = 0;
        while Instant::now() < self.end {
            sleep(BENCH_PROGRESS_INTERVAL.min(self.end - Instant::now())).await;
            let now = self.received.load(Ordering::Relaxed);
            print_progress(&format!("{} deliveries in the last second", now - before));
            before = now;
        }
    }
}

async fn next_send_tick(timer: &mut Option<Interval>) -> At {
    match timer {
        Some(timer) => timer.tick().await,
        None => std::future::pending().await,
    }
}

/// Returns the time at which a message was due, measured from the start of the run. `None` if the event is not a
/// message of this bench.
fn parse_message_send_time(body: &str) -> Option<Duration> {
    let (_, rest) = body.split_once(TIMESTAMP_DELIMITER)?;
    Some(Duration::from_micros(rest.split_once(TIMESTAMP_DELIMITER)?.0.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bench_message_carries_its_send_time() {
        let start = Instant::now();
        let zero = || AtomicU64::new(0);
        let (latency, room) = (LatencyHistogram::new(), "r".to_owned());
        let run = FanoutRunState {
            room,
            start,
            end: start,
            text_length: 40,
            latency,
            sent: zero(),
            acked: zero(),
            received: zero(),
        };
        let message = run.timestamped_message((start + Duration::from_micros(1_234_567)).into());
        assert_eq!(parse_message_send_time(&message), Some(Duration::from_micros(1_234_567)));
        let text = serde_json::from_str::<serde_json::Value>(&message).unwrap()["text"].as_str().unwrap().len();
        assert_eq!(text, 40);
        assert_eq!(parse_message_send_time("[\"joined\",{\"user\":\"a\"}]"), None);
    }
}
