//! `moim bench fanout`: sends messages at a steady rate to all members of one room.

use std::time::Instant;

use clap::Args;

use super::{
    CommonBenchArgs, message_load::MessageLoad, parse_positive, parse_run_seconds, result_figures::BenchFigures,
    text_length_parser,
};
use crate::cli::CliError;

/// Number of sockets that send. The others only receive.
const FANOUT_SENDER_COUNT: usize = 10;

#[derive(Args)]
pub struct FanoutBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    /// Members of the room
    #[arg(long, default_value_t = 300, value_parser = parse_positive::<usize>)]
    sockets: usize,
    /// Messages per second; 0 counts as 1
    #[arg(long, default_value_t = 400)]
    rate: u64,
    #[arg(long, default_value_t = 10, value_parser = parse_run_seconds)]
    seconds: u64,
    /// Message length in characters
    #[arg(long, default_value_t = 100, value_parser = text_length_parser())]
    text: usize,
}

impl FanoutBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let load = MessageLoad {
            rooms: 1,
            members: self.sockets,
            senders: FANOUT_SENDER_COUNT.min(self.sockets),
            rate: self.rate.max(1),
            seconds: self.seconds,
            text_length: self.text,
        };
        let started = Instant::now();
        let mut clients = self.common.connect_and_join(self.sockets, |number| load.room_of(number)).await?;
        let join_time = started.elapsed();

        let servers = self.common.server_processes();
        let outcome = load.run(&mut clients, &servers).await?;

        let mut report = BenchFigures::new("fanout");
        report.add("sockets", self.sockets as f64);
        report.add("entered_after_s", join_time.as_secs_f64());
        report.add("messages_per_second", outcome.sent as f64 / self.seconds as f64);
        report.add("deliveries_per_second", outcome.deliveries_per_second);
        report.add_percentiles("", &outcome.latency);
        report.add("acked", outcome.acked as f64 / outcome.sent as f64);
        report.add("missing", outcome.missing as f64);
        if !servers.is_empty() {
            report.add("cpu_seconds_per_1000_deliveries", outcome.cpu_seconds_per_delivery * 1000.0);
        }
        Ok(report)
    }
}
