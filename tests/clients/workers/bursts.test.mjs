// With the default settings, a client that keeps reading gets all that a worker emits at once. One that stops is cut off.
import test from "node:test";
import assert from "node:assert/strict";
import { Proxy } from "../harness/proxy.mjs";
import { range, withWorkers } from "./support/harness.mjs";

const FIRST_STATE = { count: 160, bytes: 50_000 };
const MANY_PACKETS = { count: 50_000, bytes: 10 };
/// This needs a client that is fast in fact, and so a machine that is not busy.
const MANY_BYTES = { count: 1000, bytes: 100_000 };

const [PING, PONG] = ["2", "3"];

async function assertAllPages(client, { count }) {
  await client.until("all pages, or a disconnect", () => client.events.length === count || client.history.length > 1);
  assert.deepEqual([client.history, client.values("page")], [["new"], range(count)]);
  client.socket.close();
}

test(
  "a client that reads is not cut off by a burst",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    for (const recovery of [undefined, {}]) {
      await scenario(`8 MB from the connection handler, ${recovery ? "with" : "without"} recovery`, async () => {
        await app.start("bursts", { recovery });
        for (const transport of ["websocket", "websocket", "websocket", "polling"])
          await assertAllPages(app.client("/", { auth: FIRST_STATE, transports: [transport] }), FIRST_STATE);
      });
    }

    await scenario("more than its queue holds", async () => {
      await app.start("bursts");
      for (const size of [MANY_PACKETS, ...(process.env.MOIM_TEST_NIGHTLY ? [MANY_BYTES] : [])])
        await assertAllPages(app.client("/", { auth: size }), size);
    });

    await scenario("ten users who share a document of 500 kB", async () => {
      await app.start("bursts");
      const clients = await Promise.all(range(10).map(() => app.connect()));
      for (const client of [...clients, ...clients]) client.socket.emit("share", "x".repeat(500_000));
      for (const client of clients) {
        await client.until(
          "all documents, or a disconnect",
          () => client.events.length === 18 || !client.socket.connected,
        );
        assert.deepEqual(client.history, ["new"]);
      }
    });
  }),
);

test(
  "a burst keeps its order across packet sizes and namespaces",
  withWorkers({ nodes: 1 }, async ({ app }) => {
    await app.start("bursts");
    const client = await app.connect();
    const other = await app.connectBeside(client, "/other");
    const pages = [];
    for (const { socket } of [client, other]) socket.on("page", (page) => pages.push(page));

    const sizes = [0, 0, 600, 0, 10, 40_000, 0];
    const steps = range(2000).map((page) => [page % 11 < 8 ? "/" : "/other", sizes[page % sizes.length]]);
    client.socket.emit("interleave", steps);
    await client.until("all pages", () => pages.length >= steps.length);
    assert.deepEqual(pages, range(steps.length));
  }),
);

test(
  "a polling client that is still sending gets its last events and its DISCONNECT",
  withWorkers({ nodes: 1 }, async ({ app, cluster }) => {
    await app.start("bursts");
    const observer = await app.connect();
    const url = `${cluster.nodes[0].url}/socket.io/?EIO=4&transport=polling`;
    const { sid } = JSON.parse((await (await fetch(url)).text()).slice(1));
    const send = async (options) => (await fetch(`${url}&sid=${sid}`, options)).text();
    const post = (body) => send({ method: "POST", body });
    async function poll() {
      const packets = (await send()).split("\x1e");
      if (packets.includes(PING)) await post(PONG);
      const messages = packets.filter((packet) => packet !== PING);
      return messages.length > 0 ? messages : poll();
    }
    await post("40");
    assert.match((await poll())[0], /^40\{/);

    await post('42["kick",{"count":2,"bytes":1}]');
    await observer.received("kicked");
    assert.equal(await post('42["typing"]'), "ok");
    assert.deepEqual(await poll(), ['42["page",0,"x"]', '42["page",1,"x"]', "41"]);
  }),
);

test(
  "a client that stops reading is cut off, and its worker names the setting",
  withWorkers({ nodes: 1 }, async ({ app, cluster, cleanup, scenario }) => {
    const proxy = await Proxy.start({ target: cluster.nodes[0].client });
    cleanup(() => proxy.close());
    for (const [name, count] of [
      ["above limits.queue-bytes", 200],
      ["above the limit for bursts", 600],
    ]) {
      await scenario(name, async () => {
        const worker = await app.start("bursts");
        const [stalled, other] = [await app.connect("/", { server: proxy }), await app.connect()];
        proxy.link().holdAfter(10_000);
        stalled.socket.emit("pages", { count, bytes: 100_000 });
        await worker.logged("raise limits.queue-bytes");
        await other.request("ping");
        assert.deepEqual(other.history, ["new"]);
        proxy.link().heal();
      });
    }
  }),
);
