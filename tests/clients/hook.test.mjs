// `--auth hook`: the team's own backend says who a client is. Its outages do not disturb clients that it has let in.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { Agent } from "node:http";
import { Backend } from "./harness/backend.mjs";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { secret } from "./harness/secrets.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const backend = await Backend.start();
after(() => backend.close());

const letIn = backend.answer;
const COOKIE = secret("session=a-cookie-that-no-log-may-hold");
const SECRET = secret("a-secret-that-no-log-may-hold");
const settings = { namespaces: "/,/group-chat", "hook.url": backend.url, "hook.timeout": "500ms" };

/// Refusal that a client gets for good: the message and the reason.
async function refusal(url, auth) {
  const client = new Client(url, { auth });
  const error = await new Promise((resolve, reject) => {
    client.socket.on("connect_error", resolve);
    client.socket.on("connect", () => reject(new Error(`let in with ${JSON.stringify(auth)}`)));
  });
  assert.equal(client.socket.active, false, "it does not try again by itself");
  client.close();
  return [error.message, error.data?.reason];
}

/// Number of questions to the backend while `body` runs.
async function questionsDuring(body) {
  const before = backend.questions.length;
  await body();
  return backend.questions.length - before;
}

test("settings that would let any page act as its visitor do not start", { timeout: 300_000 }, () => {
  const check = (...args) => {
    const { status, stdout, stderr } = spawnSync(BIN, ["serve", "--auth", "hook", ...args], { encoding: "utf8", timeout: 60_000 });
    return [status, stdout + stderr];
  };
  for (const [args, expected] of [
    [[], /--hook-url/],
    [["--hook-url", "backend:80/who"], /hook\.url is not a valid URL/],
    [["--hook-url", "http://ada:secret@127.0.0.1:1/who"], /before the host/],
    [["--hook-url", backend.url, "--origins", "*"], /"cookie".*--origins/s],
    [["--hook-url", backend.url, "--origins", "*", "--hook-headers", "x-a,authorization"], /"authorization"/],
    [["--hook-url", backend.url, "--hook-headers", "a b"], /not a valid header name/],
  ]) {
    const [status, text] = check(...args);
    assert.equal(status, 2, text);
    assert.match(text, expected);
  }
});

