//! Generates write load inside a child node. Each *proposer* writes sequentially and reports every outcome.
//!
//! A proposer has its own session, user and room. It numbers its writes, so the room's history shows what was lost,
//! duplicated or reordered. If its session ends because its node was declared down, a proposer with a new name replaces
//! it.

use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use moim_raft::{
    Error, Store,
    command::{Command, Refusal, Reply, Room, SessionEpoch},
    state::AppliedCommand,
};
use tokio::{task::JoinSet, time::sleep};
use tokio_util::sync::CancellationToken;

use crate::{
    child_handle::{find_key_value, parse_key_value},
    child_node::{open_session, print_to_parent},
};

pub const WRITE_RETRY_DELAY: Duration = Duration::from_millis(50);
const ROOMS_PER_JOINING_PASS: u64 = 100;

/// Arguments of the `load` request: `proposers=8 pause=0 write=publish|join acks=yes|no`.
#[derive(Clone, Copy, Debug)]
pub struct WriteLoadOptions {
    pub proposers: usize,
    /// Milliseconds between a response and the next write.
    pub pause_ms: u64,
    /// If true, proposers join and leave rooms instead of sending messages. Such writes cannot be verified.
    pub joins: bool,
    /// True if each outcome is reported to the parent.
    pub acks: bool,
}

impl Default for WriteLoadOptions {
    fn default() -> Self {
        Self { proposers: 4, pause_ms: 0, joins: false, acks: true }
    }
}

impl fmt::Display for WriteLoadOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let write = if self.joins { "join" } else { "publish" };
        let acks = if self.acks { "yes" } else { "no" };
        write!(f, "proposers={} pause={} write={write} acks={acks}", self.proposers, self.pause_ms)
    }
}

impl WriteLoadOptions {
    pub fn parse(args: &str) -> Self {
        Self {
            proposers: parse_key_value(args, "proposers"),
            pause_ms: parse_key_value(args, "pause"),
            joins: find_key_value(args, "write") == Some("join"),
            acks: find_key_value(args, "acks") != Some("no"),
        }
    }
}

/// The result of a load. It prints times in microseconds, and `gap` is the longest time without an ack.
#[derive(Default)]
pub struct WriteLoadStats {
    latencies_us: Vec<u32>,
    unknown: u64,
    refused: u64,
    seconds: f64,
    longest_gap: Duration,
    last_ack: Option<Instant>,
}

impl WriteLoadStats {
    fn record(&mut self, outcome: &moim_raft::Result<AppliedCommand>, began: Instant) {
        match outcome {
            Ok(applied) if matches!(applied.reply, Reply::Refused(_)) => self.refused += 1,
            Ok(_) => {
                let now = Instant::now();
                self.latencies_us.push(u32::try_from((now - began).as_micros()).unwrap_or(u32::MAX));
                if let Some(last_ack) = self.last_ack {
                    self.longest_gap = self.longest_gap.max(now - last_ack);
                }
                self.last_ack = Some(now);
            }
            Err(_) => self.unknown += 1,
        }
    }
}

impl fmt::Display for WriteLoadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut micros = self.latencies_us.clone();
        micros.sort_unstable();
        let max = micros.last().copied().unwrap_or(0);
        let quantile = |fraction: f64| {
            let rank = (micros.len() as f64 * fraction) as usize;
            micros.get(rank).copied().unwrap_or(max)
        };
        write!(
            f,
            "acked={} unknown={} refused={} seconds={:.3} p50={} p99={} max={} gap={}",
            micros.len(),
            self.unknown,
            self.refused,
            self.seconds,
            quantile(0.5),
            quantile(0.99),
            max,
            self.longest_gap.as_micros()
        )
    }
}

pub struct RunningWriteLoad {
    stop: CancellationToken,
    proposers: JoinSet<()>,
    stats: Arc<Mutex<WriteLoadStats>>,
    began: Instant,
}

