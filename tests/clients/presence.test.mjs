// Presence over time: who is online, as others see it.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const GRACE = 8000;

/// A room with a watcher at the leader.
async function watchedRoom(cluster) {
  const room = unique("room");
  const member = async (node, options) => {
    const client = await Client.ready(node.url, { user: unique("user"), ...options });
    await client.ok("join", room);
    return client;
  };
  const leader = await cluster.leader();
  const [victim, other] = cluster.nodes.filter((node) => node !== leader);
  const watcher = await member(leader);
  /// The state that clients and three admin routes report. All of them must agree.
  const isOnline = async (client) => {
    const { online } = (await watcher.ok("users", room)).users.find(({ user }) => user === client.user);
    const [users, rows, one] = await Promise.all([`/v1/rooms/${room}`, `/v1/users?prefix=${client.user}`, `/v1/users/${client.user}`]
      .map((path) => cluster.admin(leader, `${path}${path.includes("?") ? "&" : "?"}consistency=linearizable`)));
    for (const { user, online: said } of [...users.users, ...rows.users, one]) if (user === client.user) assert.equal(said, online);
    return online;
  };
  return { room, member, leader, victim, other, watcher, isOnline };
}

test("presence", withCluster({ settings: { "presence.grace": `${GRACE}ms` } }, async ({ cluster, step }) => {
  const { member, leader, victim, other, watcher, isOnline } = await watchedRoom(cluster);

  /// Waits until every verdict on earlier losses is known: this user loses its link after all others, and is offline.
  const verdicts = async () => {
    const last = await member(other, { reconnection: false });
    last.dropTransport();
    await watcher.next("offline", ({ user }) => user === last.user);
  };

  await step("a node that is killed and comes back within the grace makes nobody offline", async () => {
    const client = await member(victim);
    await victim.kill9();
    victim.start();
    await cluster.ready(victim);
    assert.equal((await client.waitReady(2)).recovered, true);
    await verdicts();
    for (const name of ["online", "offline"]) assert.deepEqual(watcher.events(name, ({ user }) => user === client.user), []);
    assert.equal(await isOnline(client), true);
  });

  await step("a user that is gone is online until its grace is over", async () => {
    const client = await member(other, { reconnection: false });
    const lost = performance.now();
    client.dropTransport();
    await eventually("the loss is known", async () => !(await cluster.admin(leader, `/v1/sids/${client.last.sid}`)).attached);
    assert.equal(await isOnline(client), true);
    await watcher.next("offline", ({ user }) => user === client.user);
    assert.ok(performance.now() - lost >= GRACE);
    assert.equal(await isOnline(client), false);
    const again = await Client.ready(other.url, { user: client.user });
    await watcher.next("online", ({ user }) => user === client.user);
    assert.equal(await isOnline(client), true);
    assert.deepEqual(again.events("online"), [], "it is not told of itself");
  });

  await step("many tabs are one user, whichever of them come and go", async () => {
    const place = unique("tabs");
    await watcher.ok("join", place);
    const of = (user, name) => watcher.events(name, (event) => event.room === place && event.user === user).length;
    const tabs = [await Client.ready(other.url, { user: unique("user") })];
    const { user } = tabs[0];
    await tabs[0].ok("join", place);
    tabs[0].socket.disconnect();
    await watcher.next("offline", (event) => event.room === place);
    tabs[0].socket.connect();
    await tabs[0].waitReady(2);
    for (const node of [leader, victim, other, leader]) tabs.push(await Client.ready(node.url, { user }));
    assert.deepEqual((await watcher.ok("users", place)).users.filter((each) => each.user === user), [{ user, online: true }]);
    // One tab loses its link and returns, one loses it for good, two are closed. The user always has at least one
    // tab.
    tabs[1].dropTransport();
    tabs[2].manager.reconnection(false);
    tabs[2].dropTransport();
    await tabs[1].waitReady(2);
    for (const tab of [tabs[0], tabs[3]]) tab.socket.disconnect();
    await verdicts();
    assert.deepEqual([of(user, "online"), of(user, "offline")], [1, 1]);
    tabs[1].socket.disconnect();
    await watcher.ok("message", { room: place, text: "one is left" });
    assert.deepEqual([of(user, "online"), of(user, "offline")], [1, 1]);
    for (const tab of tabs.slice(0, 4)) assert.deepEqual(tab.events("online", (event) => event.user === user), []);
  });
}));

