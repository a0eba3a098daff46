// A node whose wall clock is wrong does not lead and ends nobody's session. Needs Debian's libfaketime.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { existsSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { filesWith } from "./harness/files.mjs";
import { http } from "./harness/http.mjs";
import { during } from "./harness/program.mjs";
import { newSecret, token } from "./harness/tokens.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const LIB = ["x86_64", "aarch64"].map((arch) => `/usr/lib/${arch}-linux-gnu/faketime/libfaketimeMT.so.1`).find(existsSync);
const skip = LIB ? false : "libfaketime is not installed (Debian: apt install faketime)";

for (const offset of ["+1h", "+1d", "-3m"]) {
  test(`a clock at ${offset}: no session ends, nobody loses a message, the node does not lead`, { skip },
    withCluster({ settings: { "text-type": "any" } }, async ({ cluster }) => {
      const [odd, other] = [await cluster.leader(), await cluster.follower()];
      const room = unique("room");
      const watcher = await Client.ready(other.url, { user: unique("watcher") });
      const away = await Client.ready(other.url, { user: unique("away"), reconnection: false });
      for (const client of [watcher, away]) await client.ok("join", room);
      await watcher.ok("message", { room, text: 0 });
      await away.next("message");
      away.dropTransport();
      // Only the wall clock is changed, as operators and hypervisors do. The monotonic clock stays right.
      odd.env = { LD_PRELOAD: LIB, FAKETIME: offset, FAKETIME_DONT_FAKE_MONOTONIC: "1" };
      await odd.term();
      odd.start();
      await eventually("live", async () => (await http(odd.client, "/livez")).status === 200);
      const seen = eventually("it knows of its clock", async () => {
        const { status, text } = await http(odd.client, "/readyz");
        return status === 503 && text.trim() === "clock";
      });
      const said = await during(seen, (n) => watcher.ok("message", { room, text: n + 1 }).then(() => sleep(50)), 10);
      assert.notEqual(await cluster.leader(other), odd);
      away.socket.connect();
      assert.equal((await away.waitReady(2)).recovered, true);
      await away.next("message", ({ text }) => text === said);
      assert.deepEqual(away.messages(room).map(({ text }) => text), [...Array(said + 1).keys()]);
      const { messages } = await watcher.ok("history", { room, limit: 500 });
      assert.equal(messages.filter(({ text }) => text !== undefined).length, said + 1);
    }));
}

