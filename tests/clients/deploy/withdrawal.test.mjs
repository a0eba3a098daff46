// A deploy without `moim rolling-restart`: a changed node judges itself, and `moim status --check-all` finds a fragile quorum.
// `tests/scripts/verdict` specifies the rules, and `nightly/every_setting.test.mjs` tries them behind a balancer.
import test from "node:test";
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { deadUrl } from "./support/services.mjs";
import { Backend } from "../harness/backend.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, closeAll } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { Fleet, TAKE_VOTES, namesOf } from "../harness/fleet.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { SignedBackend, newWebhookSecret, refusal } from "../harness/signed_backend.mjs";
import { newSecret, token } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "../workers/support/harness.mjs";

const PATH = "/api/ws";
const ORIGIN = "https://chat.example";
const ISSUER = "login";
const USERS = ["ada", "bob", "cy"];

const checkAll = (node, code) => moim(["status", "--check-all", ...adminOf(node)], { code });
const readiness = async (node) => (await http(node.client, "/readyz")).text;
const hasVerdict = async (node) =>
  /^moim_problem\{kind="refusals"\} 1$/m.test((await http(node.admin, "/metrics")).text);
const withdraws = (node) =>
  eventually(`${node.name} withdraws`, async () => (await readiness(node)) === "cannot_admit");

/// Waits until a node that starts now counts as newer than the others. Nodes compare their uptimes in whole seconds.
const areOldEnough = (cluster, via) =>
  eventually("the nodes are old enough", async () =>
    (await cluster.admin(via, "/v1/cluster")).nodes.every(({ uptime }) => uptime >= 2),
  );

/// Restarts a node with these variables, and no others of its own.
async function change(cluster, node, env) {
  await areOldEnough(cluster, node);
  node.env = env;
  await cluster.restart(node);
  const hasAllReports = ({ nodes }) => nodes.every(({ sockets }) => sockets !== null);
  await eventually(`${node.name} has heard from the others`, async () => {
    const { moments } = await cluster.admin(node, "/v1/cluster/history");
    return moments.filter(hasAllReports).length >= 2;
  });
}

/// Waits until the node has acted on a round of reports that began after this call.
async function nextReports(cluster, node) {
  const rounds = async () => (await cluster.admin(node, "/v1/cluster/history")).moments.length;
  const before = await rounds();
  await eventually(`${node.name} has new reports`, async () => (await rounds()) >= before + 2);
}

/// Makes the next connection of each client go to this node, as a balancer would.
function sendTo(node, clients) {
  for (const { socket } of clients) socket.io.uri = node.url;
}

function moveTo(node, clients) {
  sendTo(node, clients);
  for (const { socket } of clients) socket.io.engine.close();
}

/// A test body that gets a running cluster with tokens, and `sign`, which returns the `auth` of a user.
function withTokens(settings, body) {
  return withCluster({ auth: "jwt", start: false }, async (given) => {
    const { cluster } = given;
    const key = newSecret();
    const keyFile = join(cluster.folder, "jwt.secret");
    writeFileSync(keyFile, key);
    cluster.settings = { ...cluster.settings, "jwt.keys": keyFile, ...settings };
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    const sign = (sub, claims) => ({
      token: token(key, { sub, iss: ISSUER, exp: Math.floor(Date.now() / 1000) + 3600, ...claims }),
    });
    await body({ ...given, sign });
  });
}

