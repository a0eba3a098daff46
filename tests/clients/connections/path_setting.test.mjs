// The setting `path`: clients of the chat and of workers connect at another path than /socket.io/.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { freePort } from "../harness/ports.mjs";
import { releases, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";
import { OFFLINE_ENV, copyWorkerExample } from "../harness/worker_example.mjs";
import { withWorkers } from "../workers/support/harness.mjs";

const PATH = "/api/v1/ws";
const HANDSHAKE = "?EIO=4&transport=polling";
const ORIGIN = "https://app.example";
const TRANSPORTS = [["websocket"], ["polling"], ["polling", "websocket"]];

const hasUpgraded = ({ socket }) =>
  eventually("the upgrade to a WebSocket", () => socket.io.engine.transport.name === "websocket");

/// Each client sends a message to the room, and gets those of all.
async function chat(clients, room) {
  for (const client of clients) await client.ok("join", room);
  for (const client of clients) await client.ok("message", { room, text: client.user });
  for (const client of clients)
    await eventually(`all messages at ${client.user}`, () => client.messages(room).length === clients.length);
}

/// Opens a polling session at one node, and connects it to the chat through another. Both are `[node, path]`.
async function connectThrough([owner, ownerPath], [proxy, proxyPath]) {
  const { sid } = JSON.parse((await http(owner.client, `${ownerPath}/${HANDSHAKE}`)).text.slice(1));
  const url = `${proxy.url}${proxyPath}/${HANDSHAKE}&sid=${sid}`;
  assert.equal(await (await fetch(url, { method: "POST", body: '40{"user":"ada"}' })).text(), "ok");
  await eventually("the reply to CONNECT", async () => (await (await fetch(url)).text()).includes('40{"sid"'));
}

test(
  "the chat is served at the path",
  withCluster({ settings: { path: `${PATH}/`, origins: ORIGIN } }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;

    await step("a page of another origin is refused", async () => {
      const from = (origin, method) =>
        http(node.client, `${PATH}/${HANDSHAKE}`, {
          method,
          headers: { origin, "access-control-request-method": "POST" },
        });
      assert.equal((await from("https://other.example")).status, 403);
      for (const method of ["GET", "OPTIONS"])
        assert.equal((await from(ORIGIN, method)).headers["access-control-allow-origin"], ORIGIN);
    });

    await step("the client library is below it, and nothing else", async () => {
      assert.match((await http(node.client, `${PATH}/socket.io.min.js`)).text, /Socket\.IO v4/);
      for (const name of ["moim.d.ts", "moim-store.mjs"])
        assert.equal((await http(node.client, `${PATH}/${name}`)).status, 200);
      for (const path of [PATH, `${PATH}x/${HANDSHAKE}`, `/api/${HANDSHAKE}`])
        assert.equal((await http(node.client, path)).status, 404, path);
    });

    await step("moim bench connects at it", async () => {
      const bench = (path, code) =>
        moim(["bench", "connect", "--sockets", "1", "--url", node.url, "--path", path], { code });
      const [, refused] = await Promise.all([bench(PATH, 0), bench("/other", 1)]);
      assert.match(refused, /404/);
    });

    await step("clients chat through a balancer that is not sticky, and stay in an upgrade in place", async () => {
      const balancer = await Haproxy.start(cluster, { check: "inter 200ms fall 300 rise 1" });
      cleanup(() => balancer.close());
      const kinds = [
        ...TRANSPORTS.map((transports) => ({ transports })),
        { addTrailingSlash: false },
        { path: "/socket.io" },
      ];
      const clients = await Promise.all(
        kinds.map((kind, index) => Client.ready(balancer.url, { user: `user${index}`, path: PATH, ...kind })),
      );
      await hasUpgraded(clients[2]);
      await chat(clients, "before");
      for (const each of cluster.nodes) await upgrade(each);
      await chat(clients, "after");
      assert.deepEqual(
        clients.flatMap(({ outages }) => outages),
        [],
      );
    });
  }),
);

test(
  "the path / leaves the chat page in its place",
  withCluster(
    { nodes: 1, settings: { path: "/" } },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      await chat(
        await Promise.all(
          TRANSPORTS.map((transports, index) =>
            Client.ready(node.url, { user: `user${index}`, path: "/", transports }),
          ),
        ),
        "lobby",
      );
      assert.match((await http(node.client, "/")).headers["content-type"], /text\/html/);
      assert.equal((await http(node.client, "/socket.io.js")).status, 200);
    },
  ),
);

test(
  "nodes with different paths proxy for each other",
  { skip: skipWithoutRelease(releases[0]) },
  withCluster({ start: false }, async ({ cluster }) => {
    const [changed, unchanged, released] = cluster.nodes;
    changed.env.MOIM_PATH = PATH;
    released.bin = unpack(releases[0], cluster.folder);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    for (const other of [unchanged, released]) {
      await connectThrough([changed, PATH], [other, "/socket.io"]);
      await connectThrough([other, "/socket.io"], [changed, PATH]);
    }
  }),
);

test(
  "a program sees the URL that its client has sent",
  withWorkers({ nodes: 1, settings: { path: PATH } }, async ({ cluster, app }) => {
    await app.start("path", { path: PATH });
    const clients = await Promise.all(
      TRANSPORTS.map((transports) => app.connect("/", { path: PATH, transports, query: { team: "a b" } })),
    );
    await hasUpgraded(clients[2]);
    const urls = await Promise.all(clients.map((client) => client.request("urls")));
    for (const [index, [handshake, request]] of urls.entries()) {
      assert.ok(handshake.startsWith(`${PATH}/?team=a%20b&EIO=4&transport=${TRANSPORTS[index][0]}`), handshake);
      assert.equal(request, handshake);
    }

    assert.deepEqual(await upgrade(cluster.nodes[0]), [clients.length, 0]);
    for (const [index, { socket }] of clients.entries()) {
      const second = socket.io.socket("/second");
      const seen = await second
        .timeout(60_000)
        .emitWithAck("urls")
        .finally(() => second.close());
      assert.deepEqual(seen, urls[index]);
    }
  }),
);

test("moim dev sends the path to the nodes, and the pages to the program", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-"));
  const script = join(copyWorkerExample(folder), "server.js");
  writeFileSync(
    script,
    readFileSync(script, "utf8").replace("new Server(server)", 'new Server(server, { path: "/chat/" })'),
  );
  const [port, logFile] = [await freePort([0, 1, 101, 201]), join(folder, "log")];
  const args = ["dev", "--port", String(port), "--nodes", "1", "--worker", script, "--path", "/chat"];
  const dev = spawnGuarded(BIN, args, { logFile, env: { ...OFFLINE_ENV, TMPDIR: folder } });
  const clients = [];
  t.after(async () => {
    for (const client of clients) client.close();
    dev.kill("SIGTERM");
    await dev.exit;
    rmSync(folder, { recursive: true, force: true, maxRetries: 10 });
  });
  await eventually("the program is ready", () => /worker1 is ready/.test(readFileSync(logFile, "utf8")));

  assert.match((await http(port, "/chat")).text, /A Socket\.IO chat behind moim/);
  assert.match((await http(port, "/chat/socket.io.js")).headers.via, /moim-dev/);
  for (const transports of TRANSPORTS) {
    const client = new Client(`http://127.0.0.1:${port}`, { path: "/chat/", transports });
    clients.push(client);
    client.socket.emit("add user", transports.join());
    await client.next("line", (text) => text === `${transports} has joined`);
  }
});
