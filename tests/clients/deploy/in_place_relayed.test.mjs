// Upgrades in place with WebSockets that pass through two nodes: clients that began by polling, without sticky sessions.
import test from "node:test";
import assert from "node:assert/strict";
import { renameSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { LEFT, ask, logOf, stayed, upgrade } from "../harness/in_place.mjs";
import { Load } from "../harness/load.mjs";
import { releases, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

/// Options of a client whose WebSocket goes to `front`, wherever its session is.
const through = (front) => ({
  transports: ["polling", "websocket"],
  transportOptions: { websocket: { port: front.client } },
});

for (const encrypted of [true, false]) {
  test(
    `relayed WebSockets stay connected while either node is upgraded, with ${encrypted ? "encrypted" : "plain"} tunnels`,
    withCluster({ encrypted }, async ({ cluster, step }) => {
      const [owner, front, third] = cluster.nodes;
      const relayed = async () =>
        (await cluster.admin(third, "/v1/cluster")).nodes.find(({ name }) => name === front.name).relayed;
      const come = async () => {
        const client = await Client.ready(owner.url, { user: unique("user"), ...through(front) });
        await eventually("it has a WebSocket", () => client.manager.engine.transport.name === "websocket");
        return client;
      };

      await step("under load, with large messages in both directions", async () => {
        const load = await Load.start({ urls: [owner.url], clients: 12, rooms: 3, rate: 40, options: through(front) });
        const [big, room] = [await come(), unique("room")];
        await big.ok("join", room);
        await eventually("all are relayed", async () => (await relayed()) === 13);
        let [over, said] = [false, 0];
        const talking = (async () => {
          while (!over) await big.ok("message", { room, text: `${said++} ${"x".repeat(20_000)}` });
        })();
        talking.catch(() => {}); // it is awaited below
        for (const node of [owner, front, front, owner]) assert.deepEqual(await upgrade(node), [13, 0], node.name);
        over = true;
        await talking;
        assert.deepEqual(
          big.messages(room).map(({ text }) => parseInt(text)),
          Array.from({ length: said }, (_, n) => n),
        );
        assert.deepEqual(await load.finish({ demand: { acked: 20 } }), []);
        [big, ...load.members.map(({ client }) => client)].forEach(stayed);
        assert.equal(await relayed(), 13);
        load.close();
        big.close();
        await eventually("their ends are noticed", async () => (await relayed()) === 0);
      });

      await step("a node that is killed in its upgrade leaves no client waiting", async () => {
        const client = await come();
        const reached = logOf(owner);
        // The answer may be lost with the process.
        const asked = eventually("it is upgraded", async () => (await ask(owner).catch(() => ({}))).status !== 409, {
          every: 100,
        });
        await reached(LEFT);
        await owner.kill9();
        await asked;
        owner.start();
        assert.equal((await client.waitReady(2)).recovered, true);
        await cluster.ready(owner);
        client.close();
      });

      await step("the node in front can still send a kept client away when it stops", async () => {
        const client = await come();
        for (const node of [owner, front]) await upgrade(node);
        stayed(client);
        await front.term();
        await client.next("moim:drain");
        assert.equal((await client.waitReady(2)).recovered, true);
      });
    }),
  );
}

test(
  "clients that come through another node stay connected if the new process starts so late that its node counts as down",
  withCluster({ start: false }, async ({ cluster }) => {
    const [owner, front] = cluster.nodes;
    owner.bin = join(cluster.folder, "moim");
    symlinkSync(BIN, owner.bin);
    front.env.MOIM_LOG_FILTER = "info,moim::client::proxy=debug";
    for (const node of cluster.nodes) node.start();
    for (const node of cluster.nodes) await cluster.ready(node);
    const websocket = await Client.ready(owner.url, { user: "ada", ...through(front) });
    await eventually("it has a WebSocket", () => websocket.manager.engine.transport.name === "websocket");
    const polling = await Client.ready(owner.url, { user: "bob", transports: ["polling"] });
    polling.manager.engine.transport.opts.port = front.client;
    const clients = [websocket, polling];
    for (const client of clients) await client.ok("join", "all");

    const gate = join(cluster.folder, "gate");
    const late = `case "$*" in *--take-over=*) until [ -e ${gate} ]; do sleep 0.05; done ;; esac`;
    writeFileSync(`${owner.bin}.new`, `#!/bin/sh\n${late}\nexec ${BIN} "$@"\n`, { mode: 0o755 });
    renameSync(`${owner.bin}.new`, owner.bin);
    const seen = logOf(front);
    const upgraded = upgrade(owner);
    await seen(`${owner.name} is gone`);
    const said = Promise.all(clients.map((client) => client.ok("message", { room: "all", text: client.user })));
    const probed = logOf(front)("ignoring a liveness probe");
    await Promise.all([said, upgraded, probed.then(() => writeFileSync(gate, ""))]);
    for (const client of clients)
      for (const { user } of clients) await client.next("message", ({ text }) => text === user);
    clients.forEach(stayed);
  }),
);

/// The last release that passes relayed WebSockets through loopback connections.
const LAST_WITHOUT_PIPES = "b4b147f";

for (const release of [LAST_WITHOUT_PIPES, releases.at(-1)]) {
  test(
    `relayed WebSockets stay connected in an upgrade from ${release}, and recover from a downgrade`,
    { skip: skipWithoutRelease(release) },
    withCluster({ encrypted: true, start: false }, async ({ cluster }) => {
      const [owner, front] = cluster.nodes;
      const released = unpack(release, cluster.folder);
      const install = (node, program) => {
        symlinkSync(program, `${node.bin}.new`);
        renameSync(`${node.bin}.new`, node.bin);
      };
      for (const node of cluster.nodes) {
        node.bin = join(cluster.folder, `moim-of-${node.name}`);
        install(node, released);
        node.start();
      }
      for (const node of cluster.nodes) await cluster.ready(node);

      // After each upgrade, the clients of all earlier versions talk, and a further one connects in each direction.
      const clients = [];
      for (const node of [owner, owner, front, front, owner]) {
        for (const [session, websocket] of [
          [owner, front],
          [front, owner],
        ]) {
          const client = await Client.ready(session.url, { user: unique("user"), ...through(websocket) });
          await eventually("it has a WebSocket", () => client.manager.engine.transport.name === "websocket");
          clients.push(client);
        }
        install(node, BIN);
        assert.deepEqual(await upgrade(node), [clients.length, 0], node.name);
        await Promise.all(clients.map((client) => client.ok("join", unique("room"))));
        clients.forEach(stayed);
      }

      install(owner, released);
      await upgrade(owner);
      for (const client of clients) await eventually("it is served", () => client.ok("rooms"));
      assert.ok(clients.every(({ readies }) => readies.slice(1).every(({ recovered }) => recovered)));
    }),
  );
}
