// Admission control: a node admits clients only as fast as it can, and keeps serving everybody else. `bench/overload.mjs` has the
// large crowds.
import test from "node:test";
import assert from "node:assert/strict";
import { get } from "node:http";
import { connect } from "node:net";
import { metric } from "../bench/common.mjs";
import { Backend } from "../harness/backend.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { ProfileClient } from "../harness/profile_client.mjs";
import { PROFILES } from "../harness/profiles.mjs";
import { StockCrowd, clientsThrough } from "../harness/stock_crowd.mjs";
import { eventually, sleep } from "../harness/wait.mjs";

const HANDSHAKE = "/socket.io/?EIO=4&transport=polling";
const WARNING = /arriving faster than this node can admit them/g;
const SHED = "moim_handshakes_shed_total";
const OPENED = 'moim_connections_opened_total\\{transport="polling"\\}';

const times = (length, make) => Array.from({ length }, (_, nth) => make(nth));

/** Starts the only node with one thread, so that its limits are the same on every machine. */
async function startSmallNode(cluster) {
  const [node] = cluster.nodes;
  node.env.TOKIO_WORKER_THREADS = "1";
  node.start();
  await cluster.ready(node);
  return node;
}

/** Pipelines requests as fast as the node takes them, until the returned socket is destroyed. */
function keepBusy(node) {
  const requests = "GET /livez HTTP/1.1\r\nHost: moim\r\n\r\n".repeat(2000);
  const socket = connect(node.client, "127.0.0.1").resume();
  const send = (error) => error || socket.write(requests, send);
  send();
  return socket;
}

/** Runs `work` while the node is busy and gets only a fraction of a core, as under a container's CPU limit. */
async function whileThrottled(node, work) {
  const load = keepBusy(node);
  let isOver = false;
  const throttle = async () => {
    while (!isOver) {
      node.stop();
      await sleep(60);
      node.cont();
      await sleep(10);
    }
  };
  await Promise.all([throttle(), work().finally(() => (isOver = true))]).finally(() => load.destroy());
}

test(
  "an overloaded node",
  withCluster({ nodes: 1, start: false }, async ({ cluster, step, cleanup }) => {
    const node = await startSmallNode(cluster);
    const resident = await Client.ready(node.url, { user: "resident", transports: ["polling"] });
    await resident.ok("join", "lobby");
    const flood = () => Promise.all(times(200, () => http(node.client, HANDSHAKE)));
    assert.doesNotMatch(await moim(["status", ...adminOf(node)]), WARNING);

    await step("sheds handshakes before they have a session, and serves everything else", () =>
      whileThrottled(node, async () => {
        const responses = flood();
        await eventually("the node sheds", async () => {
          assert.equal((await http(node.client, "/readyz")).status, 200);
          await resident.ok("message", { room: "lobby", text: "hello" });
          return (await metric(node, SHED)) > 0;
        });
        const shed = (await responses).filter(({ status }) => status !== 200);
        for (const { status, text, headers } of shed) {
          assert.deepEqual([status, text, headers["retry-after"]], [503, "overloaded", "1"]);
        }
        assert.equal(await metric(node, SHED), shed.length);
        assert.equal(await metric(node, OPENED), 1 + (await responses).length - shed.length);
        assert.deepEqual(resident.outages, []);
      }),
    );

    await step("says so once, and counts no refusal that could stop a deploy", async () => {
      assert.equal((await node.logged(WARNING)).length, 1);
      assert.match(await moim(["status", ...adminOf(node)]), WARNING);
      await moim(["status", "--check-all", ...adminOf(node)]);
      assert.doesNotMatch((await http(node.admin, "/metrics")).text, /^moim_(clients_refused_total|problem)\S* [1-9]/m);
    });

    await step("opens no session for a client that has given up", async () => {
      const before = await metric(node, OPENED);
      await whileThrottled(node, async () => {
        const requests = times(200, () => get(node.url + HANDSHAKE, { agent: false }).on("error", () => {}));
        await eventually("the queue moves", async () => (await metric(node, OPENED)) > before + 4);
        for (const request of requests) request.destroy();
      });
      assert.equal((await http(node.client, HANDSHAKE)).status, 200, "a later handshake has passed the queue");
      assert.ok((await metric(node, OPENED)) < before + 100);
    });

    await step("gets every library's client back after shedding it", async () => {
      let clients;
      await whileThrottled(node, async () => {
        const responses = flood();
        clients = PROFILES.filter(({ transports }) => transports.first === "polling").map((profile) => {
          const auth = { ...profile.auth, user: unique("user") };
          return new ProfileClient({ ...profile, auth }, { port: () => node.client, token: () => undefined });
        });
        cleanup(() => Promise.all(clients.map((client) => client.disconnect())));
        await responses;
        await eventually("some are shed", () => clients.some(({ endings }) => endings.includes("status 503")));
      });
      await eventually("all are connected", () => clients.every(({ connected }) => connected));
    });
  }),
);

test(
  "neither idle handshakes nor a hanging hook lock users out",
  withCluster({ nodes: 1, auth: "hook", start: false }, async ({ cluster, cleanup }) => {
    const backend = await Backend.start();
    cleanup(() => backend.close());
    backend.answer = ({ auth }) => auth.user === "ada" && { status: 200, body: { user: "ada" } };
    Object.assign(cluster.settings, { "hook.url": backend.url, "hook.timeout": "30s" });
    const node = await startSmallNode(cluster);

    await Promise.all(times(20, () => http(node.client, HANDSHAKE)));
    const waiting = times(12, () => new Client(node.url, { user: unique("waiting"), transports: ["polling"] }));
    await eventually("all have reached the hook", () => backend.questions.length >= waiting.length);
    await Client.ready(node.url, { user: "ada", transports: ["polling", "websocket"] });
    assert.equal(await metric(node, 'moim_hook_seconds_count\\{outcome="failed"\\}'), 0, "the others still wait");
  }),
);

test(
  "a crash disconnects only the default clients that passed through the dead node",
  withCluster({ encrypted: true }, async ({ cluster, cleanup }) => {
    const rooms = 15;
    const haproxy = await Haproxy.start(cluster, { mode: "offered", bySid: false });
    cleanup(() => haproxy.close());
    const crowd = new StockCrowd({ url: haproxy.url, name: "user", count: 300, rooms });
    cleanup(() => crowd.close());
    await crowd.connect();
    await crowd.join();

    const victim = await cluster.follower();
    const affected = await clientsThrough(cluster, victim);
    await victim.kill9();
    await Promise.all(times(rooms, (nth) => crowd.send(nth)));
    await eventually("all are back, with every message", () => crowd.counts().away + crowd.counts().incomplete === 0);
    assert.deepEqual(crowd.counts(), { disconnected: affected, away: 0, notRecovered: 0, incomplete: 0 });
    assert.equal(await haproxy.failedChecks(cluster.others(victim)), 0);
  }),
);
