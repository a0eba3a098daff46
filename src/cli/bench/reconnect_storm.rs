//! `moim bench storm`: cuts all connections and reconnects them at once, as when a load balancer or node fails.

use std::time::Instant;

use clap::Args;
use futures_util::{FutureExt, future::join_all};
use serde_json::json;
use tokio::task::unconstrained;

use super::{
    BenchClient, BenchConnectTarget, CommonBenchArgs,
    client::{ClientResumeState, ReceivedBenchPacket, event_recovery_offset},
    parse_positive, print_progress,
    result_figures::{BenchFigures, LatencyHistogram},
};
use crate::cli::CliError;

/// Room size. Each join is announced to all members.
const STORM_MEMBERS_PER_ROOM: usize = 20;

#[derive(Args)]
pub struct ReconnectStormBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    #[arg(long, default_value_t = 1000, value_parser = parse_positive::<usize>)]
    sockets: usize,
    /// Number of rounds; the figures cover all of them
    #[arg(long, default_value_t = 3, value_parser = parse_positive::<usize>)]
    rounds: usize,
    /// Send a message to each room before each round: Socket.IO on Node.js only recovers clients that have an offset
    #[arg(long)]
    message: bool,
}

struct DisconnectedBenchClient {
    target: BenchConnectTarget,
    recovery: Option<ClientResumeState>,
}

impl ReconnectStormBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let mut clients = self.common.connect_and_join(self.sockets, storm_room_of).await?;
        let servers = self.common.server_processes();
        let cpu_before = servers.cpu_seconds();
        let reconnect_latency = LatencyHistogram::new();
        let round_duration = LatencyHistogram::new();
        let mut recovered = 0;
        let mut last_offsets: Vec<Option<String>> = vec![None; self.sockets];

        for round in 1..=self.rounds {
            if self.message {
                send_to_each_room(&mut clients, &mut last_offsets).await?;
            }
            let disconnected = cut_bench_connections(std::mem::take(&mut clients), &mut last_offsets).await;

            let started = Instant::now();
            let tasks = disconnected
                .into_iter()
                .map(|client| tokio::spawn(reconnect_bench_client(client, started, reconnect_latency.clone())));
            let results = join_all(tasks).await.into_iter().map(|task| task.map_err(CliError::failed)?);
            let reconnected = results.collect::<Result<Vec<_>, _>>()?;
            round_duration.record(started.elapsed());
            print_progress(&format!("round {round}: all back after {} ms", started.elapsed().as_millis()));

            for (number, (mut client, is_recovered)) in reconnected.into_iter().enumerate() {
                if is_recovered {
                    recovered += 1;
                } else if self.message {
                    // A new session may not be in any room, and would miss the next round's message.
                    client.emit_and_await_ok("join", &json!(storm_room_of(number)).to_string()).await?;
                }
                clients.push(client);
            }
        }

        let connects = (self.sockets * self.rounds) as f64;
        let mut report = BenchFigures::new("storm");
        report.add("sockets", self.sockets as f64);
        report.add_percentiles("", &reconnect_latency);
        report.add_percentiles("all_", &round_duration);
        report.add("recovered", recovered as f64 / connects);
        if !servers.is_empty() {
            report.add("cpu_seconds_per_1000_connects", (servers.cpu_seconds() - cpu_before) * 1000.0 / connects);
        }
        Ok(report)
    }
}

fn storm_room_of(client_number: usize) -> String {
    format!("bench-{}-{}", std::process::id(), client_number / STORM_MEMBERS_PER_ROOM)
}

/// Has each room's first member send a message, and records the offset with which each member receives it.
async fn send_to_each_room(clients: &mut [BenchClient], offsets: &mut [Option<String>]) -> Result<(), CliError> {
    for (number, client) in clients.iter_mut().enumerate().step_by(STORM_MEMBERS_PER_ROOM) {
        client.emit("message", &json!({ "room": storm_room_of(number), "text": "x" }).to_string()).await?;
    }
    for (client, offset) in clients.iter_mut().zip(offsets) {
        *offset = event_recovery_offset(&client.wait_for_event("message").await?);
    }
    Ok(())
}

/// Cuts all connections, first reading any pending packets to find each client's last offset.
async fn cut_bench_connections(
    clients: Vec<BenchClient>,
    offsets: &mut [Option<String>],
) -> Vec<DisconnectedBenchClient> {
    let mut disconnected = Vec::with_capacity(clients.len());
    for (mut client, offset) in clients.into_iter().zip(offsets) {
        // `unconstrained` disables tokio's cooperative budget, which could otherwise hide packets that have arrived.
        while let Some(Ok(packet)) = unconstrained(client.next_packet()).now_or_never() {
            if let ReceivedBenchPacket::Event(body) = packet
                && let Some(newer_offset) = event_recovery_offset(&body)
            {
                *offset = Some(newer_offset);
            }
        }
        disconnected.push(DisconnectedBenchClient {
            target: client.target.clone(),
            recovery: client.recovery_state(offset.clone()),
        });
        // No disconnect packet is sent, so the server sees a lost connection.
        drop(client);
    }
    disconnected
}

/// Returns the new connection, and whether its session was recovered.
async fn reconnect_bench_client(
    disconnected: DisconnectedBenchClient,
    started: Instant,
    latency: LatencyHistogram,
) -> Result<(BenchClient, bool), CliError> {
    let (client, timing) = BenchClient::connect(disconnected.target, disconnected.recovery).await?;
    latency.record(started.elapsed());
    Ok((client, timing.recovered))
}
