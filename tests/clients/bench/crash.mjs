// Kills a node, and sends all of its clients to one other node at once. Measures how well that node serves meanwhile.
//
//   node bench/crash.mjs [--clients 10000] [--delay 50] [--leader]
//
// The clients reconnect after about `delay` ms. With `--leader`, the node that gets them is the leader. The run fails if that node
// misses a probe or a request of a peer, loses a client of its own, or leaves a handshake unfinished.
import { parseArgs } from "node:util";
import { Client } from "../harness/client.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { PATIENCE, sleep } from "../harness/wait.mjs";
import { print } from "./common.mjs";
import { IdleCrowd } from "./idle_crowd.mjs";

/** The shortest timeout of a probe in `scripts/deploy/`. */
const PROBE_TIMEOUT_MS = 2000;
const CHECK_INTERVAL_MS = 50;

const options = {
  clients: { type: "string", default: "10000" },
  delay: { type: "string", default: "50" },
  leader: { type: "boolean" },
};
const { values } = parseArgs({ options });
const count = Number(values.clients);

/** Repeats a check until `work` has ended. Returns the check's longest time, and how often it returned false or threw. */
async function watch(work, check) {
  let isOver = false;
  work.finally(() => (isOver = true)).catch(() => {});
  const result = { longestMs: 0, failures: 0 };
  while (!isOver) {
    const began = performance.now();
    if (!(await check().catch(() => false))) result.failures += 1;
    result.longestMs = Math.max(result.longestMs, performance.now() - began);
    await sleep(CHECK_INTERVAL_MS);
  }
  return result;
}

const cluster = await Cluster.start({ encrypted: true });
const leader = await cluster.leader();
const [victim, follower] = cluster.others(leader);
const [receiver, peer] = values.leader ? [leader, follower] : [follower, leader];
const crowd = new IdleCrowd({ count, nodes: [victim, receiver], homes: [victim], delay: Number(values.delay) });
let failures;
try {
  const resident = await Client.ready(receiver.url, { user: "resident" });
  await resident.ok("join", "lobby");
  await crowd.allConnected();
  const { term } = await cluster.admin(peer, "/v1/cluster");

  const began = performance.now();
  await victim.kill9();
  const healed = crowd.allConnected(count).then(() => performance.now() - began);
  const [probes, reports, acks] = await Promise.all([
    watch(healed, async () => (await http(receiver.client, "/readyz", { timeout: PATIENCE })).status === 200),
    watch(
      healed,
      async () => (await cluster.admin(peer, "/v1/cluster")).nodes.find(({ name }) => name === receiver.name).ready,
    ),
    watch(healed, async () => (await resident.request("message", { room: "lobby", text: "hello" })).ok),
  ]);
  const { failed_attempts, not_recovered } = await crowd.counts();
  print({ all_back_after_ms: await healed, longest_probe_ms: probes.longestMs, longest_ack_ms: acks.longestMs });
  failures = {
    failed_probes: probes.failures + Number(probes.longestMs > PROBE_TIMEOUT_MS),
    missed_requests_of_a_peer: reports.failures,
    elections: (await cluster.admin(peer, "/v1/cluster")).term - term,
    failed_messages: acks.failures,
    disconnects_of_its_own_client: resident.outages.length,
    unfinished_handshakes: failed_attempts,
    not_recovered,
  };
  print(failures);
} finally {
  crowd.close();
  await cluster.destroy();
}
process.exit(Object.values(failures).some(Boolean) ? 1 : 0);
