//! `moim bench rolling-restart`: keeps clients chatting while the nodes restart one by one. Measures how long each
//! client was disconnected, and which messages it missed.
//!
//! The bench can restart the nodes as `moim rolling-restart` does: with the `--restart` command, in place, or both in
//! turn with fresh clients, for comparison. Otherwise the operator restarts them while the clients run for `--seconds`.
//!
//! Clients reconnect like a stock client with `reconnectionDelay: 50`, trying the URLs round-robin. A message counts as
//! lost if the server acknowledged it but a member never received it. Clients do not retry, so an emit stays
//! unacknowledged if its connection closes first.

mod reconnecting_client;

use std::{
    collections::HashMap,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use clap::Args;
use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::de::IgnoredAny;
use tokio::{
    sync::Mutex,
    task::JoinSet,
    time::{Instant, sleep},
};

use self::reconnecting_client::{ReconnectingClient, RestartBenchState};
use super::{
    BenchClient, BenchConnectTarget, CONCURRENT_CONNECTS_MAX, CommonBenchArgs, parse_positive, parse_run_seconds,
    print_progress,
    result_figures::{BenchFigures, LatencyHistogram},
};
use crate::cli::{AdminClient, AdminConnectionArgs, CliError, RestartMethods, catch_stop_signal, restart_all_nodes};

/// How long traffic runs before and after the restart, and how long the last messages may then take to arrive.
const TRAFFIC_TIME_AROUND_RESTART: Duration = Duration::from_secs(2);

#[derive(Args)]
pub struct RollingRestartBench {
    #[command(flatten)]
    pub common: CommonBenchArgs,
    #[command(flatten)]
    admin: AdminConnectionArgs,
    /// Shell command that restarts one node; {name} stands for its name [default: you restart the nodes yourself]
    #[arg(long, value_name = "CMD")]
    restart: Option<String>,
    /// Upgrade the nodes in place; with --restart, measure both methods in turn
    #[arg(long)]
    in_place: bool,
    /// Seconds to run if you restart the nodes yourself
    #[arg(long, default_value_t = 60, value_parser = parse_run_seconds)]
    seconds: u64,
    #[arg(long, default_value_t = 300, value_parser = parse_positive::<usize>)]
    sockets: usize,
    /// Total messages per second; 0 counts as 1
    #[arg(long, default_value_t = 100)]
    rate: u64,
}

enum Restarter {
    Bench(RestartMethods),
    Operator,
}

impl RollingRestartBench {
    pub async fn run(&self) -> Result<BenchFigures, CliError> {
        // After a stop signal, a restart in progress must put its node back into service before the bench exits. The
        // restart catches the signal itself and holds `restarting` until it is done, so we wait for that lock.
        let signal = catch_stop_signal()?;
        let restarting = Mutex::new(());
        tokio::select! {
            biased;
            figures = self.measure_rounds(&restarting) => figures,
            _ = signal.then(|()| restarting.lock()) => Err(CliError::failed("it was interrupted")),
        }
    }

    async fn measure_rounds(&self, restarting: &Mutex<()>) -> Result<BenchFigures, CliError> {
        let in_place = || Restarter::Bench(RestartMethods { in_place: true, command: None });
        let first = match &self.restart {
            Some(command) => Restarter::Bench(RestartMethods { in_place: false, command: Some(command.clone()) }),
            None if self.in_place => in_place(),
            None => Restarter::Operator,
        };
        let mut report = self.measure_restart_round(first, restarting).await?;

        let compares_methods = self.restart.is_some() && self.in_place;
        if compares_methods {
            report.append_with_prefix("in_place_", self.measure_restart_round(in_place(), restarting).await?);
        }
        Ok(report)
    }

    /// Fails unless the cluster at `--admin` knows the first client. `--url` has its own default, and may be elsewhere.
    async fn open_admin_client(&self) -> Result<AdminClient, CliError> {
        let admin = self.admin.clone().open_client_for_change().await?;
        let path = format!("/v1/users/{}", self.common.connect_target(0).user);
        match admin.get_json_if_found::<IgnoredAny>(&path).await? {
            Some(_) => Ok(admin),
            None => Err(CliError::Unsafe(format!(
                "the cluster at {admin} does not have the bench's clients; point --url and --admin at the same cluster"
            ))),
        }
    }

    async fn measure_restart_round(
        &self,
        restarter: Restarter,
        restarting: &Mutex<()>,
    ) -> Result<BenchFigures, CliError> {
        let run = Arc::new(RestartBenchState::new());
        let members = self.start_clients(&run).await?;
        sleep(TRAFFIC_TIME_AROUND_RESTART).await;

        let started = Instant::now();
        match restarter {
            Restarter::Bench(methods) => {
                let _restarting = restarting.lock().await;
                restart_all_nodes(self.open_admin_client().await?, methods, print_progress).await?;
            }
            Restarter::Operator => self.wait_for_manual_restart(&run.gaps).await?,
        }
        let took = started.elapsed();

        sleep(TRAFFIC_TIME_AROUND_RESTART).await;
        run.stop_sending.cancel();
        sleep(TRAFFIC_TIME_AROUND_RESTART).await;
        run.finished.cancel();
        Ok(self.collect_figures(&run, &members.join_all().await, took))
    }

    /// Connects all clients. Each starts running as soon as it has joined, so that it responds to pings, but none sends
    /// until all have joined, because every message must reach every member.
    async fn start_clients(&self, run: &Arc<RestartBenchState>) -> Result<JoinSet<ReconnectingClient>, CliError> {
        let join = async |number| {
            let member = self.new_member(run.clone(), number);
            let (mut connection, _) = BenchClient::connect(self.common.connect_target(number), None).await?;
            connection.emit_and_await_ok("join", &member.room_name_json()).await?;
            Ok::<_, CliError>((member, connection))
        };
        let mut joined = stream::iter(0..self.sockets).map(join).buffer_unordered(CONCURRENT_CONNECTS_MAX);
        let mut members = JoinSet::new();
        while let Some((member, connection)) = joined.try_next().await? {
            members.spawn(member.run(connection));
        }
        run.sending_began.set(Instant::now()).map_err(CliError::failed)?;
        Ok(members)
    }

    fn new_member(&self, run: Arc<RestartBenchState>, number: usize) -> ReconnectingClient {
        let targets = (0..self.common.url.len()).map(|shift| {
            let url = self.common.url[(number + shift) % self.common.url.len()].clone();
            BenchConnectTarget { url, ..self.common.connect_target(number) }
        });
        // Clients send in turn, so the rate is steady and any node's stall delays some message by its full duration.
        let time_of = |messages: usize| Duration::from_secs_f64(messages as f64 / self.rate.max(1) as f64);
        ReconnectingClient {
            run,
            number,
            targets: targets.collect(),
            next_send_at: time_of(number),
            send_interval: time_of(self.sockets).max(Duration::from_nanos(1)),
            last_offset: None,
            disconnected_at: None,
            received: Vec::new(),
        }
    }

    async fn wait_for_manual_restart(&self, gaps: &LatencyHistogram) -> Result<(), CliError> {
        for second in 1..=self.seconds {
            sleep(Duration::from_secs(1)).await;
            if second % 5 == 0 {
                print_progress(&format!("{} came back in {second} s", gaps.count()));
            }
        }
        Ok(())
    }

    fn collect_figures(&self, run: &RestartBenchState, members: &[ReconnectingClient], took: Duration) -> BenchFigures {
        let acked_by_room = run.acked.lock();
        let mut deliveries_due = 0_u64;
        let mut lost = 0_u64;
        let mut doubled = 0_u64;
        for member in members {
            let mut copies: HashMap<u32, u64> = HashMap::new();
            for message in &member.received {
                *copies.entry(*message).or_default() += 1;
            }
            for message in acked_by_room.get(&member.room_number()).into_iter().flatten() {
                deliveries_due += 1;
                if !copies.contains_key(message) {
                    lost += 1;
                }
            }
            doubled += copies.values().map(|count| count - 1).sum::<u64>();
        }

        let emitted = f64::from(run.emitted.load(Ordering::Relaxed));
        let acked = acked_by_room.values().map(Vec::len).sum::<usize>() as f64;
        let reconnects = run.gaps.count() as f64;
        let new_sessions = run.new_sessions.load(Ordering::Relaxed) as f64;

        // For a client that is still disconnected, the gap and the message delay both last until now.
        let mut still_away = 0.0;
        for gap in members.iter().filter_map(|member| Some(member.disconnected_at?.elapsed())) {
            still_away += 1.0;
            run.gaps.record(gap);
            run.message_delay_max_ms.fetch_max(gap.as_millis() as u64, Ordering::Relaxed);
        }
        let disconnects = reconnects + still_away;
        let recovered_fraction = if disconnects > 0.0 { (reconnects - new_sessions) / disconnects } else { 1.0 };

        let mut report = BenchFigures::new("rolling-restart");
        report.add("sockets", self.sockets as f64);
        report.add("restart_seconds", took.as_secs_f64());
        report.add("disconnects", disconnects);
        report.add("silence_max_ms", run.message_delay_max_ms.load(Ordering::Relaxed) as f64);
        report.add("gaps", reconnects);
        report.add_percentiles("gap_", &run.gaps);
        report.add("recovered", recovered_fraction);
        report.add("refused_connects", run.refused_connects.load(Ordering::Relaxed) as f64);
        report.add("still_away", still_away);
        report.add("emitted", emitted);
        report.add("acked", acked);
        report.add("unacked", emitted - acked);
        report.add_percentiles("ack_", &run.ack_latencies);
        report.add("deliveries_due", deliveries_due as f64);
        report.add("lost", lost as f64);
        report.add("doubled", doubled as f64);
        report
    }
}

#[cfg(test)]
mod tests {
    use super::{reconnecting_client::BENCH_MEMBERS_PER_ROOM, *};

    #[derive(clap::Parser)]
    struct BenchArgsTestParser {
        #[command(flatten)]
        bench: RollingRestartBench,
    }

    #[test]
    fn lost_duplicate_and_unacknowledged_messages_are_counted() {
        let bench = <BenchArgsTestParser as clap::Parser>::parse_from(["bench"]).bench;
        let run = Arc::new(RestartBenchState::new());
        // Messages 1 and 2 went to room 0, and message 3 to room 1. Message 4 has no ack, so it is not due.
        run.emitted.store(4, Ordering::Relaxed);
        run.acked.lock().extend([(0, vec![1, 2]), (1, vec![3])]);
        // Of five disconnects, three end in a recovery, one ends in a new session, and one has not ended.
        run.new_sessions.store(1, Ordering::Relaxed);
        (0..4).for_each(|_| run.gaps.record(Duration::from_secs(2)));
        let a_minute_ago = Instant::now() - Duration::from_secs(60);

        let member = |number, received| ReconnectingClient { received, ..bench.new_member(run.clone(), number) };
        let got_a_duplicate = member(0, vec![1, 2, 2]);
        let away_and_missed_one = ReconnectingClient { disconnected_at: Some(a_minute_ago), ..member(1, vec![1]) };
        let in_other_room = member(BENCH_MEMBERS_PER_ROOM, vec![3, 4]);
        let members = [got_a_duplicate, away_and_missed_one, in_other_room];

        let report: serde_json::Value =
            serde_json::from_str(&bench.collect_figures(&run, &members, Duration::ZERO).to_json()).unwrap();

        let expected = [
            ("acked", 3.0),
            ("deliveries_due", 2.0 + 2.0 + 1.0),
            ("lost", 1.0),
            ("doubled", 1.0),
            ("gaps", 4.0),
            ("recovered", 3.0 / 5.0),
            ("still_away", 1.0),
            ("disconnects", 5.0),
        ];
        for (name, value) in expected {
            assert_eq!(report[name].as_f64().unwrap(), value, "{name}");
        }
        assert_eq!(report["unacked"], 1.0);
        for name in ["gap_max_ms", "silence_max_ms"] {
            assert!(report[name].as_f64().unwrap() >= 60_000.0, "{name} leaves out the client that is away");
        }
    }
}
