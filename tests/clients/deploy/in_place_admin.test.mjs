// For a caller of the admin API, an upgrade in place is only a pause. A request that a stop refuses says so.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import plain from "node:http";
import secure from "node:https";
import { connect } from "node:net";
import { json, text } from "node:stream/consumers";
import { connect as connectTls } from "node:tls";
import { withConfiguredNodes, withSearchBackend } from "./changed_settings/configured_node.mjs";
import { Authority } from "./support/certificates.mjs";
import { EXIT } from "./support/command.mjs";
import { address } from "./support/deployment.mjs";
import { holdSuccessor } from "../harness/held_program.mjs";
import { Client, unique } from "../harness/client.mjs";
import { BIN } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { AT_REST, ask, stayed, upgrade } from "../harness/in_place.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { listed, skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { ALLOW, gate } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

const SETTINGS = { "history.size": 100_000 };
const BODY = JSON.stringify({ text: "hello" });
const POST = `POST /v1/rooms/lobby/messages HTTP/1.1\r\nhost: localhost\r\ncontent-length: ${BODY.length}\r\n\r\n${BODY}`;
const OK = /^HTTP\/1.1 200 /;
const NOT_EXECUTED = /^HTTP\/1.1 503 .*"executed":false/s;

/// A connection whose bytes the test controls.
class Caller {
  received = "";
  isClosed = false;

  static async open(node, ca) {
    const caller = new Caller();
    const target = { port: node.admin, host: "127.0.0.1", ca };
    caller.socket = (ca ? connectTls(target) : connect(target)).setEncoding("utf8").unref();
    caller.socket.on("data", (data) => (caller.received += data)).on("close", () => (caller.isClosed = true));
    await once(caller.socket, ca ? "secureConnect" : "connect");
    caller.socket.on("error", () => {});
    return caller;
  }

  /// Opens a connection that has served one request.
  static async keptAlive(node, ca) {
    const caller = await Caller.open(node, ca);
    assert.match(await caller.send(POST).response(), OK);
    return caller;
  }

  send(bytes) {
    this.socket.write(bytes);
    return this;
  }

  /// Sends the head of a post, and waits until the node asks for its body.
  async beginPost() {
    this.send(POST.replace(`\r\n${BODY}`, "expect: 100-continue\r\n\r\n"));
    await eventually("100 Continue", () => this.received.endsWith("Continue\r\n\r\n"));
    this.received = "";
    return this;
  }

  /// The next JSON response, or whatever has arrived before the connection closed.
  async response() {
    await eventually("a response", () => this.received.endsWith("}") || this.isClosed);
    const response = this.received;
    this.received = "";
    return response;
  }
}

/// Runs `action` while backends post and emit on new and on reused connections. Every request must succeed.
async function whileBackendsCall(node, action, ca) {
  const { Agent, request } = ca ? secure : plain;
  const room = unique("room");
  const call = async (agent, path, body) => {
    const sent = request({ host: "127.0.0.1", port: node.admin, method: "POST", path, agent });
    const [response] = await once(sent.end(JSON.stringify(body)), "response");
    const result = await json(response);
    assert.equal(response.statusCode, 200, JSON.stringify(result));
  };
  let isOver = false;
  const backends = [false, false, true, true].map(async (keepAlive) => {
    const agent = new Agent({ keepAlive, ca });
    do {
      await call(agent, `/v1/rooms/${room}/messages`, { text: "hello" });
      await call(agent, "/v1/emit", { rooms: [room], event: "notice" });
    } while (!isOver);
    agent.destroy();
  });
  await Promise.all([...backends, action().finally(() => (isOver = true))]);
}