test(
  "only known users withdraw a changed node, and an operator can override that",
  withTokens({}, async ({ cluster, sign, step }) => {
    const [node, old] = cluster.nodes;
    const outdated = (user) => new Client(node.url, { auth: sign(user, { iss: undefined }) });
    const run = (args, code) => moim([...args, ...adminOf(old)], { code });
    await change(cluster, node, { MOIM_JWT_ISSUER: ISSUER });

    await step("strangers are refused at once, and one outdated bot is told to retry", async () => {
      const credentials = [
        {},
        { token: "garbage" },
        { token: token(newSecret(), { sub: "eve" }) },
        sign("eve", { exp: 1 }),
      ];
      const strangers = [...credentials, ...credentials, ...credentials].map((auth) => new Client(node.url, { auth }));
      await Promise.all(strangers.map((stranger) => stranger.next("connect_error")));
      const bot = outdated("bot");
      await eventually("the bot has tried five times", () => bot.connects.length >= 5);
      assert.deepEqual(bot.finals, []);
      assert.equal(await readiness(node), "ready");
    });

    await step("tokens for an audience that an old node refuses too do not count", async () => {
      const visit = (at, user) => new Client(at.url, { auth: sign(user, { aud: "shop" }), reconnection: false });
      await visit(old, "first").next("connect_error");
      for (const user of USERS) visit(node, `visitor-${user}`);
    });

    await step("a second user is enough", async () => {
      outdated("ada");
      const verdict = /on node1, 2 of 2 known users were refused \(cause: issuer\)/;
      await eventually("only those two count", async () => verdict.test(await checkAll(old, 1)));
      await withdraws(node);
      assert.match(await run(["status"]), /moim\s+undrain\s+node1/);
      assert.match((await http(node.admin, "/metrics")).text, /^moim_problem\{kind="refusals"\} 1$/m);
      assert.match(node.log(), /fails its deploy check.*"bot"/);
      closeAll();
    });

    await step("no serving node is reloaded, and reloading the faulty one changes nothing", async () => {
      const repeated = await run(["upgrade", node.name], 1);
      const refused = await run(["upgrade", old.name], 3);
      assert.match(refused, /node2 was not upgraded.*on node1.*--allow-refusals/s);
      assert.match(repeated, /cause: issuer\), before a reload that changed nothing/);
    });

    await step("the end of a drain does not end the withdrawal", async () => {
      await run(["drain", node.name]);
      assert.match(await run(["undrain", node.name]), /^node1 is no longer draining, but is not ready/);
      assert.equal(await readiness(node), "cannot_admit");
    });

    await step("moim undrain does", async () => {
      assert.match(await run(["undrain", node.name]), /^node1 is in service again: its withdrawal is overridden/);
      assert.equal(await readiness(node), "ready");
      await checkAll(old, 0);
    });
  }),
);

test(
  "a verdict withdraws one node, but not the last one with capacity, and one override is enough",
  withTokens({ "limits.connections": 8 }, async ({ cluster, sign, step }) => {
    const [first, second, old] = cluster.nodes;
    const run = (...args) => moim([...args, ...adminOf(old)]);
    const refuseUsers = async (node) => {
      await change(cluster, node, { MOIM_JWT_ISSUER: "typo" });
      return USERS.map((user) => new Client(node.url, { auth: sign(user) }));
    };
    await refuseUsers(first);
    await withdraws(first);
    closeAll();

    await step("the second faulty node warns, fails the gate and sends users elsewhere", async () => {
      const clients = await refuseUsers(second);
      await eventually("it has a verdict", () => hasVerdict(second));
      await nextReports(cluster, second);
      assert.deepEqual([await readiness(first), await readiness(second)], ["cannot_admit", "ready"]);
      assert.match(await run("status"), /known\s+users\s+were\s+refused[^]*moim\s+undrain\s+node2/);
      assert.match(await checkAll(old, 1), /on node2, 3 of 3 known users/);
      sendTo(old, clients);
      await Promise.all(clients.map((client) => client.waitReady()));
    });

    await step("the first returns while the others are full, and the second takes its place", async () => {
      const fill = (node, iss) => {
        for (let nth = 0; nth < 9; nth++) new Client(node.url, { auth: sign(`user${nth % 2}`, { iss }) });
      };
      fill(old, ISSUER);
      fill(second, "typo");
      await cluster.ready(first);
      await eventually("the second withdraws", async () =>
        /^cannot_admit/m.test((await http(second.admin, "/readyz?verbose")).text),
      );
      closeAll();
      await withdraws(second);
    });

    await step("undrain at a node without a verdict overrides nothing else", async () => {
      await run("undrain", old.name);
      await nextReports(cluster, second);
      assert.equal(await readiness(second), "cannot_admit");
    });

    await step("an override at the node that has stayed ready applies to both, and survives restarts", async () => {
      assert.match(await run("undrain", first.name), /^node1 stays in service: its failed deploy check is overridden/);
      await eventually("the second has no verdict", async () => !(await hasVerdict(second)));
      await cluster.ready(second);
      await nextReports(cluster, old);
      await Promise.all([first, second].map((node) => node.kill9()));
      first.start();
      second.start();
      await cluster.allReady();
      await nextReports(cluster, first);
      const clients = USERS.map((user) => new Client(first.url, { auth: sign(user) }));
      await eventually("the users are refused", () => clients.every(({ connects }) => connects.length >= 2));
      await nextReports(cluster, first);
      await checkAll(old, 0);
    });
  }),
);

