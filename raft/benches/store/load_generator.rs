//! Generates load on a node by proposing commands in-process, as the chat handlers do. Results are returned as
//! `name=number` pairs. Session number `i` belongs to user number `i`.

use std::{
    fmt,
    ops::Range,
    time::{Duration, Instant},
};

use moim_raft::{
    Store,
    command::{Command, Namespace, Refusal, Reply, Room, SessionEpoch, Sid, User},
};
use tokio::{sync::oneshot, task::JoinSet, time::sleep};

const CONCURRENT_SESSION_CALLS: u64 = 512;
/// Batch size of `Command::Lost`, as when many transports close at once.
const LOST_SESSIONS_PER_COMMAND: usize = 1000;
const ROOM_COUNT: u64 = 5000;
/// Coprime with `ROOM_COUNT`, so that a user visits every room before any repeats.
const ROOM_STRIDE: u64 = 613;
const WRITE_RETRY_DELAY: Duration = Duration::from_millis(2);

pub struct LoadStats {
    done: u64,
    failed: u64,
    duration: Duration,
    sorted_latencies_us: Vec<u32>,
}

impl LoadStats {
    fn latency_quantile_us(&self, q: f64) -> u32 {
        let count = self.sorted_latencies_us.len();
        let index = ((count as f64 * q) as usize).min(count.saturating_sub(1));
        self.sorted_latencies_us.get(index).copied().unwrap_or(0)
    }
}

impl fmt::Display for LoadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.done as f64 / self.duration.as_secs_f64();
        let p50 = self.latency_quantile_us(0.5);
        let p99 = self.latency_quantile_us(0.99);
        let max = self.latency_quantile_us(1.0);
        write!(f, "done={} failed={} rate={rate:.0} p50={p50} p99={p99} max={max}", self.done, self.failed)
    }
}

pub async fn open_sessions(store: &Store, sessions: Range<u64>) -> String {
    propose_per_session(store, sessions, open_session_command).await
}

/// Resumes the sessions, which must still be in their first generation.
pub async fn resume_sessions(store: &Store, sessions: Range<u64>) -> String {
    let command =
        |i| Command::Resume { read: nth_session_epoch(i), ns: bench_namespace(), user: nth_user(i), pid: nth_pid(i) };
    propose_per_session(store, sessions, command).await
}

pub async fn mark_sessions_lost(store: &Store, sessions: Range<u64>) -> String {
    let begun = Instant::now();
    let epochs: Vec<SessionEpoch> = sessions.map(nth_session_epoch).collect();
    for slice in epochs.chunks(LOST_SESSIONS_PER_COMMAND) {
        propose_with_retry(store, Command::Lost(slice.to_vec())).await;
    }
    format!("ms={} failed=0", begun.elapsed().as_millis())
}

async fn propose_per_session(
    store: &Store,
    sessions: Range<u64>,
    command: impl Fn(u64) -> Command + Copy + Send + 'static,
) -> String {
    let begun = Instant::now();
    let mut callers = JoinSet::new();
    for nth in 0..CONCURRENT_SESSION_CALLS {
        let store = store.clone();
        let own_sessions = sessions.clone().skip(nth as usize).step_by(CONCURRENT_SESSION_CALLS as usize);
        callers.spawn(async move {
            let mut failed = 0_u64;
            for i in own_sessions {
                let (reply, was_retried) = propose_with_retry(&store, command(i)).await;
                match reply {
                    Reply::Seated { .. } => {}
                    // An earlier attempt had succeeded, and moved the session.
                    Reply::Refused(Refusal::Moved) if was_retried => {}
                    _ => {
                        eprintln!("session {i}: {reply:?}");
                        failed += 1;
                    }
                }
            }
            failed
        });
    }
    let failed: u64 = callers.join_all().await.iter().sum();
    format!("ms={} failed={failed}", begun.elapsed().as_millis())
}

/// Proposes a command until it is accepted. Returns the reply, and whether that took a retry.
async fn propose_with_retry(store: &Store, command: Command) -> (Reply, bool) {
    let mut retried = false;
    loop {
        match store.propose_and_wait(command.clone()).await {
            Ok(applied) => return (applied.reply, retried),
            Err(_) => sleep(WRITE_RETRY_DELAY).await,
        }
        retried = true;
    }
}

