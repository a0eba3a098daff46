//! `moim bench ramp`: sends messages to many small rooms, raising the rate in steps until the servers are saturated.

use std::{ops::ControlFlow, time::Duration};

use clap::Args;

use super::{
    CommonBenchArgs, message_load::MessageLoad, parse_positive, parse_run_seconds, print_progress,
    result_figures::BenchFigures, text_length_parser,
};
use crate::cli::CliError;

const STEPS_PER_DOUBLING: f64 = 3.0;

#[derive(Args)]
pub struct RampBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    /// Number of rooms
    #[arg(long, default_value_t = 200, value_parser = parse_positive::<usize>)]
    rooms: usize,
    /// Members per room; all of them send
    #[arg(long, default_value_t = 5, value_parser = parse_positive::<usize>)]
    members: usize,
    /// Total messages per second in the first step; the rate doubles every three steps
    #[arg(long, default_value_t = 1000, value_parser = parse_positive::<u64>)]
    rate: u64,
    /// Duration of a step
    #[arg(long, default_value_t = 3, value_parser = parse_run_seconds)]
    seconds: u64,
    /// Maximum number of steps
    #[arg(long, default_value_t = 30, value_parser = parse_positive::<u32>)]
    steps: u32,
    /// Highest p99 at which a rate counts as sustained; the run ends after two slower steps in a row, or a missing
    /// message
    #[arg(long, value_name = "MS", default_value_t = 250, value_parser = parse_positive::<u64>)]
    p99_ms: u64,
    /// Message length in characters
    #[arg(long, default_value_t = 100, value_parser = text_length_parser())]
    text: usize,
}

impl RampBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        let Self { rooms, members, rate, seconds, .. } = *self;
        let load = MessageLoad { rooms, members, senders: members, rate, seconds, text_length: self.text };
        let sockets = rooms.saturating_mul(members);
        let mut clients = self.common.connect_and_join(sockets, |number| load.room_of(number)).await?;
        let servers = self.common.server_processes();

        let mut report = BenchFigures::new("ramp");
        report.add("sockets", sockets as f64);
        let mut search = SaturationSearch::new(Duration::from_millis(self.p99_ms));
        for rate in (0..self.steps).map(|step| rate_of_step(rate, step)) {
            print_progress(&format!("{rate} messages per second"));
            let outcome = MessageLoad { rate, ..load }.run(&mut clients, &servers).await?;
            report.add_percentiles(&format!("at_{rate}_"), &outcome.latency);
            report.add(format!("at_{rate}_missing"), outcome.missing as f64);
            if !servers.is_empty() {
                let cpu_seconds_per_message = outcome.cpu_seconds_per_delivery * members as f64;
                report.add(format!("at_{rate}_cpu_seconds_per_1000_messages"), cpu_seconds_per_message * 1000.0);
            }
            let next = search.record_step(rate, outcome.latency.quantile(0.99), outcome.missing);
            if next.is_break() {
                break;
            }
        }
        report.add("sustained_messages_per_second", search.sustained_rate as f64);
        Ok(report)
    }
}

/// Each step adds at least 1, because figures are named after the rate, and no two steps may share a name.
fn rate_of_step(first: u64, step: u32) -> u64 {
    let rate = first as f64 * (f64::from(step) / STEPS_PER_DOUBLING).exp2();
    (rate.round() as u64).max(first.saturating_add(step.into()))
}

/// Finds the highest rate that delivers every message and keeps the p99 within its limit.
struct SaturationSearch {
    p99_max: Duration,
    sustained_rate: u64,
    was_previous_step_slow: bool,
}

impl SaturationSearch {
    fn new(p99_max: Duration) -> Self {
        Self { p99_max, sustained_rate: 0, was_previous_step_slow: false }
    }

    /// Records a step and decides whether to continue. One slow step is tolerated, because a single stall can cause it.
    /// Missing deliveries end the run, because they would spill into the next step.
    fn record_step(&mut self, rate: u64, p99: Duration, missing: u64) -> ControlFlow<()> {
        let is_slow = p99 > self.p99_max;
        if missing > 0 || (is_slow && self.was_previous_step_slow) {
            return ControlFlow::Break(());
        }
        if !is_slow {
            self.sustained_rate = rate;
        }
        self.was_previous_step_slow = is_slow;
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ramp_rate_doubles_every_three_steps_and_never_repeats() {
        assert_eq!([0, 1, 2, 3].map(|step| rate_of_step(1000, step)), [1000, 1260, 1587, 2000]);
        assert!((0..30).map(|step| rate_of_step(1, step)).is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn ramp_ends_after_two_slow_steps_in_a_row_or_a_missing_delivery() {
        let sustained = |steps: &[(u64, u64)]| {
            let mut search = SaturationSearch::new(Duration::from_millis(100));
            for (rate, &(p99, missing)) in (1..).zip(steps) {
                if search.record_step(rate, Duration::from_millis(p99), missing).is_break() {
                    break;
                }
            }
            search.sustained_rate
        };
        // Each step is (p99 in ms, missing deliveries). The steps have the rates 1, 2, 3 and so on.
        let fast = (100, 0);
        let slow = (101, 0);
        let incomplete = (1, 1);
        assert_eq!(sustained(&[slow, fast, slow, fast, slow, slow, fast]), 4);
        assert_eq!(sustained(&[fast, incomplete, fast]), 1);
        assert_eq!(sustained(&[slow, slow, fast]), 0);
    }
}