test(
  "admin requests in an upgrade in place",
  withConfiguredNodes({ settings: SETTINGS }, async ({ nodes: [node], step }) => {
    await step("all succeed under load", () =>
      whileBackendsCall(node, async () => {
        for (let round = 0; round < 3; round++) await upgrade(node);
      }),
    );

    for (const [outcome, data] of [
      ["the new process", node.data],
      ["the previous binary, if the new one cannot start", "/dev/null"],
    ]) {
      await step(`that arrive while the process is replaced are served by ${outcome}`, async (t) => {
        const [idle, partial] = [await Caller.keptAlive(node), await Caller.keptAlive(node)];
        partial.send(POST.slice(0, 20));
        const successor = holdSuccessor(node);
        t.after(() => successor.release());
        assert.equal((await ask(node)).status, 200);
        await successor.reached();
        // These exceed the port's limit on connections.
        const crowd = await Promise.all(Array.from({ length: 300 }, () => Caller.open(node)));
        for (const caller of [idle, ...crowd]) caller.send(POST);
        partial.send(POST.slice(20));
        node.configure({ data });
        successor.release();
        for (const caller of [idle, partial, ...crowd]) assert.match(await caller.response(), OK);
        for (const caller of crowd) caller.socket.destroy();
        const { failed } = await eventually("the outcome", async () => (await node.row()).upgraded);
        assert.equal(failed === undefined, data === node.data, failed);
        node.configure({ data: node.data });
      });
    }

    await step("refuse the upgrade if they take too long, and continue", async () => {
      const client = await Client.ready(node.url, { user: "ada" });
      const slow = await (await Caller.open(node)).beginPost();
      await whileBackendsCall(node, async () => assert.match((await ask(node)).text, /slow admin request/));
      assert.match(await slow.send(BODY).response(), OK);
      await client.ok("rooms");
      stayed(client);
    });

    await step("include an event stream, which ends cleanly and can be reopened at once", async () => {
      const open = async () => (await once(plain.get(`${node.adminUrl}/v1/events`), "response"))[0];
      const ended = text(await open());
      assert.equal((await ask(node)).status, 200);
      await ended;
      const reopened = await open();
      assert.equal(reopened.statusCode, 200);
      reopened.destroy();
    });

    await step("are not executed if the admin address changes", async () => {
      const idle = await Caller.keptAlive(node);
      const admin = await freePort();
      await node.reload({ admin: address(admin) }).exits(EXIT.done);
      assert.match(await idle.send(POST).response(), NOT_EXECUTED);
      await assert.rejects(Caller.open(node), { code: "ECONNREFUSED" });
      node.admin = admin;
      await whileBackendsCall(node, () => upgrade(node));
    });

    await step("are not executed at a stop, unless they are complete", async () => {
      const [idle, incomplete] = [await Caller.keptAlive(node), await (await Caller.open(node)).beginPost()];
      assert.equal((await node.term()).code, 0);
      for (const caller of [idle, incomplete]) assert.match(await caller.response(), NOT_EXECUTED);
    });
  }),
);

test(
  "an upgrade in place with TLS on the admin port",
  { skip: skipWithout("openssl") },
  withConfiguredNodes({ settings: SETTINGS, start: false }, async ({ cluster, nodes: [node], step }) => {
    const authority = new Authority(cluster.folder, "authority");
    const ca = readFileSync(authority.cert);
    node.configure(authority.issue(node, "admin-tls"));
    node.start();
    await cluster.ready(node);
    const command = () => node.run(["upgrade", "--admin-ca", authority.cert], `https://${node.settings.admin}`);

    await step("fails no request under load", () => whileBackendsCall(node, () => command().exits(EXIT.done), ca));

    await step("tells an idle connection that a request on it is not executed", async () => {
      const idle = await Caller.keptAlive(node, ca);
      await command().exits(EXIT.done);
      assert.match(await idle.response(), NOT_EXECUTED);
    });
  }),
);

test(
  "a backend can call the admin API while it handles the last event before the pause",
  withSearchBackend(async ({ node, backend }) => {
    const mayPost = gate();
    backend.forward = async () => {
      await mayPost;
      await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "found" } });
      return ALLOW;
    };
    const client = await Client.ready(node.url, { user: "ada" });
    const ack = client.request("search", {});
    await eventually("the event reaches the backend", () => backend.requests.length > 0);
    const asked = ask(node);
    await node.logged(AT_REST);
    mayPost.open();
    assert.equal((await asked).status, 200);
    assert.deepEqual(await ack, { ok: true });
  }),
);

const RELEASE = listed.at(-1);
test(
  `a node keeps its admin address in an upgrade in place from ${RELEASE}, and back`,
  { skip: skipWithoutRelease(RELEASE) },
  withConfiguredNodes({ nodes: 2, start: false }, async ({ cluster }) => {
    // The second node keeps the format level low.
    const [node] = cluster.nodes;
    const release = unpack(RELEASE, cluster.folder);
    for (const each of cluster.nodes) {
      each.install(release);
      each.start();
    }
    await cluster.allReady();
    node.install(BIN);
    await upgrade(node);
    const idle = await Caller.keptAlive(node);
    node.install(release);
    await upgrade(node);
    assert.equal((await node.row()).upgraded.failed, undefined);
    assert.match(await idle.response(), NOT_EXECUTED);
    await Caller.keptAlive(node);
  }),
);
