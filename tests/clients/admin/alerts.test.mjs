// The rules of scripts/deploy/moim-alerts.yml in `promtool test rules`: each alert fires for its fault, and not for a harmless case.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { findProgram, skipWithout } from "../harness/installed.mjs";

const RULES = fileURLToPath(new URL("../../../scripts/deploy/moim-alerts.yml", import.meta.url));

// Values of a series in promtool's notation, for 30 minutes of scrapes every 15 s.
const always = (value) => `${value}+0x120`;
const rising = (step) => `0+${step}x120`;
const risesOnce = (step) => `0+0x40 ${step}+0x80`;
const risesForAMinute = (step) => `0+0x20 0+${step}x4 ${4 * step}+0x100`;
const risesEvery = (minutes) => Array.from({ length: 121 }, (_, scrape) => Math.floor(scrape / 4 / minutes)).join(" ");
const briefly = (value, usual) => `${usual}+0x40 ${value} ${usual}+0x80`;
/// A histogram with 100 observations a scrape, of which `fast` take less than 10 ms, and the others up to 5 s.
const latencies = (name, fast) => ({
  [`${name} le=0.01`]: rising(fast),
  [`${name} le=5`]: rising(100),
  [`${name} le=+Inf`]: rising(100),
});
/// 100 fast acks a scrape. Once, 100 more take between `from` and `to` seconds.
const waveOfSlowAcks = (from, to) => ({
  "moim_message_ack_seconds_bucket le=0.01": rising(100),
  [`moim_message_ack_seconds_bucket le=${from}`]: rising(100),
  [`moim_message_ack_seconds_bucket le=${to}`]: "0+100x40 4200+100x79",
  "moim_message_ack_seconds_bucket le=+Inf": "0+100x40 4200+100x79",
});
const disk = (bytes, files) => ({
  moim_disk_size_bytes: always(100),
  moim_disk_free_bytes: always(bytes),
  moim_disk_files: always(100),
  moim_disk_free_files: always(files),
});
const diskTimeLeft = (values) => ({ moim_disk_time_left_seconds: values });
const backlog = (age, bytes) => ({
  moim_webhook_backlog_age_seconds: always(age),
  moim_webhook_backlog_bytes: always(bytes),
  moim_webhook_backlog_limit_bytes: always(100),
});
const workers = (ready, others) => ({ "moim_workers phase=ready": ready, ...others });
const voters = (instance, all, live) => ({
  [`moim_raft_voters instance=${instance}`]: always(all),
  [`moim_raft_live_voters instance=${instance}`]: live,
});
const BESIDE_TWO_WORKERS = { moim_ready: always(1), "moim_workers phase=ready instance=b": always(2) };
/// The cases of an alert that depends on one series.
const onSeries = (series, fires, quiet) => ({ fires: [{ [series]: fires }], quiet: [{ [series]: quiet }] });

/// The cases of an alert on failed requests. Each pair has the counts of successes and of failures.
function onRequests(series) {
  const input = ([ok, failed]) => ({ [`${series} outcome=ok`]: ok, [`${series} outcome=failed`]: failed });
  return {
    fires: [
      [always(0), rising(4)],
      [rising(20), rising(1)],
      [always(0), risesEvery(4)],
      [always(0), risesEvery(7)],
    ].map(input),
    quiet: [
      [rising(4), risesOnce(1)],
      [always(0), risesOnce(1)],
      [rising(1000), rising(1)],
      [rising(4), risesForAMinute(50)],
      [always(0), risesForAMinute(13)],
    ].map(input),
  };
}

