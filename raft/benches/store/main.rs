//! Benchmarks the store with three node processes on one machine and real disk syncs.
//!
//! ```text
//! cargo bench -p moim-raft --bench store [-- [--quick] [--json] [SCENARIO..]]
//! ```
//!
//! Results depend on the machine and its load, so each figure is printed with its limit and with a raw baseline
//! measured at about the same time. The exit code is 1 if a limit is missed.
//!
//! Each node is a child process that generates its own load on request, and responds with named figures. For example,
//! `join FIRST_SESSION SESSIONS PROPOSERS MS` returns `done`, `failed`, `rate` and latencies in microseconds.
//!
//! `main` lists the scenarios. All run by default, and `--quick` shortens them. Each starts a new cluster, whose nodes
//! must end up with the same state.

mod child_node;
mod command_cpu_cost;
mod delayed_link;
mod etcd_comparison;
mod load_generator;
mod process_cluster;
mod raw_io_baseline;
mod report;

use std::{path::Path, thread::sleep, time::Duration};

use etcd_comparison::EtcdCluster;
use process_cluster::BenchCluster;
use raw_io_baseline::BaselineTiming;
use report::{
    BenchPassLimit::{AtLeast, Below},
    BenchReportRow,
};

const PROPOSER_COUNT: usize = 256;
const SESSION_COUNT: u64 = 8192;
const NODE_COUNT: usize = 3;

/// `Cargo.toml` explains the choice of allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() {
    if let Some(data) = std::env::var_os(child_node::DATA_DIR_VAR) {
        return child_node::main(data.into());
    }
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has = |name: &str| arguments.iter().any(|a| a == name);
    let mut bench = StoreBench { quick: has("--quick"), json: has("--json"), limit_missed: false };
    type BenchScenarioFn = fn(&mut StoreBench);
    let scenarios: [(&str, BenchScenarioFn); 9] = [
        ("alone", StoreBench::measure_command_cost),
        ("one", StoreBench::measure_one_proposer),
        ("far", StoreBench::measure_delayed_links),
        ("encrypted", StoreBench::measure_encryption),
        ("join", StoreBench::measure_join_throughput),
        ("session", StoreBench::measure_session_commands),
        ("transfer", StoreBench::measure_leader_transfers),
        ("kill", StoreBench::measure_leader_kills),
        ("etcd", StoreBench::measure_etcd),
    ];
    let run_all = !scenarios.iter().any(|(name, _)| has(name));
    for (name, measure) in scenarios {
        if run_all || has(name) {
            measure(&mut bench);
        }
    }
    if bench.limit_missed {
        std::process::exit(1);
    }
}

struct StoreBench {
    quick: bool,
    json: bool,
    limit_missed: bool,
}

/// Median latencies of one round, in microseconds.
struct RoundLatencies {
    write: f64,
    sync: f64,
    contended_sync: f64,
    round_trip: f64,
}

/// A cluster whose leader has `SESSION_COUNT` open sessions.
struct JoinTarget {
    cluster: BenchCluster,
    leader: usize,
    first_session: u64,
}

struct JoinCost {
    median_latency_us: f64,
    cpu_seconds: f64,
}

impl JoinTarget {
    fn new(mut cluster: BenchCluster) -> Self {
        let leader = cluster.leader();
        let first_session = cluster.open_sessions(leader, SESSION_COUNT);
        Self { cluster, leader, first_session }
    }

    fn measure_join_cost(&mut self, proposers: usize, time: Duration) -> JoinCost {
        let before = self.cluster.cpu_time();
        let request = format!("join {} {SESSION_COUNT} {proposers} {}", self.first_session, time.as_millis());
        let stats = self.cluster.request_figures(self.leader, &request);
        let cpu_seconds = self.cluster.cpu_time().since(&before).total() / stats["done"];
        JoinCost { median_latency_us: stats["p50"], cpu_seconds }
    }
}

impl StoreBench {
    fn report(&mut self, row: BenchReportRow) {
        self.limit_missed |= row.misses_bound();
        println!("{}", if self.json { row.to_json() } else { row.to_text() });
    }

    fn scaled_round_count(&self, rounds: usize) -> usize {
        if self.quick { rounds.div_ceil(3) } else { rounds }
    }

    fn measurement_time(&self) -> Duration {
        Duration::from_secs(if self.quick { 2 } else { 6 })
    }

    fn measure_disk_baseline(&mut self) -> BaselineTiming {
        let raw =
            raw_io_baseline::measure_raw_fsync(Path::new(env!("CARGO_TARGET_TMPDIR")), self.measurement_time() / 6);
        let note = format!("p99 {:.0} us, {:.0} a second", raw.p99, raw.rate);
        self.report(BenchReportRow::new("raw: append 200 B + fdatasync, p50", raw.p50, "us").with_note(note));
        raw
    }

    fn measure_command_cost(&mut self) {
        let cost = command_cpu_cost::measure_join_cpu_cost(if self.quick { 1000 } else { 4000 });
        let note = format!("encoding {:.2} us, decoding {:.2} us", cost.encode, cost.decode);
        self.report(BenchReportRow::new("one join applied, all state in memory", cost.apply, "us").with_note(note));
    }