test("the backend decides who is let in, and its outage does not disturb the chat", { timeout: 300_000 },
  withCluster({ auth: "hook", settings, trace: true }, async ({ cluster, step }) => {
    const [one, two, three] = cluster.nodes;

    await step("it is asked with what the client gave, and without what is moim's", async () => {
      const auth = { name: 42, pid: "x".repeat(32), offset: "m1.x", csr: true, secret: SECRET, nested: { a: [1] } };
      const client = await Client.ready(`${one.url}`, { ns: "/group-chat", auth, extraHeaders: { cookie: COOKIE, "x-other": "1" } });
      assert.equal(client.last.user, "42");
      const { path, method, ...question } = backend.questions.at(-1);
      assert.deepEqual([method, path], ["POST", "/who"]);
      assert.deepEqual(question, {
        namespace: "/group-chat",
        auth: { name: 42, secret: SECRET, nested: { a: [1] } },
        address: "127.0.0.1",
        headers: { cookie: COOKIE },
      });
      client.close();
    });

    await step("its 401 and 403 are final, with its own words", async () => {
      backend.answer = () => ({ status: 403, body: { message: "your account is closed" } });
      assert.deepEqual(await refusal(one.url, { name: "ada" }), ["unauthorized", "your account is closed"]);
      for (const body of ["", "Forbidden", {}]) {
        backend.answer = () => ({ status: 403, body });
        assert.deepEqual(await refusal(two.url, {}), ["unauthorized", "refused by the server's backend"]);
      }
    });

    await step("some frameworks answer each POST with 201", async () => {
      backend.answer = () => ({ status: 201, body: { user: "ada" } });
      assert.equal((await Client.ready(one.url, { auth: { name: "eve" } })).last.user, "ada");
      backend.answer = letIn;
    });

    await step("everything else is passing: the client tries until there is an answer", async () => {
      const failures = {
        "an error": () => ({ status: 500, body: { user: "eve" } }),
        "a firewall's page": () => ({ status: 403, body: "<h1>Blocked</h1>" }),
        "a firewall's text": () => ({ status: 403, body: "error code: 1010" }),
        "a redirect": () => ({ status: 307, headers: { location: backend.url.replace("who", "elsewhere") }, body: "" }),
        "no JSON": () => ({ status: 200, body: "<h1>Welcome</h1>" }),
        "no user": () => ({ status: 200, body: { name: "eve" } }),
        "a user without a name": () => ({ status: 200, body: { user: "" } }),
        "rights that are none": () => ({ status: 200, body: { user: "eve", rooms: "*" } }),
        "an end that has passed": () => ({ status: 200, body: { user: "eve", expires: 1 } }),
        "an endless answer": () => ({ status: 200, body: { user: "eve", more: "x".repeat(100_000) } }),
        silence: () => undefined,
      };
      for (const [name, answer] of Object.entries(failures)) {
        backend.answer = answer;
        const asked = backend.questions.length;
        const client = new Client(three.url, { auth: { name: "ada" } });
        await eventually(`${name}: two attempts`, () => backend.questions.length >= asked + 2);
        assert.deepEqual([client.readies, client.finals, client.socket.active], [[], [], true], name);
        backend.answer = letIn;
        assert.equal((await client.waitReady()).user, "ada", name);
        client.close();
      }
      await three.logged(/status 403 with an HTML or text body.*CSRF/);
      assert.ok(backend.questions.every(({ path }) => path === "/who"), "no redirect was followed");
      await backend.close();
      const client = new Client(three.url, { auth: { name: "ada" } });
      await eventually("it is not let in, and asks again", () => client.connects.length >= 2);
      assert.deepEqual([client.readies, client.finals], [[], []]);
      await backend.open();
      await client.waitReady();
      client.close();
    });

    await step("a client that was let in comes back without a question, also while the backend is gone and a node restarts", async () => {
      const [user, room] = [unique("user"), unique("room")];
      const client = await Client.ready(one.url, { auth: { name: user } });
      const other = await Client.ready(two.url, { auth: { name: unique("user") } });
      for (const each of [client, other]) await each.ok("join", room);
      assert.equal(await questionsDuring(async () => {
        client.dropTransport();
        assert.equal((await client.waitReady(2)).recovered, true);
      }), 0);
      await backend.close();
      const gone = one.term();
      await other.ok("message", { room, text: "while it is away" });
      await gone;
      one.start();
      await cluster.ready(one);
      assert.equal((await client.waitReady(3)).recovered, true);
      await client.next("message", ({ text }) => text === "while it is away");
      await backend.open();
      assert.deepEqual(client.finals, []);
    });

    await step("a client that comes back with other credentials causes a question, and may be refused", async () => {
      const auth = { name: unique("user"), login: 1 };
      const client = await Client.ready(two.url, { auth: (give) => give(auth) });
      auth.login = 2;
      assert.equal(await questionsDuring(async () => {
        client.dropTransport();
        assert.equal((await client.waitReady(2)).recovered, true);
      }), 1);
      backend.answer = () => ({ status: 403, body: { message: "logged out" } });
      auth.login = 3;
      client.dropTransport();
      await client.next("connect_error", (message) => message === "unauthorized");
      assert.equal(client.readies.length, 2);
      backend.answer = letIn;
    });

    await step("a question that fails says nothing about other clients", async () => {
      const [user, login] = [unique("user"), { old: true }];
      const client = await Client.ready(two.url, { auth: (give) => give({ name: user, ...login }) });
      // A guest, whom the backend does not know, keeps on trying. Somebody else sends more than the backend takes.
      backend.answer = ({ auth }) => (auth.name === user ? { status: 401, body: {} } : { status: auth.much ? 413 : 200, body: { user: null } });
      const others = [new Client(two.url, { auth: {} }), new Client(two.url, { auth: { much: "x".repeat(10_000) } })];
      await eventually("both were asked about", () => others.every((other) => other.connects.length > 1));
      delete login.old;
      client.dropTransport();
      await client.next("connect_error", (message) => message === "unauthorized");
      for (const other of others) other.close();
      backend.answer = letIn;
    });

    await step("an operator's disconnect or ban ends what it said before", async () => {
      const user = unique("user");
      const client = await Client.ready(one.url, { auth: { name: user } });
      const act = async (what) => {
        const { status, text } = await http(two.admin, `/v1/users/${user}/${what}`, { method: "POST" });
        assert.equal(status, 200, text);
      };
      const comesBack = (count) => questionsDuring(async () => {
        client.socket.connect();
        assert.equal((await client.waitReady(count)).recovered, false);
      });
      await act("disconnect");
      await eventually("disconnected", () => !client.socket.connected);
      assert.equal(await comesBack(2), 1);
      await act("ban");
      await eventually("disconnected", () => !client.socket.connected);
      client.socket.connect();
      await client.next("connect_error", (message) => message === "banned");
      await act("unban");
      assert.equal(await comesBack(3), 1);
      client.close();
    });

    await step("its answer says what a client may do, and until when", async () => {
      backend.answer = ({ auth }) => ({ status: 200, body: { user: auth.name, rooms: ["team-*"], read: ["news"] } });
      const client = await Client.ready(one.url, { auth: { name: unique("user") } });
      await client.ok("join", "team-1");
      assert.equal((await client.request("join", "secret")).error.code, "forbidden");
      assert.equal((await client.request("message", { room: "news", text: "" })).error.code, "forbidden");
      const ends = [2, 3600]; // seconds from each answer
      backend.answer = ({ auth }) => ({ status: 200, body: { user: auth.name, expires: Date.now() / 1000 + ends.shift() } });
      const renewed = await Client.ready(one.url, { auth: { name: unique("user") } });
      await renewed.waitReady(2);
      assert.deepEqual(ends, [], "its end closes the connection, and it is asked again");
      backend.answer = () => ({ status: 200, body: { user: "ada", namespaces: ["/group-*"] } });
      assert.deepEqual(await refusal(one.url, {}), ["unauthorized", "wrong namespace"]);
      backend.answer = letIn;
    });

    await step("questions are counted", async () => {
      const { text } = await http(three.admin, "/metrics");
      for (const outcome of ["let_in", "failed"]) assert.match(text, new RegExp(`moim_hook_seconds_count\\{outcome="${outcome}"\\} [1-9]`));
      await three.logged(/hook\.url: status 500/);
    });
  }));

