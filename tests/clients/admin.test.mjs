// Requests of operators: the answers, the state's index in each answer, and callers that the port refuses.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { secret as known } from "./harness/secrets.mjs";
import { newSecret, token } from "./harness/tokens.mjs";
import { eventually } from "./harness/wait.mjs";

const READS = ["/v1/cluster", "/v1/rooms", "/v1/sids", "/v1/state", "/v1/state/hash"];

function assertInverse({ sids, rooms }) {
  const pairs = (map, flip) =>
    Object.entries(map).flatMap(([key, values]) => values.map((value) => (flip ? `${value} ${key}` : `${key} ${value}`))).sort();
  assert.deepEqual(pairs(sids, false), pairs(rooms, true));
  for (const [room, members] of Object.entries(rooms)) assert.ok(members.length > 0, `${room} is empty and listed`);
}

test("admin", { timeout: 300_000 }, withCluster({}, async ({ cluster, step }) => {
  const [one, two, three] = cluster.nodes;
  const encoded = encodeURIComponent;
  const room = `${unique("room")} é/?&`;
  const alice = await Client.ready(one.url, { user: unique("alice") });
  const bob = await Client.ready(two.url, { user: unique("bob") });
  for (const client of [alice, bob]) await client.ok("join", room);

  await step("livez and readyz say one word", async () => {
    for (const node of cluster.nodes) {
      for (const port of [node.admin, node.client]) {
        for (const path of ["/livez", "/readyz"]) {
          const { status, text } = await http(port, path);
          assert.equal(status, 200);
          assert.match(text.trim(), /^\w+$/);
        }
      }
      assert.equal((await http(node.admin, "/readyz?verbose")).status, 200);
    }
  });

  await step("every read says up to which index it is, and how it was read", async () => {
    const paths = [...READS, `/v1/rooms/${encoded(room)}`, `/v1/sids/${alice.last.sid}`, `/v1/users/${alice.user}`];
    for (const path of paths) {
      for (const consistency of ["local", "linearizable"]) {
        const answer = await cluster.admin(three, `${path}?consistency=${consistency}`);
        assert.ok(Number.isInteger(answer.applied) && answer.applied > 0, `${path}: applied ${answer.applied}`);
        assert.equal(answer.consistency, consistency, path);
      }
      assert.equal((await cluster.admin(three, path)).consistency, "local", path);
      assert.equal((await http(three.admin, `${path}?consistency=maybe`)).status, 400, path);
    }
  });

  await step("the cluster: three voters, one leader, the same on every node", async () => {
    const leaders = new Set();
    for (const node of cluster.nodes) {
      const answer = await cluster.admin(node, "/v1/cluster?consistency=linearizable");
      assert.deepEqual(answer.nodes.map(({ name }) => name).sort(), ["node1", "node2", "node3"]);
      for (const row of answer.nodes) {
        assert.equal(row.role, "voter");
        assert.equal(row.ready, true, JSON.stringify(row));
      }
      leaders.add((await cluster.leader(node)).name);
    }
    assert.equal(leaders.size, 1);
  });

  await step("rooms, a room, a sid and a user agree with each other", async () => {
    for (const node of cluster.nodes) {
      const fresh = "consistency=linearizable";
      const rooms = await cluster.admin(node, `/v1/rooms?${fresh}&prefix=${encoded(room)}`);
      assert.equal(rooms.rooms.length, 1);
      const text = JSON.stringify(await cluster.admin(node, `/v1/rooms/${encoded(room)}?${fresh}`));
      for (const word of [alice.user, bob.user, alice.last.sid, bob.last.sid, "node1", "node2"]) assert.ok(text.includes(word), `${word} in ${text}`);
      const sid = await cluster.admin(node, `/v1/sids/${alice.last.sid}?${fresh}`);
      assert.equal(sid.user, alice.user);
      assert.equal(sid.node, "node1");
      assert.deepEqual(sid.rooms, [room]);
      assert.equal(sid.attached, true);
      const user = JSON.stringify(await cluster.admin(node, `/v1/users/${bob.user}?${fresh}`));
      assert.ok(user.includes(bob.last.sid) && user.includes(JSON.stringify(room)), user);
      const mine = (await cluster.admin(node, `/v1/sids?${fresh}&user=${alice.user}`)).sids;
      assert.deepEqual(mine.map((row) => row.sid), [alice.last.sid]);
    }
  });

  await step("no secret is shown", async () => {
    const pid = alice.raw.map((packet) => /"pid":"([^"]+)"/.exec(packet)?.[1]).find(Boolean);
    const secrets = [pid, alice.manager.engine.id];
    for (const path of [`/v1/sids/${alice.last.sid}`, "/v1/sids", "/v1/state", `/v1/users/${alice.user}`]) {
      const { text } = await http(one.admin, path);
      for (const secret of secrets) assert.ok(secret && !text.includes(secret), `${path} shows a secret`);
    }
  });

  await step("the maps are mutual inverses, and equal on all nodes", async () => {
    const states = [];
    for (const node of cluster.nodes) {
      const state = await cluster.admin(node, "/v1/state?consistency=linearizable");
      assertInverse(state);
      assert.deepEqual([...state.rooms[room]].sort(), [alice.last.sid, bob.last.sid].sort());
      assert.deepEqual([...state.members[room]].sort(), [alice.user, bob.user].sort());
      states.push({ sids: state.sids, rooms: state.rooms, members: state.members });
    }
    assert.deepEqual(states[1], states[0]);
    assert.deepEqual(states[2], states[0]);
    await cluster.stateHashes();
  });

  await step("a linearizable read sees what was acknowledged before it, on any node", async () => {
    for (let i = 0; i < 10; i++) {
      const fresh = unique("fresh");
      await alice.ok("join", fresh);
      const node = cluster.nodes[i % 3];
      const { members } = await cluster.admin(node, "/v1/state?consistency=linearizable");
      assert.deepEqual(members[fresh], [alice.user]);
      await alice.ok("leave", fresh);
    }
  });

  await step("lists are paged", async () => {
    const prefix = unique("page");
    const names = Array.from({ length: 7 }, (_, i) => `${prefix}-${i}`);
    for (const name of names) await bob.ok("join", name);
    const seen = [];
    let after = "";
    for (let pages = 0; pages < 10; pages++) {
      const path = `/v1/rooms?consistency=linearizable&limit=3&prefix=${prefix}${after}`;
      const answer = await cluster.admin(three, path);
      assert.ok(answer.rooms.length <= 3);
      seen.push(...answer.rooms.map((row) => row.room ?? row.name));
      if (!answer.next) break;
      after = `&after=${encoded(answer.next)}`;
    }
    assert.deepEqual(seen, names);
  });

  await step("a state that is too large for one read is sent whole", async () => {
    const [crowd, prefix] = [unique("crowd"), unique("one")];
    const users = Array.from({ length: 1010 }, (_, i) => `${prefix}-${String(i).padStart(4, "0")}`);
    const join = (user) => http(one.admin, `/v1/users/${user}/join`, { method: "POST", body: { room: crowd } });
    for (let i = 0; i < users.length; i += 101) {
      for (const { status } of await Promise.all(users.slice(i, i + 101).map(join))) assert.equal(status, 200);
    }
    const state = await cluster.admin(three, "/v1/state?consistency=linearizable");
    assertInverse(state);
    assert.deepEqual([state.members[crowd], state.rooms[crowd]], [users, undefined]);
    assert.ok(alice.last.sid in state.sids && state.applied <= (state.until ?? state.applied));
    const page = await cluster.admin(three, `/v1/users?limit=1000&prefix=${prefix}`);
    assert.deepEqual([page.users.map(({ user }) => user), page.next], [users.slice(0, 1000), users[999]]);
    assert.equal((await cluster.admin(three, `/v1/rooms/${crowd}?limit=1000`)).users.length, 1000);
  });

  await step("a missing thing is 404, in the shape of every error", async () => {
    const paths = ["/v1/nothing", "/v1/rooms/no-such-room", "/v1/sids/no-such-sid", "/v1/users/no-such-user", "/v1/state/hash?index=999999999"];
    for (const path of paths) {
      const { status, json } = await http(one.admin, path);
      assert.equal(status, 404, path);
      assert.equal(typeof json?.error?.code, "string", path);
      assert.equal(typeof json.error.message, "string", path);
    }
    const { status, json } = await http(one.admin, "/v1/rooms?limit=many");
    assert.equal(status, 400);
    assert.equal(typeof json.error.code, "string");
  });

  await step("without a token only this machine's own tools get in", async () => {
    const ask = async (headers, method = "GET", path = "/v1/cluster") => (await http(one.admin, path, { method, headers })).status;
    const host = `127.0.0.1:${one.admin}`;
    for (const good of [{}, { host }, { host: `localhost:${one.admin}` }, { host: `[::1]:${one.admin}` }]) {
      assert.equal(await ask(good), 200, JSON.stringify(good));
    }
    const own = { host, origin: `http://${host}`, "sec-fetch-site": "same-origin" };
    assert.equal(await ask(own), 200);
    const bad = [
      { host: "moim.example" },
      { host: "127.0.0.1.moim.example" },
      { host: `localhost.example:${one.admin}` },
      { host, origin: "http://moim.example" },
      { host, origin: "null" },
      { host, origin: `http://127.0.0.1:${one.client}` },
      { host, origin: `http://127.0.0.1.moim.example:${one.admin}` },
      { host, "sec-fetch-site": "cross-site" },
    ];
    for (const headers of bad) {
      assert.equal(await ask(headers), 403, JSON.stringify(headers));
      assert.equal(await ask(headers, "POST", "/v1/drain"), 403, JSON.stringify(headers));
    }
    assert.equal((await http(one.client, "/readyz")).status, 200, "nothing was drained by that");
    assert.notEqual((await http(one.client, "/v1/cluster")).status, 200, "the client port has no admin routes");
  });

  await step("a lost socket is counting down, then found attached elsewhere", async () => {
    const carol = await Client.ready(three.url, { user: unique("carol"), reconnection: false });
    const { sid } = carol.last;
    const row = () => cluster.admin(two, `/v1/sids/${sid}?consistency=linearizable`);
    assert.equal((await row()).attached, true);
    carol.dropTransport();
    await eventually("counting down", async () => (await row()).attached === false);
    carol.socket.connect();
    await carol.waitReady(2);
    assert.equal((await row()).attached, true);
    assert.equal(carol.last.sid, sid);
  });
}));