test(
  "behind haproxy.cfg, users get past a second faulty node, although it has the fewest connections",
  withTokens({ path: PATH }, async ({ cluster, sign, step, cleanup }) => {
    const [first, second, old] = cluster.nodes;
    const haproxy = await Haproxy.start(cluster, { mode: "offered" });
    cleanup(() => haproxy.close());
    const connect = (url, user, options) =>
      new Client(url, { auth: sign(user), path: PATH, extraHeaders: { origin: ORIGIN }, ...options });
    await Promise.all(["r1", "r2", "r3", "r4", "r5", "r6"].map((user) => connect(old.url, user).waitReady()));

    for (const env of [{ MOIM_JWT_ISSUER: "typo" }, { MOIM_PATH: "/typo" }, { MOIM_ORIGINS: "https://typo.example" }])
      await step(Object.keys(env)[0], async () => {
        for (const node of [first, second]) {
          await change(cluster, node, env);
          const clients = USERS.map((user) => connect(node.url, user));
          await eventually("it has a verdict", () => hasVerdict(node));
          for (const client of clients) client.close();
        }
        const ways = [["websocket"], ["polling", "websocket"]];
        const clients = ways.flatMap((transports) => USERS.map((user) => connect(haproxy.url, user, { transports })));
        await Promise.all(clients.map((client) => client.waitReady()));
        const words = async () => (await Promise.all([first, second].map(readiness))).sort().join();
        await eventually("one of the two is ready", async () => (await words()) === "cannot_admit,ready");
        for (const client of clients) client.close();
      });
  }),
);

test(
  "a trial exposes a faulty green node, and its verdict outlasts the blue nodes",
  withTokens({}, async ({ cluster, sign }) => {
    const fleet = new Fleet(cluster);
    const blue = fleet.running;
    const [a, b] = blue;
    const run = (...args) => moim([...args, ...adminOf(a)]);
    const clients = await Promise.all(USERS.map((user) => Client.ready(a.url, { auth: sign(user) })));
    const faulty = { ...TAKE_VOTES, "jwt-issuer": "typo" };
    await areOldEnough(cluster, a);
    const [first] = await fleet.launch(1, faulty);
    await nextReports(cluster, first);

    sendTo(first, clients);
    await run("drain", a.name);
    await withdraws(first);
    sendTo(b, clients);
    await eventually("the clients are back", () => clients.every((client) => client.last.node === b.name));
    await run("undrain", a.name);
    assert.match(await checkAll(a, 1), /on node4, \d of \d known users/);
    assert.deepEqual(await fleet.members("voter"), namesOf(blue));
    closeAll();

    for (const node of blue) await cluster.restart(node);
    await nextReports(cluster, first);
    const latecomer = new Client(first.url, { auth: sign("dan") });
    await eventually("a user may still retry, since blue has only restarted", () => latecomer.connects.length >= 2);
    assert.deepEqual(latecomer.finals, []);
    latecomer.close();

    await fleet.launch(2, faulty);
    await fleet.terminate(blue);
    await cluster.ready(first);
    await nextReports(cluster, first);
    assert.match(await checkAll(first, 1), /on node4, \d of \d known users/);
  }),
);

/// Runs the guide's `refresh.sh` on the running nodes. Its `replace_instance` and `sleep` call the functions in `group`, and each
/// reply updates `MOIM_NODES`, as the DNS name would.
async function refresh(fleet, group) {
  const addresses = () => fleet.running.map(({ admin }) => `127.0.0.1:${admin}`).join();
  const script = `
    moim() { if [ "$2" = --json ]; then "$MOIM_BIN" "$@"; else "$MOIM_BIN" "$@" >&2; fi; }
    replace_instance() { echo replace "$1"; read -r MOIM_NODES; }
    sleep() { echo pause; read -r MOIM_NODES; }
    ${codeTitled(["operate/replace-machines.md"], "refresh.sh")}`;
  const env = { ...process.env, MOIM_BIN: BIN, MOIM_NODES: addresses() };
  const shell = spawn("sh", ["-c", script], { env });
  const ended = Promise.all([once(shell, "exit"), text(shell.stderr)]);
  try {
    for await (const line of createInterface(shell.stdout)) {
      const [action, name] = line.split(" ");
      await group[action](fleet.running.find((node) => node.name === name));
      shell.stdin.write(`${addresses()}\n`);
    }
  } finally {
    shell.stdin.end();
  }
  const [[code], output] = await ended;
  return { code, output };
}

