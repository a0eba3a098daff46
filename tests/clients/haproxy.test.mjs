// The retries and health checks of `scripts/deploy/haproxy.cfg`. Stubs stand in for the nodes, so that the test decides each response.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { connect } from "node:net";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";

const HANDSHAKE = "/socket.io/?EIO=4&transport=polling";

/// A stub gives probes the status `readyz`, or no response without one. It adds other requests to `pending`.
async function startStub({ client }, pending) {
  const stub = { readyz: 200, probes: 0 };
  stub.server = createServer((request, response) => {
    if (request.url !== "/readyz")
      return pending.push({ stub, request, respond: (status) => response.writeHead(status).end() });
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
      const status = send("/socket.io/?EIO=4&transport=websocket&sid=1");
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