/// The cases of each alert. A case maps series, written as "NAME LABEL=VALUE…", to their values.
const CASES = {
  MoimHasNoLeader: {
    fires: [{ moim_raft_leader: always(0) }, { up: always(0) }],
    quiet: [{ moim_raft_leader: briefly(0, 1) }],
  },
  MoimNodeDown: onSeries("up", always(0), briefly(0, 1)),
  MoimVoterMissing: {
    fires: [voters("a", 3, always(2)), { ...voters("a", 3, always(2)), ...voters("joining", 0, always(0)) }],
    quiet: [voters("a", 3, briefly(2, 3)), { ...voters("a", 3, always(3)), ...voters("cut-off", 3, always(0)) }],
  },
  MoimNodeNotReady: onSeries("moim_ready", always(0), briefly(0, 1)),
  MoimNodeHasProblem: onSeries("moim_problem kind=keys", always(1), briefly(1, 0)),
  MoimNodeStalled: onSeries("moim_stall_seconds cause=disk", always(3), briefly(3, 0)),
  MoimDiverged: onSeries("moim_diverged", briefly(1, 0), always(0)),
  MoimNodeBehind: onSeries("moim_raft_lag_entries", always(5000), briefly(5000, 0)),
  MoimDiskFillsUp: {
    fires: [disk(10, 50), disk(50, 10)],
    quiet: [disk(30, 30), { ...disk(50, 0), moim_disk_files: always(0) }],
  },
  MoimDiskFullSoon: {
    fires: [always(13 * 86400), always(0)].map(diskTimeLeft),
    quiet: [always(-1), always(14 * 86400), briefly(0, 90 * 86400)].map(diskTimeLeft),
  },
  MoimDiskFull: onSeries("moim_disk_full", always(1), briefly(1, 0)),
  MoimDiskSlow: {
    fires: [latencies("moim_sync_seconds_bucket", 90)],
    quiet: [latencies("moim_sync_seconds_bucket", 99.5)],
  },
  MoimMessagesSlow: {
    fires: [
      latencies("moim_commit_seconds_bucket", 90),
      latencies("moim_message_ack_seconds_bucket", 90),
      waveOfSlowAcks(5, 10),
    ],
    quiet: [
      latencies("moim_commit_seconds_bucket", 99.5),
      latencies("moim_message_ack_seconds_bucket", 99.5),
      waveOfSlowAcks(1, 2.5),
    ],
  },
  MoimQueueSlow: onSeries("moim_queue_age_seconds queue=player", always(8), briefly(8, 0)),
  MoimSessionsLost: onSeries("moim_replays_refused_total cause=trimmed", rising(10), risesOnce(1000)),
  MoimHistoryLimitFalls: onSeries(
    "moim_history_limit_fall_timestamp_seconds setting=history.ttl",
    always(86400),
    always(0),
  ),
  MoimBackendFails: onRequests("moim_hook_seconds_count"),
  MoimChecksFail: onRequests("moim_backend_seconds_count kind=check"),
  MoimWebhookBehind: { fires: [backlog(400, 1), backlog(1, 60)], quiet: [backlog(200, 40)] },
  MoimWebhookEventFails: onSeries("moim_webhook_event_failures", rising(1), briefly(1, 0)),
  MoimWebhookDropsEvents: onSeries("moim_webhook_dropped_total", risesOnce(1), always(7)),
  MoimNameResolutionFails: onSeries("moim_name_lookups_failing", always(1), briefly(1, 0)),
  MoimHasNoWorker: {
    fires: [workers(always(0), { moim_worker_waiting_clients: always(1) })],
    quiet: [
      workers(briefly(0, 1), { moim_worker_waiting_clients: briefly(9, 0) }),
      workers(always(0), { moim_worker_waiting_clients: always(0) }),
    ],
  },
  MoimWorkerMissing: {
    fires: [workers(always(1), BESIDE_TWO_WORKERS)],
    quiet: [workers(briefly(1, 2), BESIDE_TWO_WORKERS)],
  },
  MoimWorkerSlow: onSeries("moim_worker_event_age_seconds", always(15), briefly(15, 0)),
  MoimWorkerClientsReconnect: onSeries("moim_worker_reconnects_total cause=worker_lost", risesOnce(1), always(7)),
  MoimFull: onSeries("moim_limits_reached_total limit=files", risesOnce(1), always(7)),
  MoimNodeRestarts: onSeries("moim_starts_total", rising(1), risesOnce(1)),
  MoimCertificateExpires: onSeries(
    "moim_certificate_expiry_timestamp_seconds port=client",
    always(6 * 86400),
    always(8 * 86400),
  ),
};