impl RunningWriteLoad {
    pub fn start(store: Store, node: String, load: WriteLoadOptions) -> Self {
        // The load's number makes proposer names unique within a process, and the incarnation between processes.
        static LOADS_STARTED: AtomicU64 = AtomicU64::new(0);
        let load_number = LOADS_STARTED.fetch_add(1, Ordering::Relaxed);
        let stop = CancellationToken::new();
        let stats = Arc::<Mutex<WriteLoadStats>>::default();
        let mut proposers = JoinSet::new();
        for i in 0..load.proposers {
            let store = store.clone();
            let stats = stats.clone();
            let stop = stop.clone();
            let node = node.clone();
            proposers.spawn(async move {
                for attempt in 0.. {
                    if stop.is_cancelled() {
                        return;
                    }
                    let name = format!("p.{node}.{}.{load_number}.{i}.{attempt}", store.incarnation());
                    if run_proposer(&store, &name, load, &stats, &stop).await.is_err() {
                        sleep(WRITE_RETRY_DELAY).await;
                    }
                }
            });
        }
        Self { stop, proposers, stats, began: Instant::now() }
    }

    pub fn ack_count(&self) -> usize {
        self.stats.lock().unwrap().latencies_us.len()
    }

    /// Waits until each proposer knows the outcome of its last write.
    pub async fn stop(self) -> WriteLoadStats {
        self.stop.cancel();
        self.proposers.join_all().await;
        let mut stats = std::mem::take(&mut *self.stats.lock().unwrap());
        stats.seconds = self.began.elapsed().as_secs_f64();
        stats
    }
}

/// Runs one proposer until it is stopped or its session has ended, which the store reports as `Refusal::Moved`.
async fn run_proposer(
    store: &Store,
    name: &str,
    load: WriteLoadOptions,
    stats: &Mutex<WriteLoadStats>,
    stop: &CancellationToken,
) -> moim_raft::Result<()> {
    let (sid, _) = open_session(store, name).await?;
    let by = SessionEpoch { sid, generation: 1 };
    let room = Room::new(name).expect("a short name");
    if !load.joins {
        store.propose_and_wait(Command::Join { by: by.clone(), room: room.clone() }).await?;
    }
    for n in 0_u64.. {
        if stop.is_cancelled() {
            return Ok(());
        }
        let command = if load.joins {
            let by = by.clone();
            let room = Room::new(format!("r{}", n % ROOMS_PER_JOINING_PASS)).expect("a short name");
            let is_joining_pass = (n / ROOMS_PER_JOINING_PASS).is_multiple_of(2);
            if is_joining_pass { Command::Join { by, room } } else { Command::Leave { by, room } }
        } else {
            Command::Publish { by: by.clone(), room: room.clone(), text: n.to_string(), mid: None }
        };
        let began = Instant::now();
        let outcome = store.propose_and_wait(command).await;
        let line = outcome_line(name, n, &outcome);
        stats.lock().unwrap().record(&outcome, began);
        let is_unexpected_error = line.starts_with("trouble");
        if load.acks || is_unexpected_error {
            print_to_parent(line);
        }
        match outcome {
            Ok(applied) if matches!(applied.reply, Reply::Refused(Refusal::Moved)) => return Ok(()),
            Ok(_) => {}
            Err(Error::Unavailable(_) | Error::DiskFull(_)) => sleep(WRITE_RETRY_DELAY).await,
            Err(why) => return Err(why),
        }
        if load.pause_ms > 0 {
            sleep(Duration::from_millis(load.pause_ms)).await;
        }
    }
    Ok(())
}

fn outcome_line(proposer: &str, n: u64, outcome: &moim_raft::Result<AppliedCommand>) -> String {
    match outcome {
        Ok(applied) if matches!(applied.reply, Reply::Refused(_)) => format!("refused {proposer} {n}"),
        Ok(applied) => format!("ack {proposer} {n} {}", applied.position.0),
        Err(Error::DiskFull(_)) => format!("refused {proposer} {n}"),
        Err(Error::Unavailable(_)) => format!("unknown {proposer} {n}"),
        Err(why) => format!("trouble {proposer} {n} {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn load_arguments_round_trip() {
        let load = WriteLoadOptions { proposers: 3, pause_ms: 7, joins: true, acks: false };
        assert_eq!(WriteLoadOptions::parse(&load.to_string()).to_string(), load.to_string());
    }
}