    fn measure_one_proposer(&mut self) {
        self.measure_write_latency("one proposer", Duration::ZERO);
    }

    /// Adds network latency between the nodes, to reveal writes that need more than one round trip.
    fn measure_delayed_links(&mut self) {
        self.measure_write_latency("one proposer, 1 ms apart", Duration::from_millis(1));
    }

    /// Measures the latency of one proposer on the leader, alternating with a raw sync and a raw round trip.
    fn measure_write_latency(&mut self, what: &str, delay: Duration) {
        let mut cluster = BenchCluster::start_with_link_delay(NODE_COUNT, delay);
        let leader = cluster.leader();
        let sessions = 512;
        let first_session = cluster.open_sessions(leader, sessions);
        let round_time = self.measurement_time() / 20;
        let proposers = 1;
        let request = format!("join {first_session} {sessions} {proposers} {}", round_time.as_millis());
        let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
        let mut rounds = Vec::new();
        for _ in 0..self.scaled_round_count(15) {
            let sync = raw_io_baseline::measure_raw_fsync(dir, round_time).p50;
            let round_trip = raw_io_baseline::measure_tcp_round_trip(round_time / 3, delay).p50;
            let write = cluster.request_figures(leader, &request)["p50"];
            let contended_sync = raw_io_baseline::measure_contended_fsync(dir, round_time / 3).p50;
            rounds.push(RoundLatencies { write, sync, contended_sync, round_trip });
        }

        let median_of = |figure: fn(&RoundLatencies) -> f64| median(rounds.iter().map(figure).collect());
        let note = format!(
            "median of {} turns; ours {:.0} us, fdatasync {:.0} us ({:.0} when three do it at once), round trip {:.0} us",
            rounds.len(),
            median_of(|round| round.write),
            median_of(|round| round.sync),
            median_of(|round| round.contended_sync),
            median_of(|round| round.round_trip)
        );
        let ratio = median_of(|round| round.write / (round.sync + round.round_trip));
        let row = BenchReportRow::new(format!("{what}: latency / (sync + trip)"), ratio, "x").with_bound(Below(1.5));
        self.report(row.with_note(note));
        cluster.compare_states_and_stop();
    }

    /// Measures the cost of encrypted links by alternating between a cluster with a secret and one without.
    fn measure_encryption(&mut self) {
        let mut plain = JoinTarget::new(BenchCluster::start(NODE_COUNT));
        let mut encrypted = JoinTarget::new(BenchCluster::start_encrypted(NODE_COUNT));
        for proposers in [1, PROPOSER_COUNT] {
            let round_time = self.measurement_time() / 12;
            let mut latency_ratios = Vec::new();
            let mut cpu_ratios = Vec::new();
            for _ in 0..self.scaled_round_count(15) {
                let plain_cost = plain.measure_join_cost(proposers, round_time);
                let encrypted_cost = encrypted.measure_join_cost(proposers, round_time);
                latency_ratios.push(encrypted_cost.median_latency_us / plain_cost.median_latency_us);
                cpu_ratios.push(encrypted_cost.cpu_seconds / plain_cost.cpu_seconds);
            }
            let row =
                BenchReportRow::new(format!("{proposers} proposers, encrypted: latency"), median(latency_ratios), "x");
            self.report(row.with_note("median of the ratios to a cluster without a secret"));
            self.report(BenchReportRow::new(format!("{proposers} proposers, encrypted: cpu"), median(cpu_ratios), "x"));
        }
        plain.cluster.compare_states_and_stop();
        encrypted.cluster.compare_states_and_stop();
    }

    fn measure_join_throughput(&mut self) {
        self.measure_joins_on_node("256 proposers on the leader", BenchCluster::leader, 60_000.0);
        self.measure_joins_on_node("256 proposers on a follower", BenchCluster::follower, 40_000.0);
    }

    fn measure_joins_on_node(&mut self, what: &str, pick_node: fn(&mut BenchCluster) -> usize, min_rate: f64) {
        let raw = self.measure_disk_baseline();
        let mut cluster = BenchCluster::start(NODE_COUNT);
        let node = pick_node(&mut cluster);
        let first_session = cluster.open_sessions(node, SESSION_COUNT);
        let before = cluster.cpu_time();
        let stats = cluster.request_figures(
            node,
            &format!("join {first_session} {SESSION_COUNT} {PROPOSER_COUNT} {}", self.measurement_time().as_millis()),
        );
        // The count of joins excludes the warm-up, which is the first tenth of the time.
        let joins_with_warm_up = stats["done"] * 10.0 / 9.0;
        let cpu = cluster.cpu_time().since(&before).format_per_call(joins_with_warm_up);
        let row = BenchReportRow::new(format!("{what}: joins"), stats["rate"], "/s").with_bound(AtLeast(min_rate));
        self.report(
            row.with_ratio(raw.rate, "raw fdatasyncs a second").with_note(format!("cpu of all nodes a join: {cpu}")),
        );
        let note = format!("p50 {:.1} ms, max {:.0} ms", stats["p50"] / 1e3, stats["max"] / 1e3);
        let row = BenchReportRow::new(format!("{what}: p99"), stats["p99"] / 1e3, "ms").with_bound(Below(50.0));
        self.report(row.with_ratio(raw.p99 / 1e3, "raw fdatasync, p99").with_note(note));
        let failed = BenchReportRow::new(format!("{what}: not taken"), stats["failed"], "joins");
        self.report(failed.with_bound(Below(1.0)));
        cluster.compare_states_and_stop();
    }

