// The loss of a node costs only its own clients: no call of a worker fails because of it.
import test from "node:test";
import assert from "node:assert/strict";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";

/// Two workers whose oldest link, which relays their events, leads to the first node. The clients are on the other nodes.
async function startPair(app) {
  const [relay, ...others] = app.cluster.nodes;
  const config = { env: { MOIM_NODES: `127.0.0.1:${relay.admin}` } };
  await app.start("cluster_calls", config);
  const clients = await Promise.all(others.map((server) => app.connect("/", { server })));
  return { relay, clients, peer: await app.start("cluster_calls", config) };
}

test(
  "calls leave out a frozen node, and other workers get each event once",
  withWorkers({ nodes: 3 }, async ({ app }) => {
    const { relay, clients, peer } = await startPair(app);
    const expected = { sockets: 2, ids: 2, workers: [peer.name], acks: [] };
    await relay.freeze();
    assert.deepEqual(await clients[0].request("calls"), expected);
    relay.cont();
    await app.inPhase(peer, "ready");
    assert.deepEqual(await clients[0].request("calls"), expected);
    assert.deepEqual(peer.lines("note"), ["first", "second", "first", "second"]);
    for (const { history } of clients) assert.deepEqual(history, ["new"]);
  }),
);

test(
  "events between workers keep their order past a frozen node",
  withWorkers({ nodes: 3 }, async ({ app }) => {
    const { relay, clients, peer } = await startPair(app);
    await relay.freeze();
    clients[0].socket.emit("count");
    await eventually("the held events and later ones arrive", () => peer.lines("note").length >= 120);
    assert.deepEqual(
      peer.lines("note").slice(0, 120),
      Array.from({ length: 120 }, (_, n) => `${n + 1}`),
    );
    relay.cont();
  }),
);

test(
  "an ack between workers outlives the node that relayed its event",
  withWorkers({ nodes: 3 }, async ({ app }) => {
    const { relay, clients, peer } = await startPair(app);
    const names = clients[0].request("slow name");
    await peer.logged("asked");
    await relay.kill9();
    peer.child.kill("SIGUSR2");
    assert.deepEqual([await names, peer.lines("asked")], [[peer.name], ["once"]]);
    assert.equal(await clients[0].request("unanswered"), "timeout reached: missing 1 responses");
  }),
);

test(
  "calls succeed without any node",
  withWorkers({ nodes: 1 }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    const worker = await app.start("cluster_calls", { callsAtDisconnect: true });
    const client = await app.connect();
    await node.kill9();
    await worker.logged('result {"sockets":0,"ids":0,"workers":[],"acks":[]}');
    await worker.logged("no node is reachable");
    node.start();
    await client.hasHistory("new", "lost", "new");
  }),
);

test(
  "a callback that nobody awaits does not hold up a node's stop",
  withWorkers({ nodes: 1, settings: { "drain.deadline": "1h" } }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    await app.start("cluster_calls");
    const client = await app.connect("/", { reconnection: false });
    client.socket.emit("notify");
    await client.received("notice");
    assert.deepEqual(await within(PATIENCE, "the node has exited", node.term()), { code: 0, signal: null });
  }),
);

test(
  "io.local selects sockets by id",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    for (const config of [{ plain: true }, {}, { plain: true, recovery: {} }, { recovery: {} }]) {
      await scenario(JSON.stringify(config), async () => {
        const program = await app.start("cluster_calls", config);
        const connect = () => app.connect("/", { server: config.plain ? program : cluster.nodes[0] });
        const [member, homeless, follower] = await Promise.all([connect(), connect(), connect()]);
        for (const client of [member, homeless]) await client.request("room", "join", "team");
        await homeless.request("room", "leave", homeless.id);
        await follower.request("room", "join", member.id);
        await member.request("emit", "team");
        assert.deepEqual(await follower.received("heard"), ["all"]);
        for (const client of [member, homeless]) assert.deepEqual(await client.received("heard", 2), ["local", "all"]);
        if (!config.recovery) return;
        await follower.drop();
        await member.request("emit", "team");
        await follower.reconnect();
        assert.deepEqual(await follower.received("heard", 2), ["all", "all"]);
      });
    }
  }),
);
