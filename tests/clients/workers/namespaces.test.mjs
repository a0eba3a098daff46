// Dynamic namespaces of workers: no client harms its neighbours, and a namespace ends with its last CONNECT or socket.
import test from "node:test";
import assert from "node:assert/strict";
import { upgrade } from "../harness/in_place.mjs";
import { Raw } from "../harness/raw.mjs";
import { eventually } from "../harness/wait.mjs";
import { range, withWorkers } from "./support/harness.mjs";
import { connectAll, holdsNamespaces } from "./support/namespaces.mjs";

const documents = (first, count) => range(count).map((index) => `/doc/${first + index}`);

test(
  "dynamic namespaces behave as on socket.io",
  withWorkers({ nodes: 1 }, async ({ app, cluster, scenario }) => {
    const [node] = cluster.nodes;
    const start = () => app.start("rooms", { isQuiet: true });
    const assertUndisturbed = (clients) => clients.forEach(({ history }) => assert.deepEqual(history, ["new"]));

    await scenario("simultaneous first clients all get in, and hear each other", async () => {
      await start();
      const clients = await Promise.all(
        range(12).map((index) => app.connect("/", { transports: [index % 4 ? "websocket" : "polling"] })),
      );
      for (const name of documents(0, 40)) {
        const sockets = (await Promise.all(clients.map((client) => connectAll(client, [name])))).flat();
        const heard = sockets.map((socket) => new Promise((resolve) => socket.once("said", resolve)));
        sockets[0].emit("say", name);
        await Promise.all(heard);
      }
      assertUndisturbed(clients);
    });

    await scenario("a refused client does not affect those that are still in the middleware", async () => {
      const worker = await start();
      const waiting = range(10).map(() => app.client("/doc/new", { auth: { waits: true } }));
      await eventually("all are in the middleware", () => worker.lines("waiting").length === waiting.length);
      assert.equal((await app.client("/doc/new", { auth: { isBanned: true } }).refused()).message, "banned");
      app.setFlag("admit");
      await Promise.all(waiting.map((client) => client.connected()));
      waiting[0].socket.emit("say", "hello");
      await Promise.all(waiting.map((client) => client.received("said")));
      assertUndisturbed(waiting);
      assert.equal(worker.lines("waiting").length, waiting.length, "nobody has had to try again");
    });

    await scenario("a client can enter while the last one leaves", async () => {
      await start();
      const clients = [await app.connect(), await app.connect()];
      const sockets = await Promise.all(clients.map((client) => app.connectBeside(client, "/doc/shared")));
      sockets[1].socket.disconnect();
      for (const round of range(100)) {
        const [leaving, entering] = [sockets[round % 2].socket, sockets[(round + 1) % 2].socket];
        leaving.disconnect();
        await new Promise((resolve, reject) =>
          entering.connect().once("connect", resolve).once("connect_error", reject),
        );
        await entering.timeout(60_000).emitWithAck("worker");
      }
      assertUndisturbed(clients);
    });

    await scenario(
      "a node holds 1,200 namespaces, also after an upgrade in place, and none after their clients",
      async () => {
        await start();
        const clients = [await app.connect(), await app.connect()];
        const sockets = await Promise.all(
          clients.map((client, index) => connectAll(client, documents(index * 600, 600))),
        );
        await holdsNamespaces(node, 1200);
        await upgrade(node);
        await Promise.all(sockets.flat().map((socket) => socket.timeout(60_000).emitWithAck("worker")));
        assertUndisturbed(clients);
        for (const socket of sockets[0]) socket.disconnect();
        await holdsNamespaces(node, 600);
        await clients[1].drop();
        await holdsNamespaces(node, 0);
      },
    );

    await scenario("a stranger leaves nothing behind, and one connection is limited", async () => {
      await start();
      const stranger = await Raw.open(node.client);
      for (const name of documents(0, 300)) stranger.send(`40${name},{"isBanned":true}`);
      stranger.send(`40/${"x".repeat(200)},`);
      await stranger.next((packet) => packet.includes("Invalid namespace"));
      await eventually(
        "all are refused",
        () => stranger.packets.filter((packet) => packet.includes("banned")).length === 300,
      );
      await holdsNamespaces(node, 0);
      for (const name of documents(0, 1100)) stranger.send(`40${name},`);
      await eventually("the connection is closed", () => stranger.closed);
      await holdsNamespaces(node, 0);
    });
  }),
);
