// Upgrades in place that change settings: how clients of each kind reconnect, and what the operator is told.
// `changed_settings.test.mjs` compares the effect of each setting with that of a restart.
import test from "node:test";
import assert from "node:assert/strict";
import { existsSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { withConfiguredNodes, withSearchBackend } from "./changed_settings/configured_node.mjs";
import { EXIT } from "./support/command.mjs";
import { address } from "./support/deployment.mjs";
import { JWT, SigningKey, deadUrl } from "./support/services.mjs";
import { Backend } from "../harness/backend.mjs";
import { Client, closeAll, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { AT_REST, stayed, upgrade } from "../harness/in_place.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { overEachTransport } from "../harness/load.mjs";
import { freePort } from "../harness/ports.mjs";
import { BUILT } from "../harness/program.mjs";
import { Proxy, firstBytes } from "../harness/proxy.mjs";
import { releases, sampleOf, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { ALLOW, gate } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";
import { Player } from "../library/parity/clients.mjs";
import { Application, range } from "../workers/support/harness.mjs";

const [ORIGIN, PARTNER] = ["https://chat.example", "https://partner.example"];
/// A window of which no test sees more than the beginning.
const ENDLESS_WINDOW = { "drain.window": "100d", "drain.deadline": "101d" };
/// Releases that have no upgrade in place.
const RESTART_ONLY = ["d40209d"];

const transportOf = (nth) => ({ transports: [nth % 2 ? "polling" : "websocket"] });
/// Connects clients, every second one by polling.
const connect = (node, count) =>
  Promise.all(range(count).map((nth) => Client.ready(node.url, { user: unique("user"), ...transportOf(nth) })));
const counts = ({ kept, closed, leaving, changed }) => ({ kept, closed, leaving, changed });
const upgradedOf = (node) => eventually(`${node.name} is upgraded`, async () => (await node.row()).upgraded);

/// Checks that the client was told to leave, and has returned once, with its session.
async function recoveredOnce(client) {
  const { recovered, sid } = await client.waitReady(2);
  const seen = {
    recovered,
    sid,
    outages: client.outages.length,
    wasTold: client.events("moim:drain").length > 0,
    finals: client.finals,
  };
  assert.deepEqual(
    seen,
    { recovered: true, sid: client.readies[0].sid, outages: 1, wasTold: true, finals: [] },
    client.user,
  );
}

/// Checks that each client is served, and was never disconnected.
async function allStayed(clients) {
  await Promise.all(clients.map((client) => client.ok("rooms")));
  clients.forEach(stayed);
}

/// Installs a program that runs a shell command at the end of its preflight.
function afterPreflight(node, command) {
  const script = `${node.bin}.sh`;
  const preflight = `${BIN} "$@"; code=$?; ${command}; exit $code`;
  writeFileSync(
    script,
    `#!/bin/bash\ncase "$*" in *--take-over-check*) ${preflight} ;; esac\nexec -a "$0" ${BIN} "$@"\n`,
    { mode: 0o755 },
  );
  node.install(script);
}

test(
  "clients leave one by one over drain.window, recover, and miss no message",
  withConfiguredNodes({ settings: { "drain.window": "4s" } }, async ({ nodes: [node] }) => {
    const loads = [...(await overEachTransport(node.url, 4)).values()];
    const clients = loads.flatMap(({ members }) => members.map(({ client }) => client));
    const began = performance.now();
    const { stdout } = await node.reload({ can: ["read"] }).exits(EXIT.done);
    assert.deepEqual(counts((await node.row()).upgraded), { kept: 0, closed: 12, leaving: 0, changed: ["can"] });
    assert.match(stdout, /\b0 connections kept, 12 closed/);
    for (const load of loads) assert.deepEqual(await load.finish({ demand: { acked: 5, reconnects: 4 } }), []);
    for (const client of clients) {
      await recoveredOnce(client);
      assert.deepEqual(client.last.can, ["read"]);
    }
    const lastLeft = Math.max(...clients.map(({ outages }) => outages[0].at));
    assert.ok(lastLeft - began > 3000, `the last client left after ${lastLeft - began} ms`);
    assert.ok(
      clients.some(({ outages: [{ at, gap }] }) => at + gap < lastLeft),
      "a client is back before the last one leaves",
    );
  }),
);

test(
  "a client whose request still runs at its turn gets the ack first",
  withSearchBackend(async ({ node, backend }) => {
    const responses = gate();
    backend.forward = () => responses.then(() => ALLOW);
    const [idle, busy] = [await connect(node, 6), await connect(node, 6)];
    const command = node.reload({ can: ["read"], "drain.window": "3s" });
    await upgradedOf(node);
    const search = (client) => [client.user, client.request("search", { by: client.user }).catch(() => "no ack")];
    const acks = new Map(busy.filter(({ outages }) => outages.length === 0).map(search));
    await Promise.all(idle.map(recoveredOnce));
    // A request that crosses the end of its connection is lost, as in a drain. It does not reach the backend.
    const running = [...acks.keys()].filter((user) =>
      backend.requests.some((request) => JSON.stringify(request).includes(`"${user}"`)),
    );
    assert.ok(running.length > 0, "no request has reached the backend");
    responses.open();
    for (const user of running) assert.deepEqual(await acks.get(user), { ok: true }, user);
    await command.exits(EXIT.done);
    await Promise.all(busy.map(recoveredOnce));
  }),
);

test(
  "longer pings end no client with a ping timeout, however long drain.window is",
  withConfiguredNodes({ settings: { "ping.interval": "200ms", "ping.timeout": "20s" } }, async ({ nodes: [node] }) => {
    const clients = await connect(node, 4);
    node.configure({ "ping.interval": "1h", ...ENDLESS_WINDOW });
    await upgrade(node);
    for (const client of clients) {
      await client.waitReady(2);
      assert.notEqual(client.outages[0].reason, "ping timeout");
      await recoveredOnce(client);
    }
  }),
);

test(
  "clients that wait for their turn",
  withConfiguredNodes({}, async ({ nodes: [node], step, cleanup }) => {
    const clients = await connect(node, 6);
    const command = node.reload({ can: ["read"], ...ENDLESS_WINDOW });
    cleanup(() => command.child.kill("SIGKILL"));
    // The first client's turn is at the beginning of the window.
    await recoveredOnce(
      await eventually("the first client leaves", () => clients.find(({ outages }) => outages.length > 0)),
    );
    const waiting = clients.filter(({ outages }) => outages.length === 0);
    const areLeaving = (count) =>
      eventually(`${count} clients are leaving`, async () => (await node.row()).upgraded.leaving === count);

    await step("are served, count as leaving, and keep the command from returning", async () => {
      await allStayed(waiting);
      await areLeaving(5);
      assert.deepEqual(counts((await node.row()).upgraded), {
        kept: 0,
        closed: 6,
        leaving: waiting.length,
        changed: ["can"],
      });
      assert.ok(command.child.running, command.transcript);
    });

    await step("cannot be passed on to a further process, which would keep them", async () => {
      assert.match((await node.reload({}).exits(EXIT.refused)).stderr, /clients are still reconnecting/);
      await allStayed(waiting);
    });

    await step("no longer count when they go by themselves", async () => {
      while (waiting.length > 0) {
        waiting.pop().close();
        await areLeaving(waiting.length);
      }
      await command.exits(EXIT.done);
    });
  }),
);

test(
  "only the clients that a changed list or limit no longer admits reconnect",
  withConfiguredNodes({ start: false }, async ({ cluster, nodes: [node], step, cleanup }) => {
    const [first, second, published] = ["first", "second", "published"].map(
      (name) => new SigningKey(cluster.folder, name),
    );
    const keyServer = await Backend.start();
    cleanup(() => keyServer.close());
    keyServer.answer = () => ({ status: 200, body: published.jwks });
    node.configure({ ...JWT, "jwt.keys": [first.file], "jwt.plain-http": true, namespaces: ["/", "/support"] });
    node.start();
    await node.ready();
    const exp = Math.floor(Date.now() / 1000) + 3600;
    const login = (key, user, options) =>
      Client.ready(node.url, { user, auth: { token: key.sign(user, { exp }) }, ...options });
    const others = await Promise.all(range(2).map((nth) => login(first, unique("user"), transportOf(nth))));

    await step("a new key file that is missing is refused, and nothing changes", async () => {
      const { stderr } = await node
        .reload({ "jwt.keys": [first.file, join(cluster.folder, "missing.json")] })
        .exits(EXIT.refused);
      assert.match(stderr, /missing\.json/);
      assert.equal((await node.row()).upgraded, null);
      await allStayed(others);
    });

    await step("a URL that gives no keys is refused, and nothing changes", async () => {
      const { stderr } = await node.reload({ "jwt.keys": [first.file, await deadUrl()] }).exits(EXIT.refused);
      assert.match(stderr, /jwt\.keys: http:/);
      assert.equal((await node.row()).upgraded, null);
      await allStayed(others);
    });

    await step(
      "a further namespace, key file and URL of keys disconnect nobody, nor does a lower limit that suffices",
      async () => {
        node.configure({
          namespaces: ["/", "/support", "/sales"],
          "jwt.keys": [first.file, second.file, keyServer.url],
          "limits.connections": 100,
        });
        assert.deepEqual(await upgrade(node), [2, 0]);
        await allStayed(others);
        (await login(second, "newcomer", { ns: "/sales" })).close();
      },
    );

    await step("a client of a removed namespace is disconnected at once, and keeps its other namespaces", async () => {
      const shared = await Promise.all(range(2).map((nth) => login(first, unique("user"), transportOf(nth))));
      const support = await Promise.all(
        shared.map(({ user, manager }) => login(first, user, { ns: "/support", manager })),
      );
      node.configure({ namespaces: ["/"], ...ENDLESS_WINDOW });
      assert.deepEqual(await upgrade(node), [2, 2]);
      for (const client of support) {
        await client.next("connect_error", (message) => message === "Invalid namespace");
        assert.deepEqual([client.socket.connected, client.outages.length], [false, 1]);
      }
      for (const client of shared) assert.equal((await client.waitReady(2)).recovered, true);
      await allStayed(others);
      for (const client of [...shared, ...support]) client.close();
    });

    await step("a client whose key came from a removed URL is refused", async () => {
      const client = await login(published, "partner");
      node.configure({ "jwt.keys": [first.file, second.file], "drain.window": "100ms" });
      await upgrade(node);
      await client.next("connect_error", (message) => message === "unauthorized");
      for (const other of others) await other.ok("rooms");
    });
  }),
);

test(
  "the commands refuse a change that cannot work, and say beforehand which one makes clients reconnect",
  withConfiguredNodes({ nodes: 3, settings: { namespaces: ["/", "/support"] } }, async ({ cluster, nodes, step }) => {
    const [node, other] = nodes;
    const roll = (...flags) => node.run(["rolling-restart", "--in-place", ...flags]).exits(EXIT.done);
    const clients = (await Promise.all(nodes.map((each) => connect(each, 2)))).flat();

    await step("a name that another node has is refused, and nothing changes", async () => {
      const { incarnation } = await node.row();
      node.configure({ name: other.name, can: ["read"] });
      for (const args of [
        ["upgrade"],
        ["rolling-restart", "--in-place"],
        ["rolling-restart", "--restart", "false {name}"],
      ]) {
        const { stderr } = await node.run(args).exits(EXIT.refused);
        assert.match(stderr, new RegExp(`${node.name}: .*\\b${other.name}\\b`));
      }
      assert.equal((await node.row()).incarnation, incarnation);
      await allStayed(clients);
    });

    await step(
      "an advertise-peer at which the others do not reach the node is rolled back, and its clients stay",
      async () => {
        const { stderr } = await node
          .reload({ name: node.name, "advertise-peer": address(await freePort()) })
          .exits(EXIT.refused);
        assert.match(stderr, /--advertise-peer/);
        const isReached = async () =>
          (await cluster.admin(other, "/v1/cluster")).nodes.some(
            ({ peer, ready }) => peer === address(node.peer) && ready,
          );
        await eventually(`${other.name} reaches ${node.name} at its former address`, isReached);
        await allStayed(clients);
      },
    );

    const changes = { can: ["read"], namespaces: ["/"], "presence.limit": 500 };
    for (const each of nodes) each.configure({ name: each.name, "advertise-peer": undefined, ...changes });
    await step("the plan marks each setting", async () => {
      const { stdout } = await roll("--dry-run");
      const lines = (setting) => stdout.split("\n").filter((line) => line.trim().startsWith(`${setting}: `));
      const notes = (setting) => lines(setting).map((line) => line.slice(line.lastIndexOf('"') + 1).trim());
      assert.deepEqual(
        notes("can"),
        nodes.map(() => "(clients reconnect)"),
        stdout,
      );
      assert.deepEqual(
        notes("namespaces"),
        nodes.map(() => "(clients that it no longer admits reconnect)"),
        stdout,
      );
      assert.deepEqual(
        notes("presence.limit"),
        nodes.map(() => ""),
        stdout,
      );
      await allStayed(clients);
    });

    await step("the plan says that all reconnect only where they do not fit into limits.connections", async () => {
      // Each node has a WebSocket, and a polling client that may need two connections.
      node.configure({ "limits.connections": 2 });
      other.configure({ "limits.connections": 3 });
      const { plan } = JSON.parse((await roll("--dry-run", "--json")).stdout);
      const effects = plan.nodes
        .flatMap(({ next }) => next.changes)
        .filter(({ setting }) => setting === "limits.connections");
      assert.deepEqual(effects.map(({ to, open_connections }) => [to, open_connections]).sort(), [
        ["2", "reconnect"],
        ["3", "recheck"],
      ]);
      for (const each of [node, other]) each.configure({ "limits.connections": undefined });
    });

    await step("a roll reports its plan and the true counts, when all clients have left", async () => {
      const report = JSON.parse((await roll("--json", "--watch", "0")).stdout);
      const declared = ({ next }) =>
        Object.fromEntries(next.changes.map((change) => [change.setting, change.open_connections]));
      assert.deepEqual(
        report.plan.nodes.map(declared),
        nodes.map(() => ({ can: "reconnect", namespaces: "recheck", "presence.limit": "stay" })),
      );
      assert.deepEqual(
        report.nodes.map(({ in_place }) => [in_place.kept, in_place.closed]),
        nodes.map(() => [0, 2]),
      );
      for (const each of nodes) assert.equal((await each.row()).upgraded.leaving, 0, each.name);
      await Promise.all(clients.map(recoveredOnce));
      assert.deepEqual([report.moved, report.recovered + report.away, report.lost], [6, 6, 0]);
    });

    await step("moim upgrade names the settings before it begins", async () => {
      const key = new SigningKey(cluster.folder, "login");
      node.configure({ ...JWT, can: ["react"], "session.ttl": "5m", "jwt.keys": [key.file] });
      // The clients have no tokens.
      const { stderr } = await node.run(["upgrade", "--allow-refusals"]).exits(EXIT.done);
      assert.match(stderr, new RegExp(`^${node.name}: clients reconnect, because auth and can and .* change`, "m"));
    });
  }),
);

test(
  "a former program that continues after a failed start keeps its clients",
  withConfiguredNodes({}, async ({ nodes: [node] }) => {
    const clients = await connect(node, 2);
    afterPreflight(node, `echo 'ping.interval = "soon"' >>${node.settingsFile}`);
    node.configure({ can: ["read"] });
    assert.deepEqual(await upgrade(node), [2, 0]);
    assert.match((await node.row()).upgraded.failed, /soon/);
    await allStayed(clients);
  }),
);

test(
  "WebSockets that pass through two nodes reconnect if the settings of either one change",
  withConfiguredNodes(
    { nodes: 3, settings: { origins: [ORIGIN, PARTNER] } },
    async ({ nodes: [owner, front], step }) => {
      const isProxied = (count) =>
        eventually(`${count} WebSockets are proxied`, async () => (await front.row()).relayed === count);
      const hasWebSocket = ({ manager }) =>
        eventually("a client has a WebSocket", () => manager.engine.transport.name === "websocket");
      const through = { transports: ["polling", "websocket"], transportOptions: { websocket: { port: front.client } } };
      async function come(origin) {
        const client = await Client.ready(owner.url, { user: unique("user"), extraHeaders: { origin }, ...through });
        await hasWebSocket(client);
        return client;
      }

      await step("the node of the session", async () => {
        const client = await come(ORIGIN);
        owner.configure({ can: ["read"] });
        assert.deepEqual(await upgrade(owner), [0, 1]);
        await recoveredOnce(client);
        assert.deepEqual(client.last.can, ["read"]);
        await hasWebSocket(client);
      });
      closeAll();
      await isProxied(0);

      await step("the proxying node", async () => {
        const [allowed, excluded, direct] = [await come(ORIGIN), await come(PARTNER), await connect(owner, 2)];
        let isRefused = false;
        excluded.manager.on("open", () => excluded.manager.engine.on("upgradeError", () => (isRefused = true)));
        front.configure({ origins: [ORIGIN] });
        assert.deepEqual(await upgrade(front), [0, 2]);
        await Promise.all([allowed, excluded].map(recoveredOnce));
        await hasWebSocket(allowed);
        await eventually("the WebSocket of the excluded origin is refused", () => isRefused);
        await isProxied(1);
        await allStayed(direct);
      });
    },
  ),
);

test(
  "clients of a worker reconnect and recover",
  withConfiguredNodes(
    { settings: { auth: undefined, "workers.namespaces": ["*"], origins: [ORIGIN, PARTNER] } },
    async ({ cluster, cleanup }) => {
      const [node] = cluster.nodes;
      const app = new Application(cluster);
      cleanup(() => app.close());
      const worker = await app.start("chat", { recovery: {} });
      const come = (origin) =>
        Promise.all(range(2).map((nth) => app.connect("/", { extraHeaders: { origin }, ...transportOf(nth) })));
      const [allowed, excluded] = [await come(ORIGIN), await come(PARTNER)];
      const all = [...allowed, ...excluded];
      for (const [nth, client] of all.entries()) await client.request("login", { user: `user${nth}` });
      // A client can recover once it has an offset.
      await allowed[0].request("say", "before");
      for (const client of all) await client.received("said");

      node.configure({ origins: [ORIGIN] });
      assert.deepEqual(await upgrade(node), [0, 4]);
      for (const client of allowed) await client.hasHistory("new", "lost", "recovered");
      await allowed[0].request("say", "after");
      for (const client of allowed) assert.deepEqual(await client.received("said", 2), ["user0:before", "user0:after"]);
      for (const client of excluded) {
        await client.refused();
        assert.deepEqual([client.history, client.values("said")], [["new", "lost"], ["user0:before"]]);
      }
      await eventually("the worker hears of each disconnect", () => worker.lines("left").length >= all.length);
      assert.deepEqual(
        worker
          .lines("left")
          .map((line) => line.split(":")[0])
          .sort(),
        ["user0", "user1", "user2", "user3"],
      );
    },
  ),
);

test(
  "clients of Rust handlers that keep connections reconnect and recover",
  withCluster({ program: `${BUILT}/port`, nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    node.env = { KEEP: "connections", MOIM_CONFIG: join(cluster.folder, "moim.toml") };
    const allow = (...origins) => writeFileSync(node.env.MOIM_CONFIG, `origins = ${JSON.stringify(origins)}\n`);
    allow(ORIGIN, PARTNER);
    node.start();
    await cluster.ready(node);
    const enter = (origin, nth) =>
      Player.enter(node.url, unique("user"), { extraHeaders: { origin }, ...transportOf(nth) });
    const come = (origin) => Promise.all(range(2).map((nth) => enter(origin, nth)));
    const [allowed, excluded] = [await come(ORIGIN), await come(PARTNER)];
    for (const player of [...allowed, ...excluded])
      await Promise.all([player.call("join", "oak"), player.call("team", "red")]);
    assert.deepEqual(await upgrade(node), [4, 0]);

    allow(ORIGIN);
    assert.deepEqual(await upgrade(node), [0, 4]);
    const [first, second] = allowed;
    await first.returnTo(node.url);
    await first.call("shout", "oak", "missed");
    await second.returnTo(node.url);
    await second.next("said", (text) => text === "missed");
    for (const player of allowed) assert.deepEqual(await player.call("me"), [player.user, "red", ["oak"], true]);
    for (const player of excluded) {
      await player.gone();
      player.socket.connect();
      await player.next("connect_error");
      assert.deepEqual(player.events("said"), []);
    }
  }),
);

for (const release of sampleOf(releases.filter((name) => !RESTART_ONLY.includes(name)))) {
  test(
    `an upgrade in place from ${release}`,
    { skip: skipWithoutRelease(release) },
    withConfiguredNodes({ start: false }, async ({ cluster, nodes: [node], step }) => {
      const program = unpack(release, cluster.folder);
      /// Starts the release with empty data, connects a client, and installs this version.
      async function startRelease() {
        closeAll();
        if (node.running) await node.kill9();
        for (const path of [node.data, `${node.data}.cluster`]) rmSync(path, { recursive: true, force: true });
        node.install(program);
        node.start();
        await cluster.ready(node);
        node.install(BIN);
        return Client.ready(node.url, { user: "ada" });
      }

      await step("disconnects nobody if the settings are unchanged", async () => {
        const client = await startRelease();
        assert.deepEqual(await upgrade(node), [1, 0]);
        await allStayed([client]);
      });

      await step("makes clients reconnect if a setting demands it", async () => {
        const client = await startRelease();
        node.configure({ "rights.rooms": ["lobby"] });
        assert.deepEqual(await upgrade(node), [0, 1]);
        await recoveredOnce(client);
        assert.equal((await client.request("join", "staff")).error?.code, "forbidden");
      });
    }),
  );
}

test(
  "an upgrade on a system without memfd_create is refused before a client is touched",
  { skip: skipWithout("strace") },
  withConfiguredNodes({ start: false }, async ({ cluster, nodes: [node] }) => {
    const script = join(cluster.folder, "script");
    const strace = "strace -D -f -qq -o /dev/null -e trace=memfd_create -e inject=memfd_create:error=ENOSYS";
    writeFileSync(script, `#!/bin/sh\nexec ${strace} ${BIN} "$@"\n`, { mode: 0o755 });
    node.install(script);
    node.start();
    await node.ready();
    const clients = await connect(node, 2);
    await node.reload({}).exits(EXIT.refused);
    await allStayed(clients);
    assert.ok(!node.log().includes(AT_REST), "the node has paused its clients");
  }),
);

// No ping comes during this test, so the client cannot find out by a ping timeout that nobody serves it.
test(
  "a client that is changing from polling to a WebSocket is served after the upgrade",
  withConfiguredNodes({ settings: { "ping.interval": "1h" } }, async ({ nodes: [node], cleanup }) => {
    const classify = async (socket) =>
      String(await firstBytes(socket, (bytes) => bytes.includes("HTTP/1.1"))).match(/transport=(\w+)/)?.[1];
    const network = await Proxy.start({ target: node.client, classify });
    cleanup(() => network.close());
    const client = await Client.ready(network.url, {
      user: "ada",
      transports: ["polling", "websocket"],
      upgrade: false,
    });
    const [{ engine }, polls] = [client.manager, network.link("polling")];

    // The client waits for the response to its last poll, which is late when the upgrade begins.
    const awaitsResponse = ({ sockets: [, toNode] }) => toNode.bytesWritten > 0 && toNode.bytesRead === 0;
    await eventually("a poll waits at the node", () => [...polls.pairs].some(awaitsResponse));
    polls.hold();
    await new Promise((resolve) => engine.once("upgrading", resolve)._probe("websocket"));
    const checked = `${node.data}.checked`;
    afterPreflight(node, `touch ${checked}`);
    const upgraded = upgrade(node);
    await eventually("the preflight is over", () => existsSync(checked), { every: 5 });
    polls.delay(1000);
    await upgraded;
    await eventually(
      "the client is kept or has reconnected",
      () => engine.transport.name === "websocket" || client.readies.length > 1,
    );
    polls.heal();
    await eventually("the client is served", () => client.ok("rooms"));
  }),
);
