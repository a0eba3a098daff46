//! Runs the golden scripts in `tests/scripts/pace`, which simulate a drain whose clients all return to one peer. Times
//! are in seconds.
//!
//! - `drain CLIENTS [window=10] [delay=0.55]` starts a drain. Clients return after `delay`, or never if it is `inf`.
//! - `peer [capacity=inf] [latency=0] [others=0] [noise=0] [silent]`: the peer finishes `capacity` connects per second,
//!   each taking at least `latency`. It has `others` unrelated connects in progress, plus `noise` every third second.
//! - `deadline SECONDS`: all clients must be closed this long from now.
//! - `stall SECONDS`: the draining node takes no step for this long.
//! - `busy N`: the draining node takes only every Nth step.
//! - `run SECONDS` prints each second's closes, and the end of the drain.

use std::{collections::VecDeque, error::Error};

use goldenscript::{Command, Context};

use super::*;
use crate::{script_arguments::take_parsed, script_directory};

const PEER_ID: NodeId = 1;
const STEPS_PER_REPORT: u32 = 5;
const STEPS_PER_SECOND: u32 = 100;

#[derive(Default)]
struct Peer {
    capacity: f64,
    latency: f64,
    others: usize,
    noise: usize,
    is_silent: bool,
}

#[derive(Default)]
struct PaceRunner {
    pace: Option<Pace>,
    peer: Peer,
    now: Duration,
    deadline: Option<Duration>,
    remaining_clients: usize,
    return_delay: f64,
    /// The N of `busy N`.
    step_stride: u32,
    /// Arrival times of the closed clients that the peer has not admitted yet.
    arrivals: VecDeque<f64>,
    /// Connects that the peer has the capacity to finish.
    peer_credit: f64,
    longest_wait: f64,
}

impl PaceRunner {
    /// Lets the peer work for one step. Returns its connects in progress.
    fn step_peer(&mut self) -> usize {
        let now = self.now.as_secs_f64();
        // An idle peer saves up credit for one connect at most.
        self.peer_credit = self.peer_credit.min(1.0) + self.peer.capacity * STEP_INTERVAL.as_secs_f64();
        while self.peer_credit >= 1.0
            && let Some(arrival) = self.arrivals.pop_front_if(|arrival| *arrival + self.peer.latency <= now)
        {
            self.peer_credit -= 1.0;
            self.longest_wait = self.longest_wait.max(now - arrival);
        }
        let noise = if self.now.as_secs() % 3 == 2 { self.peer.noise } else { 0 };
        let waiting_clients = self.arrivals.partition_point(|arrival| *arrival <= now);
        self.peer.others + noise + waiting_clients
    }

    fn close_due_clients(&mut self, pace: &mut Pace) -> Limit {
        let time_left = self.deadline.map(|deadline| deadline.saturating_sub(self.now));
        let Closes { count, limit } = pace.step(self.now, self.remaining_clients, time_left);
        self.remaining_clients -= count;
        let arrival = self.now.as_secs_f64() + self.return_delay;
        self.arrivals.extend(std::iter::repeat_n(arrival, count));
        limit
    }

    /// Returns the number of closes, with `*` if the deadline forced any.
    fn run_second(&mut self, pace: &mut Pace) -> String {
        let clients_before = self.remaining_clients;
        let mut deadline_mark = "";
        for step in 0..STEPS_PER_SECOND {
            if self.remaining_clients == 0 {
                break;
            }
            let connects = self.step_peer();
            if step % STEPS_PER_REPORT == 0 && !self.peer.is_silent {
                pace.record(PEER_ID, connects, self.now);
            }
            if step % self.step_stride == 0 {
                let limit = self.close_due_clients(pace);
                if let Limit::Deadline = limit {
                    deadline_mark = "*";
                }
            }
            self.now += STEP_INTERVAL;
        }
        format!("{}{deadline_mark}", clients_before - self.remaining_clients)
    }

    fn run_for(&mut self, seconds: u32) -> Result<String, Box<dyn Error>> {
        let mut pace = self.pace.take().ok_or("no drain is under way")?;
        let mut closes = Vec::new();
        for _ in 0..seconds {
            if self.remaining_clients == 0 {
                break;
            }
            closes.push(self.run_second(&mut pace));
        }
        let closes = closes.join(" ");
        if self.remaining_clients > 0 {
            self.pace = Some(pace);
            return Ok(format!("{closes}, {} remain", self.remaining_clients));
        }

        let took = self.now.as_secs_f64();
        self.admit_all_returning_clients();
        Ok(format!("{closes}\ndone after {took:.1} s, longest wait at the peer {:.1} s", self.longest_wait))
    }

    fn admit_all_returning_clients(&mut self) {
        while self.peer.capacity > 0.0 && self.arrivals.front().is_some_and(|arrival| arrival.is_finite()) {
            self.step_peer();
            self.now += STEP_INTERVAL;
        }
    }
}

impl goldenscript::Runner for PaceRunner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Result<String, Box<dyn Error>> {
        let mut args = command.consume_args();
        let word = args.next_pos().unwrap_or_default();
        let mut number = |name, default: f64| take_parsed(&mut args, name).map(|given| given.unwrap_or(default));
        match command.name.as_str() {
            "drain" => {
                let remaining_clients = word.parse()?;
                let pace = Some(Pace::new(remaining_clients, Duration::from_secs_f64(number("window", 10.0)?)));
                let peer = Peer { capacity: f64::INFINITY, ..Peer::default() };
                let return_delay = number("delay", 0.55)?;
                *self = Self { pace, peer, remaining_clients, return_delay, step_stride: 1, ..Self::default() };
            }
            "peer" => {
                self.peer = Peer {
                    capacity: number("capacity", f64::INFINITY)?,
                    latency: number("latency", 0.0)?,
                    others: number("others", 0.0)? as usize,
                    noise: number("noise", 0.0)? as usize,
                    is_silent: word == "silent",
                };
            }
            "deadline" => self.deadline = Some(self.now + Duration::from_secs(word.parse()?)),
            "stall" => self.now += Duration::from_secs(word.parse()?),
            "busy" => self.step_stride = word.parse()?,
            "run" => return self.run_for(word.parse()?),
            _ => return Err(format!("unknown command {command:?}").into()),
        }
        args.reject_next()?;
        Ok(String::new())
    }
}

#[test]
fn pace_matches_the_golden_scripts() {
    script_directory::run_golden_scripts("pace", PaceRunner::default);
}
