// What the nodes must do and report while a fault is in force. Each function waits for events, and none asserts a speed.
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";
import { REFUSED } from "./host.mjs";
import { stallCauses } from "./signals.mjs";

const POLL_INTERVAL = 300;

/// Waits until the log, the metric, `/v1/cluster` and `moim status` have each named the cause of a node's stall.
export async function stallIsReported(cluster, node, cause) {
  const sentence = new RegExp(`(?=.*is stalled).*${cause === "link" ? "link to (node\\d|the leader)" : cause}`);
  const row = async () => (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name);
  const signals = {
    "the log": () =>
      node
        .log()
        .split("\n")
        .some((line) => line.includes("WARN") && sentence.test(line)),
    moim_stall_seconds: async () => (await stallCauses(node)).includes(cause),
    "/v1/cluster": async () => (await row()).stall?.cause === cause,
    "moim status": async () => sentence.test((await cluster.command([node], "status")).stdout),
  };
  const named = ([signal, probe]) =>
    eventually(`${signal} names the ${cause} of ${node.name}`, probe, { every: POLL_INTERVAL });
  await Promise.all(Object.entries(signals).map(named));
}

/// Checks that the hit node responds on both ports that it is alive and not ready, and serves its metrics.
export async function probesRespond({ hit: [node] }) {
  for (const [path, status] of [
    ["/livez", 200],
    ["/readyz", 503],
  ]) {
    assert.equal((await node.request(path)).status, status, `${path} on the admin port`);
    assert.equal((await http(node.client, path, { host: node.address })).status, status, `${path} on the client port`);
  }
  assert.equal((await node.request("/metrics")).status, 200, "/metrics");
}

/// Waits until a node has refused to run, with a reason that matches.
export async function refusesToRun(node, reason) {
  await eventually(`${node.hostname} ends with code ${REFUSED}`, () => node.hasRefused);
  assert.ok(reason.test(node.log()), `${reason} is in the log of ${node.hostname}`);
}

export const refused =
  (reason) =>
  ({ hit: [node] }) =>
    refusesToRun(node, reason);

export const someNodeRefuses = ({ hit }) =>
  eventually(`a node ends with code ${REFUSED}`, () => hit.some(({ hasRefused }) => hasRefused));

/// Waits until the hit nodes are not ready, and other nodes have the leadership and serve all clients.
export async function released({ cluster, chat, hit, others }) {
  const poll = { every: POLL_INTERVAL };
  for (const node of hit) await eventually(`${node.name} is not ready`, async () => !(await node.isReady()), poll);
  await eventually("another node leads", async () => others.includes(await cluster.leaderNow(others[0])), poll);
  await eventually("all clients are on other nodes", () => chat.clientsOn(hit).length === 0);
  await chat.everyoneIsServed();
}

export const stalled = (cause) => (context) =>
  Promise.all([stallIsReported(context.cluster, context.hit[0], cause), released(context)]);

export async function reportedDown({ cluster, hit: [{ name }], others }) {
  const line = new RegExp(`(?=.*${name}).*is considered down`);
  await eventually(`a log says that ${name} is down`, () => others.some((node) => line.test(node.log())), {
    every: POLL_INTERVAL,
  });
  const { code, stdout, stderr } = await cluster.command(others, "status", "--check-all");
  assert.equal(code, 1, `moim status --check-all: ${stdout}${stderr}`);
}

/// Checks that a rolling restart fails and restarts no node. Returns its result.
export async function rollingRestartStops({ cluster }) {
  const result = await cluster.tryRollingRestart();
  assert.match(result.stderr, /moim: (refused|stopped at)/, `rolling-restart: ${result.stdout}${result.stderr}`);
  assert.equal(result.code, result.stderr.includes("moim: refused") ? REFUSED : 1, result.stderr);
  assert.deepEqual(
    cluster.nodes.flatMap(({ exits }) => exits),
    [],
    "no node was restarted",
  );
  return result;
}

/// Checks that a rolling restart does not even begin. That is certain only once a node is not ready.
export async function rollingRestartRefuses({ cluster }) {
  const { code, stderr } = await rollingRestartStops({ cluster });
  assert.equal(code, REFUSED, stderr);
}

/// Each message needs a slow sync, so five in a row outlast the time after which a node that stalls alone releases its clients.
export async function allWarnAndStayReady({ cluster, chat }) {
  await Promise.all(cluster.nodes.map((node) => stallIsReported(cluster, node, "disk")));
  for (const count of [2, 3]) {
    await chat.everyoneIsServed(count);
    for (const node of cluster.nodes) assert.ok(await node.isReady(), `${node.name} stays ready`);
  }
}