    fn measure_session_commands(&mut self) {
        let count = if self.quick { 20_000 } else { 100_000 };
        let mut cluster = BenchCluster::start(NODE_COUNT);
        let leader = cluster.leader();
        let follower = cluster.follower();
        let before = cluster.cpu_time();
        let mut seconds_for = |node: usize, verb: &str| {
            let response = cluster.request_figures(node, &format!("{verb} 0 {count}"));
            assert_eq!(response["failed"], 0.0, "{verb}");
            response["ms"] / 1e3
        };
        let opened = seconds_for(leader, "open");
        let lost = seconds_for(leader, "lose");
        let resumed = seconds_for(follower, "resume");
        let cpu = cluster.cpu_time().since(&before).format_per_call(count as f64);
        let note = format!("{opened:.2} + {lost:.2} + {resumed:.2} s; cpu of all nodes a session: {cpu}");
        let row = BenchReportRow::new(format!("{count} sessions opened, lost, resumed"), opened + lost + resumed, "s");
        let min_sessions_per_second = 10_000.0;
        self.report(row.with_bound(Below(count as f64 / min_sessions_per_second)).with_note(note));
        cluster.compare_states_and_stop();
    }

    /// Measures the longest wait of a client on a follower during a leadership transfer.
    fn measure_leader_transfers(&mut self) {
        let rounds = 9;
        let gaps = self.measure_write_gaps(rounds, |cluster, leader| {
            cluster.request_figures(leader, "transfer");
        });
        let row =
            BenchReportRow::new("leader transfer: write gap, p50", gaps[gaps.len() / 2], "ms").with_bound(Below(50.0));
        self.report(row.with_note(format!("{} transfers, longest {:.0} ms", gaps.len(), gaps[gaps.len() - 1])));
    }

    fn measure_leader_kills(&mut self) {
        let rounds = 5;
        let gaps = self.measure_write_gaps(rounds, BenchCluster::kill);
        let row = BenchReportRow::new("kill -9 of the leader: write gap, longest", gaps[gaps.len() - 1], "ms");
        let note = format!("{} kills, p50 {:.0} ms", gaps.len(), gaps[gaps.len() / 2]);
        self.report(row.with_bound(Below(1500.0)).with_note(note));
    }

    /// Disrupts the leader once per round. Returns each round's longest gap between writes in milliseconds, sorted.
    fn measure_write_gaps(&mut self, rounds: usize, disrupt: impl Fn(&mut BenchCluster, usize)) -> Vec<f64> {
        let mut cluster = BenchCluster::start(NODE_COUNT);
        let mut gaps = Vec::new();
        for _ in 0..self.scaled_round_count(rounds) {
            let leader = cluster.leader();
            let follower = cluster.follower();
            let session = cluster.open_sessions(follower, 1);
            // The follower writes continuously from the `write` request until the `written` request.
            cluster.request_figures(follower, &format!("write {session}"));
            sleep(Duration::from_millis(500));
            disrupt(&mut cluster, leader);
            sleep(Duration::from_millis(2500));
            gaps.push(cluster.request_figures(follower, "written")["gap"] / 1e3);
            if !cluster.is_running(leader) {
                cluster.restart(leader);
            }
        }
        cluster.compare_states_and_stop();
        gaps.sort_unstable_by(f64::total_cmp);
        gaps
    }

    fn measure_etcd(&mut self) {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory for the data");
        let Some(etcd) = EtcdCluster::start(NODE_COUNT, dir.path()) else {
            return eprintln!("etcd is not installed: its figures are left out");
        };
        for clients in [1, PROPOSER_COUNT] {
            let raw = self.measure_disk_baseline();
            let before = etcd.cpu_seconds();
            let stats = etcd.measure_puts(clients, self.measurement_time());
            let puts = stats.rate * self.measurement_time().as_secs_f64();
            let cpu = (etcd.cpu_seconds() - before) * 1e6 / puts;
            let note =
                format!("p50 {:.2} ms, p99 {:.1} ms; cpu of all nodes a put: {cpu:.0} us", stats.p50_ms, stats.p99_ms);
            let row =
                BenchReportRow::new(format!("etcd's leader, {clients} clients over JSON: puts"), stats.rate, "/s");
            self.report(row.with_ratio(raw.rate, "raw fdatasyncs a second").with_note(note));
        }
    }
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}
