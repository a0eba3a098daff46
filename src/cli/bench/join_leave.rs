//! `moim bench rooms`: measures join and leave requests. Each socket waits for an ack before sending the next one.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::future::{join, try_join_all};

use super::{
    BENCH_PROGRESS_INTERVAL, BenchClient, CommonBenchArgs, parse_positive, parse_run_seconds, print_progress,
    result_figures::{BenchFigures, LatencyHistogram},
};
use crate::cli::CliError;

/// Number of rooms that each socket cycles through.
const ROOMS_PER_SOCKET: usize = 16;

#[derive(Args)]
pub struct JoinLeaveBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    #[arg(long, default_value_t = 32, value_parser = parse_positive::<usize>)]
    sockets: usize,
    #[arg(long, default_value_t = 10, value_parser = parse_run_seconds)]
    seconds: u64,
}

impl JoinLeaveBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let clients = self.common.connect_clients(self.sockets).await?;
        let servers = self.common.server_processes();
        let latency = LatencyHistogram::new();
        let done = AtomicU64::new(0);
        let started = Instant::now();
        let cpu_before = servers.cpu_seconds();
        let end = started + Duration::from_secs(self.seconds);

        let work = try_join_all(clients.into_iter().map(|client| run_join_leave_loop(client, end, &latency, &done)));
        let (result, ()) = join(work, print_request_rate(end, &done)).await;
        result?;

        let took = started.elapsed().as_secs_f64();
        let cpu = servers.cpu_seconds() - cpu_before;
        let requests = done.into_inner() as f64;
        let mut report = BenchFigures::new("rooms");
        report.add("sockets", self.sockets as f64);
        report.add("requests_per_second", requests / took);
        report.add_percentiles("", &latency);
        if !servers.is_empty() {
            report.add("cpu_seconds_per_1000_requests", cpu * 1000.0 / requests);
        }
        Ok(report)
    }
}

async fn run_join_leave_loop(
    mut client: BenchClient,
    end: Instant,
    latency: &LatencyHistogram,
    done: &AtomicU64,
) -> Result<(), CliError> {
    let mut latency = latency.recorder();
    for room in (0..ROOMS_PER_SOCKET).cycle() {
        // Each user has private rooms, so that events to other members do not affect the measurement.
        let room = format!("\"{}-{room}\"", client.target.user);
        for event in ["join", "leave"] {
            let started = Instant::now();
            if started >= end {
                return Ok(());
            }
            client.emit_and_await_ok(event, &room).await?;
            latency.record(started.elapsed());
            done.fetch_add(1, Ordering::Relaxed);
        }
    }
    Ok(())
}

async fn print_request_rate(end: Instant, done: &AtomicU64) {
    let mut previous_total = 0;
    while Instant::now() + BENCH_PROGRESS_INTERVAL < end {
        tokio::time::sleep(BENCH_PROGRESS_INTERVAL).await;
        let total = done.load(Ordering::Relaxed);
        print_progress(&format!("{} requests in the last second", total - previous_total));
        previous_total = total;
    }
}