const folder = mkdtempSync(join(tmpdir(), "moim-admin-"));
after(() => rmSync(folder, { recursive: true }));

const secret = newSecret();
const made = spawnSync(BIN, ["token", "admin", "--role", "operate", "--name", "ada"], { encoding: "utf8", timeout: 60_000 });
const [operator, line] = made.stdout.split("\n");
known(operator);
writeFileSync(join(folder, "jwt.secret"), secret);
writeFileSync(join(folder, "operators"), line);
const settings = { namespaces: "/,/normal-chat", "jwt.keys": join(folder, "jwt.secret"), "admin-tokens-file": join(folder, "operators") };

test("what an operator does to a user holds on all nodes", { timeout: 300_000 }, withCluster({ auth: "jwt", settings, trace: true }, async ({ cluster, step }) => {
  const [one, two, three] = cluster.nodes;
  const auth = (user) => ({ token: token(secret, { sub: user, rooms: ["own-*"], exp: Date.now() / 1000 + 600 }) });
  const client = (node, user, options) => Client.ready(node.url, { user, auth: auth(user), ...options });
  const ask = (path, method = "GET", body) => http(three.admin, path, { method, body, headers: { authorization: `Bearer ${operator}` } });
  const act = async (user, what, body) => {
    const { status, json, text } = await ask(`/v1/users/${user}/${what}`, "POST", body);
    assert.equal(status, 200, text);
    assert.equal(json.ok, true);
    return json;
  };
  /// Waits until the server has disconnected them, and sees that they stay away.
  const disconnected = async (clients) => {
    await eventually("disconnected", () => clients.every(({ socket }) => !socket.connected), { every: 5 });
    for (const { outages, socket } of clients) {
      assert.equal(outages.at(-1).reason, "io server disconnect");
      assert.equal(socket.active, false, "a stock client does not come back by itself");
    }
  };
  /// The error that a refused client gets.
  const refusal = async (node, user) => {
    const refused = new Client(node.url, { user, auth: auth(user) });
    const error = await new Promise((resolve, reject) => {
      refused.socket.on("connect_error", resolve);
      refused.socket.on("connect", () => reject(new Error(`${user} is let in`)));
    });
    assert.equal(refused.socket.active, false, "it does not try again by itself");
    refused.close();
    return [error.message, error.data.reason];
  };

  await step("disconnected clients stay away, and begin anew when their page connects again", async () => {
    const user = unique("ann");
    const other = await client(two, unique("bob"));
    const all = [await client(one, user), await client(two, user), await client(three, user, { ns: "/normal-chat" })];
    all.push(await client(one, user, { transports: ["polling"], upgrade: false }));
    await all[0].ok("join", `own-${user}`);
    const before = all[0].last.sid;
    assert.equal((await act(user, "disconnect")).sessions, all.length);
    await disconnected(all);
    assert.equal(other.socket.connected, true);
    all[0].socket.connect();
    const ready = await all[0].waitReady(2);
    assert.notEqual(ready.sid, before);
    assert.deepEqual([ready.recovered, ready.rooms], [false, [`own-${user}`]], "the user is still a member");
  });

  await step("with reconnect they come back, and miss nothing", async () => {
    const user = unique("ann");
    const room = `own-${user}`;
    const all = [await client(one, user), await client(two, user)];
    for (const each of all) await each.ok("join", room);
    assert.equal((await act(user, "disconnect", { reconnect: true })).sessions, 2);
    for (const each of all) {
      const ready = await each.waitReady(2);
      assert.equal(ready.recovered, true);
      assert.deepEqual(each.finals, [], "nothing told it to stay away");
    }
    await all[0].ok("message", { room, text: "here" });
    await all[1].next("message", ({ text }) => text === "here");
  });

  const banned = unique("eve");
  await step("a banned user is out, and is refused on each node, also after a restart of all", async () => {
    const all = [await client(one, banned), await client(two, banned)];
    // This one is without a connection at that moment, and comes back with the secret of its session.
    const away = await client(three, banned, { reconnection: false });
    const refused = new Promise((resolve) => away.socket.on("connect_error", resolve));
    away.dropTransport();
    const begun = Date.now();
    const { until } = await act(banned, "ban", { reason: "spam", for: "1h" });
    assert.ok(until >= begun + 3_600_000 && until <= Date.now() + 3_600_000, `until ${until}`);
    away.socket.connect();
    await disconnected(all);
    const { message, data } = await refused;
    assert.deepEqual([message, data, away.socket.active], ["banned", { reason: "spam" }, false]);
    for (const node of cluster.nodes) assert.deepEqual(await refusal(node, banned), ["banned", "spam"], node.name);

    await Promise.all(cluster.nodes.map((node) => node.term()));
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    for (const node of cluster.nodes) assert.deepEqual(await refusal(node, banned), ["banned", "spam"], node.name);
    assert.deepEqual((await ask("/v1/bans")).json.bans, [{ user: banned, until, reason: "spam" }]);
    assert.deepEqual((await ask(`/v1/users/${banned}`)).json.banned, { until, reason: "spam" });
  });

  await step("a ban meets who is meant, or says that it meets nobody", async () => {
    const user = unique("José");
    const here = await client(one, user);
    const made = await act(encodeURIComponent(user.normalize("NFD")), "ban");
    assert.deepEqual([made.sessions, made.warning], [1, undefined]);
    await disconnected([here]);
    const nobody = unique("nobody");
    assert.match((await act(nobody, "ban")).warning, /this name has no session and no room/);
    for (const name of [encodeURIComponent(user), nobody]) await act(name, "unban");
    assert.deepEqual((await ask("/v1/bans")).json.bans.map((ban) => ban.user), [banned]);
  });

  await step("a ban ends when an operator or the time says so", async () => {
    await act(banned, "unban");
    await client(one, banned);
    const user = unique("eve");
    await act(user, "ban");
    assert.deepEqual(await refusal(two, user), ["banned", "an operator has banned this user"]);
    const { until } = await act(user, "ban", { for: "500ms" });
    await eventually("the ban is over", async () => (await ask("/v1/bans")).json.bans.length === 0);
    assert.ok(Date.now() >= until, "and not too early");
    await client(two, user);
  });

  await step("moim user does the same from a terminal", async () => {
    const user = unique("eve/\u{fc} %");
    const moim = (...args) => {
      const env = { ...process.env, MOIM_ADMIN: `127.0.0.1:${three.admin}`, MOIM_TOKEN: operator };
      const { status, stdout, stderr } = spawnSync(BIN, ["user", ...args], { env, encoding: "utf8", timeout: 60_000 });
      assert.equal(status, 0, stderr);
      return stdout;
    };
    const here = await client(one, user);
    assert.equal(moim("join", user, "desk"), `${user} is a member of desk, which has 1 member.\n`);
    await here.next("joined", ({ room }) => room === "desk");
    assert.match(moim("leave", user, "desk"), /is no longer in desk/);
    assert.equal(moim("ban", user, "--for", "1h", "--reason", "spam"), `${user} is banned for 1h; 1 session ended.\n`);
    await disconnected([here]);
    assert.deepEqual(await refusal(two, user), ["banned", "spam"]);
    assert.equal(moim("unban", user), `${user} is not banned.\n`);
    const again = await client(two, user);
    assert.match(moim("disconnect", user), /1 session ended/);
    await disconnected([again]);
  });

  await step("a membership that an operator gave needs no right of the token", async () => {
    const [user, room] = [unique("ann"), unique("news")];
    const all = [await client(one, user), await client(two, user)];
    assert.equal((await all[0].request("join", room)).error.code, "forbidden");
    assert.equal((await act(user, "join", { room })).count, 1);
    for (const each of all) await each.next("joined", (joined) => joined.room === room && joined.user === user, { every: 5 });
    await all[0].ok("message", { room, text: "hello" });
    await all[1].next("message", ({ text }) => text === "hello");
    assert.equal((await all[1].ok("history", { room })).messages.length, 1);

    // The membership is still there after a recovery, and the client gets the messages that it missed.
    all[1].dropTransport();
    await all[0].ok("message", { room, text: "again" });
    const ready = await all[1].waitReady(2);
    assert.deepEqual([ready.recovered, ready.rooms], [true, [room]]);
    await all[1].next("message", ({ text }) => text === "again");

    await act(user, "leave", { room });
    // Each node applies the command at its own time, and until then answers a message with another error.
    for (const each of all) await eventually("out", async () => (await each.ok("rooms")).rooms.length === 0, { every: 5 });
    assert.equal((await all[0].request("message", { room, text: "late" })).error.code, "forbidden");
    assert.equal((await ask(`/v1/users/${user}/leave`, "POST", { room })).status, 409);
  });

  await step("bad input is refused with what to write", async () => {
    const bad = [
      ["ban", { for: "soon" }, /10m or 7d/],
      ["ban", { for: "0s" }, /longer/],
      ["ban", { reason: "x".repeat(1025) }, /1024/],
      ["ban", { until: 5 }, /until/],
      ["disconnect", { reconect: true }, /reconnect/],
      ["join", undefined, /lobby/],
      ["join", { room: "" }, /./],
    ];
    for (const [what, body, why] of bad) {
      const { status, json } = await ask(`/v1/users/ann/${what}`, "POST", body);
      assert.equal(status, 400, `${what} ${JSON.stringify(body)}`);
      assert.match(json.error.message, why);
    }
    assert.equal((await ask("/v1/users/ann/join?ns=/nowhere", "POST", { room: "a" })).status, 404);
  });

  await step("each change is one line of the log", async () => {
    const log = cluster.nodes.map((node) => node.log()).join("");
    const lines = log.split("\n").filter((text) => text.includes("moim::audit") && text.includes(`/v1/users/${banned}/ban`));
    assert.equal(lines.length, 1, lines.join("\n"));
    for (const part of ["ada", "from=127.0.0.1:", "POST", "1h", "200"]) assert.ok(lines[0].includes(part), `${part} in ${lines[0]}`);
  });
}));