test(
  "the guide's refresh of an autoscaling group halts at the first bad machine, and rolls out a good image",
  withTokens({}, async ({ cluster, sign, step, cleanup }) => {
    const fleet = new Fleet(cluster);
    const url = await fleet.startBalancer(cleanup);
    const connect = (_, nth) => Client.ready(url, { auth: sign(`user${nth}`), transports: ["websocket"] });
    const clients = await Promise.all(Array.from({ length: 30 }, connect));
    const isServed = ({ socket, last }) => socket.connected && fleet.running.some(({ name }) => name === last.node);
    const groupWith = (image) => ({
      async replace(node) {
        await fleet.launch(1, { ...TAKE_VOTES, ...image });
        await fleet.terminate([node]);
      },
      async pause() {
        await eventually("every user is served", () => clients.every(isServed));
        await nextReports(cluster, fleet.running.at(-1));
      },
    });
    await areOldEnough(cluster, fleet.running[0]);

    await step("a bad image, although the first machine has no client to try it", async () => {
      const [empty] = fleet.running;
      await moim(["drain", empty.name, ...adminOf(empty)]);
      await moim(["undrain", empty.name, ...adminOf(empty)]);
      await eventually("the others serve everyone", () =>
        clients.every((client) => isServed(client) && client.last.node !== empty.name),
      );

      const { code, output } = await refresh(fleet, groupWith({ "jwt-issuer": "typo" }));
      assert.equal(code, 1, output);
      assert.match(output, /on node4, \d+ of \d+ known users were refused \(cause: issuer\)/);
      assert.match(namesOf(fleet.running).join(), /^node1,node[23],node4$/);
      assert.ok(clients.every(isServed));
    });

    await step("the faulty machine is a voter and stays live, until the old image replaces it", async () => {
      const faulty = fleet.running.at(-1);
      await withdraws(faulty);
      await fleet.hasVoters(fleet.running);
      assert.equal((await http(faulty.client, "/livez")).status, 200);
      const group = groupWith({});
      await group.replace(faulty);
      await group.pause();
    });

    await step("a good image", async () => {
      const { code, output } = await refresh(fleet, groupWith({ "jwt-issuer": ISSUER }));
      assert.equal(code, 0, output);
      assert.deepEqual(namesOf(fleet.running), ["node6", "node7", "node8"]);
      await fleet.hasVoters(fleet.running);
    });
  }),
);

test(
  "a node is judged only if it has changed, as by another secret for the backend",
  withCluster({ start: false }, async ({ cluster, cleanup }) => {
    const [node, old] = cluster.nodes;
    const backend = await SignedBackend.start(cluster.folder);
    cleanup(() => backend.close());
    backend.check = () => refusal("forbidden");
    const settings = {
      "backend.url": backend.url,
      "backend.check": "message,react",
      "backend.secret-file": backend.secretFile,
    };
    cluster.settings = { ...cluster.settings, ...settings };
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const write = async (user) => {
      const client = await Client.ready(node.url, { user });
      await client.ok("join", "lobby");
      assert.equal((await client.request("message", { room: "lobby", text: "hello" })).ok, false);
      client.close();
    };

    await change(cluster, node, {});
    await Promise.all(USERS.map(write));
    await nextReports(cluster, node);
    await checkAll(old, 0);

    const otherSecret = join(cluster.folder, "other.secret");
    writeFileSync(otherSecret, newWebhookSecret());
    await change(cluster, node, { MOIM_BACKEND_SECRET_FILE: otherSecret });
    await Promise.all(USERS.map(write));
    await withdraws(node);
  }),
);

