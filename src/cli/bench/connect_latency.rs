//! `moim bench connect`: connects sockets sequentially or at a steady rate. Measures connect latency, CPU time per
//! connect, and memory per idle connection.

use std::{
    pin::pin,
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep_until;

use super::{
    BENCH_PROGRESS_INTERVAL, BenchClient, CommonBenchArgs, parse_positive, print_progress,
    result_figures::{BenchFigures, LatencyHistogram},
};
use crate::cli::CliError;

/// How long to let a server's memory usage settle, as it frees and refills its buffers.
const MEMORY_SETTLE_DELAY: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct ConnectBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    /// Number of connections, all kept open until the end
    #[arg(long, default_value_t = 1000, value_parser = parse_positive::<usize>)]
    sockets: usize,
    /// Connections to open per second, concurrently [default: one after another]
    #[arg(long, value_parser = parse_positive::<u32>)]
    rate: Option<u32>,
}

impl ConnectBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let servers = self.common.server_processes();
        // Warm up with an unmeasured connection, because the first one also initializes shared state.
        drop(BenchClient::connect(self.common.connect_target(self.sockets), None).await?);
        tokio::time::sleep(MEMORY_SETTLE_DELAY).await;
        let resident_before = servers.resident_kib();
        let cpu_before = servers.cpu_seconds();

        let total = LatencyHistogram::new();
        let tcp = LatencyHistogram::new();
        let upgrade = LatencyHistogram::new();
        let ready = LatencyHistogram::new();
        let mut clients = Vec::new();
        let started = Instant::now();
        let mut last_progress = Instant::now();

        let due = stream::iter(0..self.sockets).then(async |number| {
            if let Some(rate) = self.rate {
                sleep_until((started + Duration::from_secs(number as u64) / rate).into()).await;
            }
            number
        });
        let connects = due.map(|number| BenchClient::connect(self.common.connect_target(number), None));
        let concurrency = if self.rate.is_some() { self.sockets } else { 1 };
        let mut connected = pin!(connects.buffer_unordered(concurrency));
        while let Some((client, timing)) = connected.try_next().await? {
            clients.push(client);
            total.record(timing.total());
            tcp.record(timing.tcp);
            upgrade.record(timing.upgrade);
            ready.record(timing.ready);
            if last_progress.elapsed() >= BENCH_PROGRESS_INTERVAL {
                print_progress(&format!("{} of {} connected", clients.len(), self.sockets));
                last_progress = Instant::now();
            }
        }
        let took = started.elapsed();
        let cpu = servers.cpu_seconds() - cpu_before;
        tokio::time::sleep(MEMORY_SETTLE_DELAY).await;

        let mut report = BenchFigures::new("connect");
        report.add("sockets", self.sockets as f64);
        report.add("connects_per_second", self.sockets as f64 / took.as_secs_f64());
        report.add_percentiles("", &total);
        report.add_percentiles("tcp_", &tcp);
        report.add_percentiles("upgrade_", &upgrade);
        report.add_percentiles("ready_", &ready);
        if !servers.is_empty() {
            let kib = servers.resident_kib().saturating_sub(resident_before) as f64;
            report.add("kib_per_socket", kib / self.sockets as f64);
            report.add("cpu_seconds_per_1000_connects", cpu * 1000.0 / self.sockets as f64);
        }
        Ok(report)
    }
}