// No grace ends in this test, however slow the machine is.
test("presence before the grace is over", withCluster({ settings: { "presence.grace": "1h" } }, async ({ cluster, step }) => {
  const { room, member, leader, other, watcher, isOnline } = await watchedRoom(cluster);

  await step("a user whose next connection ends at once is still online", async () => {
    const polling = `${other.url}/socket.io/?EIO=4&transport=polling`;
    // The clients cannot recover, so each connection is a new session.
    const clients = await Promise.all(Array.from({ length: 40 }, () => {
      const user = unique("user");
      return member(other, { user, auth: { user, csr: false }, reconnection: false });
    }));
    for (const client of clients) client.dropTransport();
    await eventually("the losses are known", async () => {
      const { sids } = await cluster.admin(other, "/v1/sids?limit=500");
      return sids.every(({ user, attached }) => !attached || !clients.some((client) => client.user === user));
    });
    await Promise.all(clients.map(async ({ user }, i) => {
      const { sid } = JSON.parse((await (await fetch(polling)).text()).slice(1));
      const post = (body) => fetch(`${polling}&sid=${sid}`, { method: "POST", body });
      const connect = post(`40${JSON.stringify({ user, csr: false })}`);
      await sleep(i % 5); // up to the time that a CONNECT takes
      await Promise.all([connect, post("1")]); // Engine.IO's close packet
    }));
    await eventually("all have gone again", async () => {
      const { sids } = await cluster.admin(leader, "/v1/sids?limit=500&consistency=linearizable");
      return sids.every(({ user, attached }) => !attached || !clients.some((client) => client.user === user));
    });
    const { id } = await watcher.ok("message", { room, text: "after them" });
    await watcher.next("message", (message) => message.id === id);
    const gone = watcher.events("offline", ({ user }) => clients.some((client) => client.user === user));
    assert.deepEqual(gone, []);
  });

  await step("a closed tab is offline at once, and a user that has lost its link earlier is not", async () => {
    const [lost, closed] = [await member(other, { reconnection: false }), await member(other)];
    lost.dropTransport();
    closed.socket.disconnect();
    await watcher.next("offline", ({ user }) => user === closed.user);
    assert.deepEqual(watcher.events("offline", ({ user }) => user === lost.user), []);
    assert.equal(await isOnline(closed), false);
  });
}));

test("kill -9: a user who does not come back is offline, then gone, and nobody else is",
  withCluster({ settings: { "presence.grace": "5s", "session.ttl": "18s", "node.isolation": "6s" } }, async ({ cluster }) => {
    const ttl = 18_000;
    const room = unique("room");
    const victim = await cluster.leader();
    const [here, there] = cluster.others(victim);
    const member = async (node, options) => {
      const client = await Client.ready(node.url, { user: unique("user"), ...options });
      await client.ok("join", room);
      return client;
    };
    const watcher = await member(here);
    const lost = await Promise.all([1, 2, 3, 4].map(() => member(victim, { reconnection: false })));
    const sids = lost.map((client) => client.last.sid);
    const tab = await Client.ready(there.url, { user: lost[1].user });
    const offline = lost.filter((client) => client !== lost[1]).map(({ user }) => user).sort();
    const began = performance.now();
    lost[0].dropTransport(); // it has lost its link before its node dies
    await victim.kill9();

    const look = async () => {
      const { users, sids: all } = await cluster.admin(there, `/v1/rooms/${room}`);
      assert.equal(users.length, 5, "a member stays one");
      return { off: users.filter(({ online }) => !online).map(({ user }) => user).sort(), left: all.filter(({ sid }) => sids.includes(sid)) };
    };
    await eventually("they are offline, and do not look as if they were there", async () => {
      const { off, left } = await look();
      return off.length === offline.length && left.every(({ attached }) => !attached);
    });
    await eventually("a session has ended", async () => (await look()).left.length < lost.length);
    assert.ok(performance.now() - began >= ttl, "no session ends early");
    await eventually("no ghost is left", async () => (await look()).left.length === 0);
    for (const client of [watcher, tab]) {
      assert.deepEqual(client.events("offline").map(([{ user }]) => user).sort(), offline, "each once, and no other");
      assert.deepEqual(client.events("online", ({ user }) => user !== lost[0].user), []);
    }
    const { users } = await watcher.ok("users", room);
    assert.deepEqual(users.filter(({ online }) => !online).map(({ user }) => user).sort(), offline);
  }));
