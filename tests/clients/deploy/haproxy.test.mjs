// The routing, retries and health checks of `scripts/deploy/haproxy.cfg`. Stubs stand in for the nodes, so that the test decides each
// response.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";

const HANDSHAKE = "/socket.io/?EIO=4&transport=polling";
const UPGRADE = "/socket.io/?EIO=4&transport=websocket";

/// A sid of the node whose id repeats `digit`.
const sidOf = (digit, secret = "s") => digit.repeat(16) + secret.repeat(16);
const openPacket = (sid) => `0${JSON.stringify({ sid, upgrades: ["websocket"] })}`;

/// A stub gives probes the status `readyz`, or no response without one. It adds other requests to `pending`.
async function startStub({ name, client }, pending) {
  const stub = { name, readyz: 200, probes: 0 };
  stub.server = createServer((request, response) => {
    if (request.url !== "/readyz")
      return pending.push({ stub, request, response, respond: (status) => response.writeHead(status).end() });
    stub.probes += 1;
    if (stub.readyz) response.writeHead(stub.readyz).end();
  });
  await once(stub.server.listen(client, "127.0.0.1"), "listening");
  return stub;
}

test(
  "haproxy.cfg",
  withCluster({ start: false }, async ({ cluster, step, cleanup }) => {
    const pending = [];
    const stubs = await Promise.all(cluster.nodes.map((node) => startStub(node, pending)));
    cleanup(() => stubs.forEach(({ server }) => server.close().closeAllConnections()));
    const haproxy = await Haproxy.start(cluster, { mode: "offered" });
    cleanup(() => haproxy.close());
    const send = (path, method) =>
      http(haproxy.port, path, { method, timeout: 60_000 }).then(
        ({ status }) => status,
        ({ code }) => code,
      );
    const received = () => eventually("a request reaches a node", () => pending.shift());

    await step("a new client that a node refuses goes to another node", async () => {
      const status = send(HANDSHAKE);
      const first = await received();
      assert.ok(first.request.headers["x-moim-passes-on"]);
      first.respond(503);
      const second = await received();
      assert.notEqual(second.stub, first.stub);
      second.respond(200);
      assert.equal(await status, 200);
    });

    await step("so does the upgrade of a polling client", async () => {
      const status = send(`${UPGRADE}&sid=1`);
      (await received()).respond(503);
      (await received()).respond(200);
      assert.equal(await status, 200);
    });

    await step("posts and polls are not retried", async () => {
      for (const [path, method] of [
        ["/", "POST"],
        [`${HANDSHAKE}&sid=1`, "GET"],
      ]) {
        const status = send(path, method);
        (await received()).respond(503);
        assert.equal(await status, 503);
      }
    });

    /// Sends a request, and returns the stub that has responded to it with `body`.
    async function exchange(path, { method, body } = {}) {
      const status = send(path, method);
      const { stub, response } = await received();
      response.end(body);
      assert.equal(await status, 200);
      return stub;
    }
    /// Names of the nodes that get a poll, a post and an upgrade with this sid.
    const receiversOf = async (sid) => [
      (await exchange(`${HANDSHAKE}&sid=${sid}`)).name,
      (await exchange(`${HANDSHAKE}&sid=${sid}`, { method: "POST" })).name,
      (await exchange(`${UPGRADE}&sid=${sid}`)).name,
    ];
    const openSession = (digit) => exchange(HANDSHAKE, { body: openPacket(sidOf(digit)) });

    await step("one handshake routes all sessions of its node", async () => {
      const owner = await openSession("1");
      assert.deepEqual(await receiversOf(sidOf("1", "t")), [owner.name, owner.name, owner.name]);
    });

    await step("a handshake whose body arrives late is served, and the next one routes its session", async () => {
      const body = openPacket(sidOf("2"));
      const client = connect(haproxy.port, "127.0.0.1");
      let text = "";
      client.on("data", (data) => (text += data)).write(`GET ${HANDSHAKE} HTTP/1.1\r\nHost: chat\r\n\r\n`);
      const { response } = await received();
      response.writeHead(200, { "content-length": body.length }).write(body.slice(0, 12));
      await eventually("the first part arrives", () => text.endsWith(body.slice(0, 12)));
      response.end(body.slice(12));
      await eventually("the rest arrives", () => text.endsWith(body));
      client.destroy();
      assert.doesNotMatch(await haproxy.ask("show table nodes"), /key=2/);

      const owner = await openSession("2");
      assert.deepEqual(await receiversOf(sidOf("2")), [owner.name, owner.name, owner.name]);
    });

    await step("other responses that look like a handshake route nothing", async () => {
      for (const path of ["/uploads/file.txt", `${HANDSHAKE}&sid=1`])
        await exchange(path, { body: openPacket(sidOf("3")) });
      assert.doesNotMatch(await haproxy.ask("show table nodes"), /key=3+ /);
    });

    await step("a draining node gets its polls, and an upgrade that it refuses goes to another node", async () => {
      const owner = await openSession("4");
      owner.readyz = 503;
      await eventually("HAProxy notices the drain", async () => (await haproxy.up()).length === 2);
      assert.deepEqual(await receiversOf(sidOf("4")), [owner.name, owner.name, owner.name]);

      const status = send(`${UPGRADE}&sid=${sidOf("4")}`);
      (await received()).respond(503);
      const retry = await received();
      assert.notEqual(retry.stub, owner);
      retry.respond(200);
      assert.equal(await status, 200);
      owner.readyz = 200;
      await eventually("the node is back", async () => (await haproxy.up()).length === 3);
    });

    await step("the requests for a dead node go to another one, even before a check fails", async () => {
      const owner = await openSession("5");
      const { port } = owner.server.address();
      owner.server.close().closeAllConnections();
      await once(owner.server, "close");
      assert.ok(!(await receiversOf(sidOf("5"))).includes(owner.name));
      await once(owner.server.listen(port, "127.0.0.1"), "listening");
      owner.probes = 0;
      await eventually("the node is back", async () => owner.probes > 0 && (await haproxy.up()).length === 3);
    });

    await step("a node learns that a waiting client has given up", async () => {
      const client = connect(haproxy.port, "127.0.0.1");
      client.write(`GET ${HANDSHAKE} HTTP/1.1\r\nHost: chat\r\n\r\n`);
      const { request } = await received();
      client.destroy();
      await eventually("the node's connection is closed", () => request.socket.destroyed);
    });

    await step("a node that is not ready keeps its connections, and gets no new ones", async () => {
      const status = send(HANDSHAKE);
      const { stub, respond } = await received();
      Object.assign(stub, { readyz: 503, probes: 0 });
      await eventually("more probes than mark a node as down", () => stub.probes > 3);
      assert.equal((await haproxy.up()).length, 2);
      respond(200);
      assert.equal(await status, 200);
    });

    await step("a node that does not respond loses its connections", async () => {
      const status = send(`${HANDSHAKE}&sid=1`);
      (await received()).stub.readyz = undefined;
      assert.ok([502, "ECONNRESET"].includes(await status), `${await status}`);
    });
  }),
);
