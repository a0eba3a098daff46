// Runs the Python snippet of `src/docs/chat/clients.md` as it is printed. It retries temporary failures, and reports final ones.
import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import test from "node:test";
import { Server } from "socket.io";
import { Backend } from "../harness/backend.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { codeOf } from "../harness/manual.mjs";
import { interpreter, missing } from "../harness/python.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";

const skip = missing();
const FIRST_CURSOR = "00000000000";

/// What the page asks the reader to supply. The token is the user's name.
const PRELUDE = `
import contextlib, logging, sys, threading
import socketio

url = sys.argv[1]

def token():
    return "ada"

def show(message):
    sys.stdout.write(f"shown: {message['text']}\\n")
`;

/// Starts the snippet. `prints(pattern)` waits for its output, and `ends()` for its exit without an error.
function startSnippet(t, url) {
  const folder = mkdtempSync(join(tmpdir(), "moim-snippet-"));
  const logFile = join(folder, "output");
  const [snippet] = codeOf("chat/clients.md", "python");
  const child = spawnGuarded(interpreter(), ["-u", "-c", PRELUDE + snippet, url], { logFile });
  t.after(async () => {
    child.kill("SIGKILL");
    await child.exit;
    rmSync(folder, { recursive: true });
  });
  const output = () => readFileSync(logFile, "utf8");
  return {
    output,
    prints: (pattern) =>
      eventually(`the snippet prints ${pattern}`, () => {
        assert.match(output(), pattern);
        return true;
      }),
    async ends() {
      const { code } = await within(PATIENCE, "the snippet ends", child.exit);
      assert.equal(code, 0, output());
    },
  };
}

const admit = ({ auth }) => ({ status: 200, body: { user: auth.token } });

/// A test body that gets one `node`, and the `hook` that authenticates its clients.
function withHook(body) {
  return async (t) => {
    const hook = await Backend.start();
    t.after(() => hook.close());
    hook.answer = admit;
    const options = { nodes: 1, auth: "hook", settings: { "hook.url": hook.url } };
    await withCluster(options, ({ cluster }) => body({ t, cluster, node: cluster.nodes[0], hook }))(t);
  };
}

async function post(node, text) {
  const bob = await Client.ready(node.url, { auth: { token: "bob" } });
  await bob.ok("join", "lobby");
  await bob.ok("message", { room: "lobby", text });
  bob.close();
}

const refusal = (code, retry) => ({ ok: false, error: { code, message: "refused by the test", retry } });
const page = (id, more) => ({ ok: true, messages: [{ id, text: id }], more });

/// A stock server that responds to requests with `acks`, in order, because moim cannot be made to refuse one chosen page.
/// `requests` has the event of each request, or its cursor if it has one.
async function startScriptedServer(t, acks) {
  const listener = createServer().listen(0, "127.0.0.1");
  await once(listener, "listening");
  const server = new Server(listener);
  t.after(() => void server.close());
  const requests = [];
  server.on("connection", (socket) => {
    socket.emit("ready", { recovered: false });
    socket.onAny((event, payload, respond) => {
      requests.push(payload.after ?? event);
      respond(acks.shift());
    });
  });
  return { url: `http://127.0.0.1:${listener.address().port}`, server, requests };
}

test(
  "the first connect is retried while the hook is down",
  { skip },
  withHook(async ({ t, node, hook }) => {
    await post(node, "earlier");
    hook.questions.length = 0;
    hook.answer = () => ({ status: 503, body: "" });
    const snippet = startSnippet(t, node.url);
    // The library's own `retry=True` raises before its fifth attempt.
    await eventually("five attempts", () => hook.questions.length >= 5);
    hook.answer = admit;
    await snippet.prints(/shown: earlier/);
  }),
);

test(
  "a closed port is retried, at first and after a restart",
  { skip },
  withHook(async ({ t, cluster, node }) => {
    await post(node, "earlier");
    await node.term();
    const snippet = startSnippet(t, node.url);
    await snippet.prints(/cannot connect/);
    node.start();
    await cluster.ready(node);
    await snippet.prints(/shown: earlier/);

    for (const signal of ["term", "kill9"]) {
      await node[signal]();
      node.start();
      await cluster.ready(node);
      await post(node, `after ${signal}`);
      await snippet.prints(new RegExp(`shown: after ${signal}`));
    }
  }),
);

test(
  "a permanent refusal of the connect is reported and ends the loop",
  { skip },
  withHook(async ({ t, node, hook }) => {
    hook.answer = () => ({ status: 403, body: { message: "your account is closed" } });
    const snippet = startSnippet(t, node.url);
    await snippet.ends();
    assert.match(snippet.output(), /connect refused: .*your account is closed/);
    assert.equal(hook.questions.length, 1);
  }),
);

test(
  "a deliberate disconnect ends the loop",
  { skip },
  withHook(async ({ t, node }) => {
    await post(node, "earlier");
    const snippet = startSnippet(t, node.url);
    await snippet.prints(/shown: earlier/);
    await http(node.admin, "/v1/users/ada/disconnect", { method: "POST", body: {} });
    await snippet.ends();
  }),
);

test("retryable refusals of join and history are retried from the same cursor", { skip }, async (t) => {
  const { url, requests } = await startScriptedServer(t, [
    refusal("unavailable", true),
    { ok: true },
    page("00000000001", true),
    refusal("rate_limited", true),
    page("00000000002", false),
  ]);
  const snippet = startSnippet(t, url);
  await snippet.prints(/shown: 00000000001\nshown: 00000000002/);
  assert.deepEqual(requests, ["join", "join", FIRST_CURSOR, "00000000001", "00000000001"]);
});

for (const [event, acks, expected] of [
  ["join", [refusal("forbidden", false)], ["join"]],
  ["history", [{ ok: true }, refusal("forbidden", false)], ["join", FIRST_CURSOR]],
]) {
  test(`a final refusal of ${event} is reported, and no request follows`, { skip }, async (t) => {
    const { url, server, requests } = await startScriptedServer(t, acks);
    const snippet = startSnippet(t, url);
    await snippet.prints(new RegExp(`${event} refused: .*forbidden`));
    server.disconnectSockets();
    await snippet.ends();
    assert.deepEqual(requests, expected);
  });
}