test(
  "a wrong key withdraws a node, although no client sends a session",
  withTokens({}, async ({ cluster, sign }) => {
    const [node, old] = cluster.nodes;
    const wrongKey = join(cluster.folder, "wrong.secret");
    writeFileSync(wrongKey, newSecret());
    let attempts = 0;
    const freshToken = (user) => (send) => send({ ...sign(user, { jti: attempts++ }), csr: false });
    const clients = await Promise.all(USERS.map((user) => Client.ready(old.url, { auth: freshToken(user) })));
    await change(cluster, node, { MOIM_JWT_KEYS: wrongKey });
    moveTo(node, clients);
    await withdraws(node);
    assert.match(await checkAll(old, 1), /known users were refused \(cause: signature\)/);
    sendTo(old, clients);
    await Promise.all(clients.map((client) => client.waitReady(2)));
  }),
);

test(
  "sessions withdraw a node with another hook, unless the old nodes refuse them too",
  withCluster({ auth: "hook", start: false }, async ({ cluster, cleanup }) => {
    const [node, old] = cluster.nodes;
    const hook = await Backend.start();
    cleanup(() => hook.close());
    const { answer } = hook;
    hook.answer = (request) =>
      request.path.endsWith("/staging") || !request.auth.name ? { status: 401, body: {} } : answer(request);
    cluster.settings = { ...cluster.settings, "hook.url": hook.url };
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const clients = await Promise.all(USERS.map((name) => Client.ready(old.url, { auth: { name } })));
    await change(cluster, node, { MOIM_HOOK_URL: `${hook.url}/staging` });

    // Their sessions have a cached response of the old hook.
    moveTo(node, clients);
    await withdraws(node);
    assert.match(await checkAll(old, 1), /known users were refused \(cause: application\)/);

    for (const { socket } of clients) socket.auth = {};
    sendTo(old, clients);
    await cluster.ready(node);
  }),
);

test(
  "a changed node withdraws if it turns away the usual handshake, or refuses every message",
  withCluster({ settings: { path: PATH, origins: ORIGIN } }, async ({ cluster, cleanup, step }) => {
    const [node, old] = cluster.nodes;
    const options = { path: PATH, extraHeaders: { origin: ORIGIN } };
    const residents = await Promise.all(USERS.map((user) => Client.ready(old.url, { user, ...options })));
    for (const client of residents) await client.ok("join", "lobby");

    /// Changes the node, lets each user `act` there, and expects a verdict.
    const isFound = (name, env, verdict, act = () => {}) =>
      step(name, async () => {
        await change(cluster, node, env);
        const clients = USERS.map((user) => new Client(node.url, { user, ...options }));
        await Promise.all(clients.map(act));
        await withdraws(node);
        assert.match(await checkAll(old, 1), verdict);
        for (const client of clients) client.close();
      });
    const request = (event, payload) => async (client) => {
      await client.waitReady();
      await client.request(event, payload);
    };
    const write = request("message", { room: "lobby", text: "x".repeat(2000) });
    const backend = await SignedBackend.start(cluster.folder);
    cleanup(() => backend.close());
    backend.check = () => refusal("forbidden");
    const checkedBy = (url) => ({
      MOIM_BACKEND_URL: url,
      MOIM_BACKEND_CHECK: "message,react",
      MOIM_BACKEND_SECRET_FILE: backend.secretFile,
    });

    await isFound("path", { MOIM_PATH: `${PATH}s` }, /at the path "\/api\/ws".*\(cause: path\)/);
    await isFound("origin", { MOIM_ORIGINS: "https://chat.exampel" }, /from the origin "https:\/\/chat.example"/);
    await isFound("namespace", { MOIM_NAMESPACES: "/chat" }, /to the namespace "\/"/);
    const proxyProtocol = { MOIM_PROXY_PROTOCOL: "true", MOIM_TRUSTED_PROXIES: "127.0.0.1" };
    await isFound("protocol", proxyProtocol, /without a PROXY header/);
    await isFound("a low limit", { MOIM_LIMITS_TEXT: "1KiB" }, /3 of 3 users .* refused \(cause: too_large\)/, write);
    await isFound("a backend that refuses", checkedBy(backend.url), /3 of 3 users .* \(cause: forbidden\)/, write);
    await isFound("a backend that is down", checkedBy(await deadUrl()), /3 of 3 users .* \(cause: backend\)/, write);
    const rejoin = request("join", "lobby");
    await isFound("members' joins", { MOIM_RIGHTS_ROOMS: "kitchen" }, /3 of 3 users .* \(cause: forbidden\)/, rejoin);

    await step("CONNECTs that are too large to be read", async () => {
      await change(cluster, node, { MOIM_LIMITS_TEXT: "1KiB", MOIM_LIMITS_PACKET: "16KiB" });
      new Client(node.url, { ...options, auth: { user: "ada", profile: "x".repeat(20_000) } });
      await withdraws(node);
      assert.match(await checkAll(old, 1), /no user was admitted.*\(cause: no_reply\)/);
    });
  }),
);

