//! `moim bench`: measures a running cluster, or any Socket.IO server with the same events, over real connections.
//!
//! One process runs thousands of lightweight clients ([`client`]). It reports their measurements as histograms, along
//! with the servers' CPU and memory usage ([`server_usage`]). It uses only the chat's `join`, `leave`, `message` and
//! `ready` events, so that other servers can be compared. Each reported figure has a name and can be given a limit; the
//! command exits with 1 if a limit is violated.

mod client;
mod connect_latency;
mod fanout;
mod join_leave;
mod message_load;
mod ramp;
mod reconnect_storm;
mod result_figures;
mod rolling_restart;
mod server_usage;
mod tokens;

use std::{num::ParseIntError, str::FromStr, time::Duration};

use clap::{Args, Subcommand, builder::RangedU64ValueParser};
use client::{BenchClient, BenchConnectTarget};
use futures_util::{StreamExt, TryStreamExt, stream};
use result_figures::{BenchFigures, BenchLimit};
use server_usage::MeasuredServerPids;

use super::{CliError, print_progress, print_stdout};
use crate::{config::value::url_path, packet::SOCKET_IO_PATH};

const CONCURRENT_CONNECTS_MAX: usize = 64;
const BENCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// Parses a count of sockets, seconds or similar. Rejects zero, which would leave nothing to measure.
fn parse_positive<T: FromStr<Err = ParseIntError> + PartialOrd + From<u8>>(text: &str) -> Result<T, String> {
    let number: T = text.parse().map_err(|error: ParseIntError| error.to_string())?;
    if number >= T::from(1) { Ok(number) } else { Err("it must be at least 1".to_owned()) }
}

/// Parses a run's duration, capped at 136 years so that its deadline cannot overflow an `Instant`.
fn parse_run_seconds(text: &str) -> Result<u64, String> {
    parse_positive(text).map(|seconds: u64| seconds.min(u32::MAX.into()))
}

/// Parses a message length. The limit is far above what any server accepts, but still fits in memory.
fn text_length_parser() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(..=1 << 27)
}

#[derive(Args)]
pub struct BenchCommand {
    #[command(subcommand)]
    kind: BenchKind,
}

#[derive(Subcommand)]
enum BenchKind {
    /// Connect sequentially or at a fixed rate: time to `ready`, memory per idle connection
    Connect(connect_latency::ConnectBench),
    /// One room: messages at a steady rate to all of its members
    Fanout(fanout::FanoutBench),
    /// Many small rooms: messages at a rising rate, up to saturation
    Ramp(ramp::RampBench),
    /// Join and leave, one request at a time on each socket
    Rooms(join_leave::JoinLeaveBench),
    /// Drop all connections at once and reconnect immediately
    Storm(reconnect_storm::ReconnectStormBench),
    /// Keep clients chatting and reconnecting while the nodes restart one by one
    RollingRestart(rolling_restart::RollingRestartBench),
}

/// Options that every kind of bench has.
#[derive(Args)]
struct CommonBenchArgs {
    /// Servers to connect to; sockets are assigned to them round-robin
    #[arg(long, value_name = "URL,…", value_delimiter = ',', default_value = "http://127.0.0.1:3000", value_parser = client::parse_url)]
    url: Vec<client::ServerUrl>,
    /// Socket.IO path to connect to, if the load balancer forwards only the nodes' configured path
    #[arg(long, default_value = SOCKET_IO_PATH, value_parser = url_path::parse)]
    path: String,
    /// The namespace
    #[arg(long, default_value = "/")]
    ns: String,
    /// Key for signing each user's token, for servers with --auth jwt
    #[arg(long, value_name = "FILE", value_parser = tokens::TokenSigner::open)]
    token_key: Option<tokens::TokenSigner>,
    /// Token audience, if the nodes set jwt.audience
    #[arg(long, value_name = "NAME", requires = "token_key")]
    token_audience: Option<String>,
    /// Token issuer, if the nodes set jwt.issuer
    #[arg(long, value_name = "NAME", requires = "token_key")]
    token_issuer: Option<String>,
    /// Processes to include in the CPU and memory figures, besides the local ones listening at the URLs
    #[arg(long, value_name = "PID,…", value_delimiter = ',')]
    pid: Vec<u32>,
    /// Print the figures as JSON
    #[arg(long)]
    json: bool,
    /// Exit 1 when a figure is larger, such as p99_ms=10
    #[arg(long, value_name = "FIGURE=VALUE")]
    max: Vec<BenchLimit>,
    /// Exit 1 when a figure is smaller, such as deliveries_per_second=100000
    #[arg(long, value_name = "FIGURE=VALUE")]
    min: Vec<BenchLimit>,
}

impl BenchCommand {
    pub async fn run(self) -> Result<(), CliError> {
        match self.kind {
            BenchKind::Connect(kind) => print_and_check_figures(kind.run().await?, &kind.common),
            BenchKind::Fanout(kind) => print_and_check_figures(kind.run().await?, &kind.common),
            BenchKind::Ramp(kind) => print_and_check_figures(kind.run().await?, &kind.common),
            BenchKind::Rooms(kind) => print_and_check_figures(kind.run().await?, &kind.common),
            BenchKind::Storm(kind) => print_and_check_figures(kind.run().await?, &kind.common),
            BenchKind::RollingRestart(kind) => print_and_check_figures(kind.run().await?, &kind.common),
        }
    }
}

fn print_and_check_figures(report: BenchFigures, common: &CommonBenchArgs) -> Result<(), CliError> {
    print_stdout(&if common.json { report.to_json() } else { report.to_table() });
    report.check_limits(&common.max, &common.min)
}

impl CommonBenchArgs {
    fn server_processes(&self) -> MeasuredServerPids {
        MeasuredServerPids::find_by_ports(
            self.url.iter().filter(|url| url.is_loopback()).map(|url| url.port),
            &self.pid,
        )
    }

    /// Each socket connects as a different user.
    fn connect_target(&self, number: usize) -> BenchConnectTarget {
        let user = format!("bench-{}-{number}", std::process::id());
        let token = self.token_key.as_ref();
        let token =
            token.map(|key| key.sign_token(&user, self.token_audience.as_deref(), self.token_issuer.as_deref()));
        let url = self.url[number % self.url.len()].clone();
        BenchConnectTarget { url, path: self.path.clone(), ns: self.ns.clone(), user, token }
    }

    async fn connect_clients(&self, count: usize) -> Result<Vec<BenchClient>, CliError> {
        let connects = stream::iter(0..count).map(|number| async move {
            let (client, _) = BenchClient::connect(self.connect_target(number), None).await?;
            Ok::<_, CliError>(client)
        });
        connects.buffered(CONCURRENT_CONNECTS_MAX).try_collect().await
    }

    /// Opens `count` sockets and joins each to `room(number)`. They join concurrently, as real users do, and because a
    /// client waiting for its turn would not respond to pings.
    async fn connect_and_join(
        &self,
        count: usize,
        room: impl Fn(usize) -> String,
    ) -> Result<Vec<BenchClient>, CliError> {
        let clients = stream::iter(self.connect_clients(count).await?.into_iter().enumerate());
        let joined = clients.map(|(number, mut client)| {
            let room = serde_json::json!(room(number)).to_string();
            async move {
                client.emit_and_await_ok("join", &room).await?;
                Ok::<_, CliError>(client)
            }
        });
        joined.buffered(CONCURRENT_CONNECTS_MAX).try_collect().await
    }
}