test("the backend gets the client's address, whichever PROXY header HAProxy sends", { timeout: 300_000 },
  withCluster({ nodes: 1, auth: "hook", settings: { ...settings, "trusted-proxies": "127.0.0.1", "proxy-protocol": true } },
    async ({ cluster }) => {
      const [node] = cluster.nodes;
      const agent = new Agent({ localAddress: "127.0.0.9" });
      for (const send of ["send-proxy", "send-proxy-v2", "send-proxy-v2 check-send-proxy", ""]) {
        const haproxy = await Haproxy.start(cluster, { mode: "tcp", send });
        const client = new Client(haproxy.url, { auth: { name: "ada" }, agent });
        if (send) {
          await client.waitReady();
          assert.equal(backend.questions.at(-1).address, "127.0.0.9", send);
        } else {
          await eventually("the operator is told", () => /has to begin with a PROXY header.*send-proxy-v2/.test(node.log()));
        }
        client.close();
        await haproxy.close();
      }
    }));

test("when an answer is old the backend is asked again, and its silence changes nothing", { timeout: 300_000 },
  withCluster({ nodes: 1, auth: "hook", settings: { ...settings, "hook.keep": "0s" } }, async ({ cluster: { nodes: [node] } }) => {
    const client = await Client.ready(node.url, { auth: { name: "ada" } });
    let returns = 1;
    const again = async () => {
      client.dropTransport();
      returns += 1;
      assert.equal((await client.waitReady(returns)).recovered, true);
    };
    assert.equal(await questionsDuring(again), 1);
    backend.answer = () => undefined;
    assert.equal(await questionsDuring(again), 1, "it is waited for");
    // When it does not answer about a client of another address either, it is away, and left alone for a while.
    const other = new Client(node.url, { auth: { name: "bob" }, agent: new Agent({ localAddress: "127.0.0.9" }) });
    await eventually("no question", async () => (await questionsDuring(again)) === 0);
    other.close();
    backend.answer = () => ({ status: 403, body: {} });
    const refused = () => client.events("connect_error", (message) => message === "unauthorized").length > 0;
    while (!refused()) {
      client.dropTransport();
      await eventually("it is back, or refused", () => client.readies.length > returns || refused());
      returns = client.readies.length;
      await sleep(500);
    }
    backend.answer = letIn;
  }));