test(
  "a node without a worker withdraws until one is ready",
  withWorkers({ settings: { "workers.namespaces": "/other" } }, async ({ cluster, app }) => {
    const [node] = cluster.nodes;
    await change(cluster, node, { MOIM_WORKERS_NAMESPACES: "*" });
    USERS.forEach(() => app.client());
    await withdraws(node);
    assert.match(await checkAll(node, 1), /none is ready \(cause: no_worker\)/);

    await moim(["upgrade", "--allow-refusals", node.name, ...adminOf(node)]);
    await withdraws(node);

    // No client is left that could show that the node works again.
    await app.close();
    await app.start("chat");
    await cluster.ready(node);
  }),
);

test(
  "the sessions of a worker count if its middleware or the node refuses them",
  withWorkers({ settings: { "trusted-proxies": "127.0.0.1" } }, async ({ cluster, app, step }) => {
    const [node, old] = cluster.nodes;
    await app.start("allowlist");
    const extraHeaders = { "x-forwarded-for": "192.0.2.1" };
    const clients = USERS.map(() => app.client("/", { server: old, extraHeaders }));
    await Promise.all(clients.map((client) => client.received("welcome")));

    for (const [cause, env] of [
      ["application", { MOIM_TRUSTED_PROXIES: "127.0.0.2" }],
      ["namespace", { MOIM_WORKERS_NAMESPACES: "/other", MOIM_NAMESPACES: "/chat" }],
    ]) {
      await step(cause, async () => {
        await change(cluster, node, env);
        moveTo(node, clients);
        await withdraws(node);
        const verdict = new RegExp(`3 of 3 known users were refused \\(cause: ${cause}\\)`);
        await eventually("all users are counted", async () => verdict.test(await checkAll(old, 1)));
        sendTo(old, clients);
        await Promise.all(clients.map((client) => client.connected()));
        assert.ok(clients.every(({ socket }) => socket.recovered));
      });
    }
  }),
);

test(
  "--check-all fails while one follower cannot reach the other",
  withCluster({ links: true }, async ({ cluster }) => {
    const leader = await cluster.leader();
    const [from, to] = cluster.others(leader);
    cluster.link(from, to).cut();
    const isReported = async () => (await checkAll(leader, 1)).includes(`${from.name}: it cannot reach ${to.name}`);
    await eventually("the check fails", isReported);
    assert.match(await moim(["rolling-restart", "--in-place", ...adminOf(leader)], { code: 3 }), /cannot reach/);
    cluster.link(from, to).heal();
    await eventually("the check passes", () => checkAll(leader, 0).then(() => true));
  }),
);

test(
  "--check-all names the remedy for three nodes with one voter",
  withCluster({ start: false }, async ({ cluster }) => {
    const [first] = cluster.nodes;
    for (const node of cluster.nodes) {
      node.join = [];
      if (node !== first) node.addresses = { join: cluster.join[0] };
      node.start();
      await cluster.ready(node);
    }
    const output = await checkAll(first, 1);
    assert.match(output, /3 nodes but only 1 voter/);
    assert.match(
      await moim(["rolling-restart", "--restart", "false {name}", ...adminOf(first)], { code: 3 }),
      /moim node promote node2/,
    );
    for (const [, command] of output.matchAll(/"moim (.*?)"/g)) {
      await eventually(`${command} succeeds`, () => moim([...command.split(" "), ...adminOf(first)]));
    }
    await checkAll(first, 0);
  }),
);