for (const jump of ["+1d", "-1h"]) {
  test(`the leader's clock jumps by ${jump} while it leads: it stops leading, and nothing is trimmed or said twice`, { skip },
    withCluster({ start: false, settings: { "history.ttl": "10m", "text-type": "any" } }, async ({ cluster }) => {
      for (const node of cluster.nodes) {
        node.clock = join(cluster.folder, `${node.name}.clock`);
        writeFileSync(node.clock, "+0");
        node.env = { LD_PRELOAD: LIB, FAKETIME_TIMESTAMP_FILE: node.clock, FAKETIME_NO_CACHE: "1", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
        node.start();
      }
      await cluster.allReady();
      const odd = await cluster.leader();
      const client = await Client.ready(odd.url, { user: unique("user") });
      const room = unique("room");
      await client.ok("join", room);
      const mid = unique("mid");
      const first = await client.ok("message", { room, text: "first", mid });
      writeFileSync(odd.clock, jump);
      // The first of these messages are stamped by the leader after its clock has jumped.
      const another = eventually("another leader", async () => {
        const leader = await cluster.leaderNow(cluster.others(odd)[0]);
        return leader && leader !== odd;
      });
      const sent = await during(another, (n) => client.ok("message", { room, text: n }).then(() => sleep(50)), 10);
      assert.match((await http(odd.admin, "/readyz?verbose")).text, /^clock: .*median/);
      assert.equal((await client.ok("message", { room, text: "first", mid })).id, first.id);
      const { messages } = await client.ok("history", { room, limit: 500 });
      const texts = messages.filter(({ text }) => text !== undefined);
      assert.deepEqual(texts.map(({ text }) => text), ["first", ...Array(sent).keys()]);
      for (const { at } of texts) assert.ok(Math.abs(at - Date.now()) < 60_000, `stamped ${at}`);
      writeFileSync(odd.clock, "+0");
      await cluster.ready(odd);
    }));
}

test("a node with a wrong clock leads when nobody else can, and stamps what is right", { skip },
  withCluster({}, async ({ cluster }) => {
    const leader = await cluster.leader();
    const [odd, behind] = cluster.others(leader);
    odd.env = { LD_PRELOAD: LIB, FAKETIME: "+1h", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
    await odd.term();
    odd.start();
    await eventually("its clock is known as wrong", async () => (await http(odd.client, "/readyz")).text.trim() === "clock");
    const client = await Client.ready(leader.url, { user: unique("user"), reconnection: false });
    const room = unique("room");
    await client.ok("join", room);
    // These messages are known to the leader, which dies, and to the node that should not lead.
    behind.stop();
    const { id } = await client.ok("message", { room, text: "kept" });
    await leader.kill9();
    behind.cont();
    const other = await Client.ready(behind.url, { user: client.user });
    // The message is repeated with the same `mid` until it is accepted, because leadership may be moving again.
    const mid = unique("mid");
    const said = () => other.request("message", { room, text: "goes on", mid }).catch(() => null);
    const { at } = await eventually("it is taken", async () => {
      const answer = await said();
      return answer?.ok && answer;
    });
    assert.ok(Math.abs(at - Date.now()) < 60_000, `stamped ${at}`);
    const { messages } = await other.ok("history", { room });
    assert.deepEqual(messages.filter(({ text }) => text).map(({ text }) => text), ["kept", "goes on"]);
    assert.ok(messages.some((message) => message.id === id));
    await eventually("leadership goes on to the other", async () => (await cluster.leaderNow(behind)) === behind);
  }));

test("all clocks were hours ahead at the start: when they are right, messages have the right time again, in order", { skip },
  withCluster({ settings: { "text-type": "any" }, nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const room = unique("room");
    const user = unique("user");
    const said = [];
    const say = async (client) => {
      const mid = unique("mid");
      const { id, at } = await client.ok("message", { room, text: said.length, mid });
      assert.equal((await client.ok("message", { room, text: said.length, mid })).id, id, "a retry is still known");
      said.push({ id, at, text: said.length });
      await sleep(20);
    };
    const run = async (env, times) => {
      node.env = env;
      node.start();
      await cluster.ready(node);
      const client = await Client.ready(node.url, { user });
      await client.ok("join", room);
      for (let n = 0; n < times; n++) await say(client);
      return client;
    };
    (await run({ LD_PRELOAD: LIB, FAKETIME: "+9h", FAKETIME_DONT_FAKE_MONOTONIC: "1" }, 2)).close();
    assert.ok(said.every(({ at }) => at > Date.now() + 8 * 3_600_000), "the clock was ahead");
    await node.term();
    const client = await run({}, 4);
    const right = said.slice(2).map(({ at }) => at);
    for (const at of right) assert.ok(Math.abs(at - Date.now()) < 60_000, `stamped ${at}`);
    assert.deepEqual(right, [...new Set(right)].sort((a, b) => a - b), "time goes on");
    const { messages } = await client.ok("history", { room });
    const kept = messages.filter(({ text }) => text !== undefined).map(({ id, at, text }) => ({ id, at, text }));
    assert.deepEqual(kept, said);
    assert.deepEqual(said.map(({ id }) => id), said.map(({ id }) => id).sort());
  }));

const folder = mkdtempSync(join(tmpdir(), "moim-clocks-"));
after(() => rmSync(folder, { recursive: true }));
const key = newSecret();
writeFileSync(join(folder, "secret"), key);

test("the time server of all nodes is wrong for some seconds: nothing is deleted, no ban ends, no client is refused for good", { skip },
  withCluster({ start: false, auth: "jwt", settings: { "jwt.keys": join(folder, "secret") } }, async ({ cluster }) => {
    const clock = join(cluster.folder, "clock");
    const set = (by) => writeFileSync(clock, by);
    set("+0");
    for (const node of cluster.nodes) {
      node.env = { LD_PRELOAD: LIB, FAKETIME_TIMESTAMP_FILE: clock, FAKETIME_NO_CACHE: "1", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
      node.start();
    }
    await cluster.allReady();
    const [one, two] = cluster.nodes;
    const auth = (user) => ({ token: token(key, { sub: user, exp: Date.now() / 1000 + 3600 }) });
    const room = unique("room");
    const client = await Client.ready(one.url, { auth: auth("ada") });
    await client.ok("join", room);
    const mid = unique("mid");
    const first = await client.ok("message", { room, text: "today", mid });
    assert.equal((await http(one.admin, "/v1/users/eve/ban", { method: "POST", body: { for: "1h" } })).status, 200);
    set("+30d");
    await two.logged(/the wall clocks of all nodes jumped 259\d{4} s ahead at once/);
    assert.equal((await client.ok("message", { room, text: "today", mid })).id, first.id, "a retry is still known");
    const meanwhile = await client.ok("message", { room, text: "meanwhile" });
    assert.ok(Math.abs(meanwhile.at - Date.now()) < 60_000, `stamped ${meanwhile.at}`);
    assert.equal((await http(two.client, "/readyz")).status, 200);
    const late = await Client.ready(two.url, { auth: auth("bob") });
    const eve = new Client(two.url, { auth: auth("eve") });
    await eventually("eve is still banned", () => eve.finals.length > 0);
    set("+0");
    await late.ok("join", room);
    const { messages } = await late.ok("history", { room });
    assert.deepEqual(messages.filter(({ text }) => text).map(({ text }) => text), ["today", "meanwhile"]);
    assert.deepEqual([client.finals, client.readies.length], [[], 1]);
  }));

test("a deletion is compacted by itself an hour later, also after a kill", { skip }, withCluster({ nodes: 1 }, async ({ cluster }) => {
  const [node] = cluster.nodes;
  await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "text-of-room" } });
  assert.equal((await http(node.admin, "/v1/rooms/lobby", { method: "DELETE" })).status, 200);
  await node.kill9();
  assert.notDeepEqual(filesWith(node.data, "text-of-room"), []);
  node.env = { LD_PRELOAD: LIB, FAKETIME: "+1h", FAKETIME_DONT_FAKE_MONOTONIC: "1" };
  node.start();
  await node.logged(/compacted/);
  assert.deepEqual(filesWith(node.data, "text-of-room"), []);
}));
