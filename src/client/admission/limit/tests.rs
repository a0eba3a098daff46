//! Runs the golden scripts in `tests/scripts/admission`. Delays are in milliseconds.
//!
//! - `threads N` starts a node.
//! - `run N [clients=inf] [delay=1] [cost=0] [wait=0]` prints the limit after each of N measurements (about ten per
//!   second). `clients` want to connect, and each handshake in progress adds `cost` to the `delay`. A handshake takes
//!   five delays, plus the `wait` for its client or a backend.

use std::error::Error;

use goldenscript::{Command, Context};

use super::*;
use crate::{script_arguments::take_parsed, script_directory};

#[derive(Default)]
struct LimitRunner {
    threads: usize,
    limit: Limit,
}

impl goldenscript::Runner for LimitRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let count = args.next_pos().ok_or("a number is missing")?.parse()?;
        let mut limits = Vec::new();
        match command.name.as_str() {
            "threads" => *self = Self { threads: count, limit: Limit::initial(count) },
            "run" => {
                let clients = take_parsed(&mut args, "clients")?.unwrap_or(usize::MAX);
                let base_delay = take_parsed(&mut args, "delay")?.unwrap_or(1.0);
                let cost = take_parsed(&mut args, "cost")?.unwrap_or(0.0);
                let wait = Duration::from_millis(take_parsed(&mut args, "wait")?.unwrap_or(0));
                for _ in 0..count {
                    let handshakes = clients.min(self.limit.permits as usize);
                    let delay = Duration::from_millis(1).mul_f64(base_delay + cost * handshakes as f64);
                    let load = Load { delay, handshakes, handshake_time: delay * 5 + wait, threads: self.threads };
                    self.limit = self.limit.next(load);
                    limits.push(self.limit.permits.floor().to_string());
                }
            }
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        args.reject_next()?;
        Ok(limits.join(" "))
    }
}

#[test]
fn limit_matches_the_golden_scripts() {
    script_directory::run_golden_scripts("admission", LimitRunner::default);
}