const HOUR = 3600;
const lastBackup = (a, b = a) => ({
  moim_last_backup_timestamp_seconds: a,
  "moim_last_backup_timestamp_seconds instance=b": b,
});
/// Backups in the hours 0, 24 and 49. The second day has 25 hours, as at the end of daylight saving time.
const DAILY = `1+0x47 ${24 * HOUR}+0x49 ${49 * HOUR}+0x22`;

/// Cases that last 60 hours, with a scrape every 30 minutes. An alert that fires must do so throughout the last 5 hours.
const SLOW_CASES = {
  MoimBackupOverdue: {
    fires: [
      lastBackup(always(0)),
      lastBackup(`1+0x47 ${24 * HOUR}+0x72`),
      lastBackup("1+0x112 stale _ 1+0x5"), // All nodes restart.
      lastBackup(always(1000 * HOUR)),
    ],
    quiet: [
      lastBackup(DAILY),
      lastBackup(DAILY, always(0)),
      lastBackup(DAILY, "1+0x40 stale"),
      lastBackup(`_x100 0 ${50 * HOUR}+0x19`), // A new cluster gets its first backup.
    ],
  },
};

function inputSeries([series, values]) {
  const [name, ...pairs] = series.split(" ");
  const labels = { job: "moim", instance: "a", ...Object.fromEntries(pairs.map((pair) => pair.split("="))) };
  return { series: `${name}{${Object.entries(labels).map(([label, value]) => `${label}="${value}"`)}}`, values };
}

/// A test for promtool, which asks whether the alert has fired at any time.
function ruleTest(alert, input, fires) {
  const expr = `max(max_over_time(ALERTS{alertname="${alert}", alertstate="firing"}[30m]))`;
  return {
    interval: "15s",
    input_series: Object.entries(input).map(inputSeries),
    promql_expr_test: [{ expr, eval_time: "30m", exp_samples: fires ? [{ labels: "{}", value: 1 }] : [] }],
  };
}

function slowRuleTest(alert, input, fires) {
  const firing = `ALERTS{alertname="${alert}", alertstate="firing"}`;
  const expr = fires
    ? `min_over_time((max(${firing}) or vector(0))[5h:30m])`
    : `max(max_over_time(${firing}[60h])) or vector(0)`;
  return {
    interval: "30m",
    input_series: Object.entries(input).map(inputSeries),
    promql_expr_test: [{ expr, eval_time: "60h", exp_samples: [{ labels: "{}", value: Number(fires) }] }],
  };
}

test("each alert has its cases", () => {
  assert.deepEqual(Object.keys({ ...CASES, ...SLOW_CASES }), readFileSync(RULES, "utf8").match(/(?<=- alert: )\w+/g));
});

function runPromtool(t, cases, toTest) {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-alerts-"));
  t.after(() => rmSync(folder, { recursive: true }));
  const tests = Object.entries(cases).flatMap(([alert, { fires, quiet }]) => [
    ...fires.map((input) => toTest(alert, input, true)),
    ...quiet.map((input) => toTest(alert, input, false)),
  ]);
  const file = join(folder, "tests.yml");
  writeFileSync(file, JSON.stringify({ rule_files: [RULES], evaluation_interval: tests[0].interval, tests }));
  const { status, stdout, stderr } = spawnSync(findProgram("promtool"), ["test", "rules", file], {
    encoding: "utf8",
    timeout: 300_000,
  });
  assert.equal(status, 0, stdout + stderr);
}

test("each alert fires for its fault, and not for a harmless case", { skip: skipWithout("promtool") }, (t) => {
  runPromtool(t, CASES, ruleTest);
  runPromtool(t, SLOW_CASES, slowRuleTest);
});