/// Splits the sessions among concurrent proposers, which join their users to one room after another. The first tenth of
/// `time` is a warm-up and is not counted.
pub async fn measure_join_load(store: &Store, sessions: Range<u64>, proposers: u64, time: Duration) -> LoadStats {
    let warm_up_end = Instant::now() + time / 10;
    let until = Instant::now() + time;
    let mut callers = JoinSet::new();
    for nth in 0..proposers {
        let store = store.clone();
        let own_sessions = sessions.clone().skip(nth as usize).step_by(proposers as usize);
        callers.spawn(run_join_proposer(store, own_sessions.collect(), warm_up_end..until));
    }
    let mut stats = LoadStats { done: 0, failed: 0, duration: until - warm_up_end, sorted_latencies_us: Vec::new() };
    for (latencies_us, failed) in callers.join_all().await {
        stats.done += latencies_us.len() as u64;
        stats.failed += failed;
        stats.sorted_latencies_us.extend(latencies_us);
    }
    stats.sorted_latencies_us.sort_unstable();
    stats
}

/// Returns the latencies and the number of failures.
async fn run_join_proposer(store: Store, users: Vec<u64>, counted_period: Range<Instant>) -> (Vec<u32>, u64) {
    let mut latencies_us = Vec::new();
    let mut failed = 0;
    for round in 0.. {
        for &user in &users {
            let begun = Instant::now();
            if begun >= counted_period.end {
                return (latencies_us, failed);
            }
            let result = store.propose_and_wait(join_room_command(user, round)).await;
            if begun < counted_period.start || Instant::now() > counted_period.end {
                continue;
            }
            match result {
                Ok(applied) if matches!(applied.reply, Reply::Joined { .. }) => {
                    latencies_us.push(begun.elapsed().as_micros() as u32)
                }
                _ => failed += 1,
            }
        }
    }
    (latencies_us, failed)
}

/// A client that writes continuously, retries failed writes, and records its longest wait.
pub struct WriteStallProbe {
    stop: oneshot::Sender<()>,
    figures: oneshot::Receiver<String>,
}

impl WriteStallProbe {
    pub fn start(store: Store, session: u64) -> Self {
        let (stop, mut stopped) = oneshot::channel();
        let (figures_sender, figures) = oneshot::channel();
        tokio::spawn(async move {
            let mut written = 0_u64;
            let mut longest_gap = Duration::ZERO;
            let mut last_write = Instant::now();
            while stopped.try_recv().is_err() {
                // Rejoining a room is idempotent but still counts as a write.
                let command = Command::Join { by: nth_session_epoch(session), room: nth_room(session) };
                match store.propose_and_wait(command).await {
                    Ok(_) => {
                        longest_gap = longest_gap.max(last_write.elapsed());
                        last_write = Instant::now();
                        written += 1;
                    }
                    Err(_) => sleep(WRITE_RETRY_DELAY).await,
                }
            }
            _ = figures_sender.send(format!("written={written} gap={}", longest_gap.as_micros()));
        });
        Self { stop, figures }
    }

    pub async fn stop(self) -> String {
        _ = self.stop.send(());
        self.figures.await.unwrap_or_default()
    }
}

pub fn open_session_command(i: u64) -> Command {
    Command::Open { sid: nth_sid(i), ns: bench_namespace(), user: nth_user(i), guest: false, pid: nth_pid(i) }
}

pub fn join_room_command(user: u64, round: u64) -> Command {
    Command::Join { by: nth_session_epoch(user), room: nth_room(user + round * ROOM_STRIDE) }
}

fn bench_namespace() -> Namespace {
    Namespace::new("/").expect("a name")
}

fn nth_user(i: u64) -> User {
    User::new(format!("user-{i:07}")).expect("a name")
}

fn nth_room(i: u64) -> Room {
    Room::new(format!("room-{}", i % ROOM_COUNT)).expect("a name")
}

fn nth_session_epoch(i: u64) -> SessionEpoch {
    SessionEpoch { sid: nth_sid(i), generation: 1 }
}

fn nth_sid(i: u64) -> Sid {
    Sid::parse(&format!("{i:020}")).expect("20 digits")
}

fn nth_pid(i: u64) -> [u8; 32] {
    let mut pid = [0; 32];
    pid[..8].copy_from_slice(&i.to_le_bytes());
    pid
}
