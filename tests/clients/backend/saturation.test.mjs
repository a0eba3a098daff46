// Clients ask for more than the backend can do. The nodes queue the excess, and tell saturation from an outage.
import test from "node:test";
import assert from "node:assert/strict";
import { Backend } from "../harness/backend.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { ALLOW, gate, never, withBackend } from "../harness/signed_backend.mjs";
import { eventually, sleep } from "../harness/wait.mjs";

// A node's slots for logins after a quick response, and for events before any response.
const LOGIN_SLOTS = 64;
const EVENT_SLOTS = 32;
const range = (length) => [...Array(length).keys()];
const admit = ({ auth }) => ({ status: 200, body: { user: auth.name } });
const logIn = (node, name, transport = "websocket") =>
  new Client(node.url, { auth: { name }, transports: [transport] });
const allReady = (clients) => eventually("all are in", () => clients.every(({ readies }) => readies.length > 0));
const warningsOf = async (cluster) =>
  (await cluster.admin(cluster.nodes[0], "/v1/cluster")).nodes.flatMap(({ warnings }) => warnings).join("\n");

/// One thread that handles requests in order of arrival, including those that nobody waits for.
function oneThread(respond, serviceMs = 25) {
  let queue = Promise.resolve();
  return (request) => (queue = queue.then(() => sleep(serviceMs))).then(() => respond(request));
}

function withHook({ nodes, settings }, body) {
  return withCluster({ nodes, auth: "hook", start: false }, async (given) => {
    const { cluster, cleanup } = given;
    const hook = await Backend.start();
    cleanup(() => hook.close());
    cluster.settings = { ...cluster.settings, "hook.url": hook.url, ...settings };
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await body({ ...given, hook });
  });
}

test(
  "three nodes admit a wave of logins without overrunning the hook",
  withHook({ nodes: 3, settings: { "hook.timeout": "1s" } }, async ({ cluster, hook }) => {
    hook.answer = oneThread(admit);
    // So many that some wait for over 10 s, after which a client without a reply would count against a deploy.
    const clients = range(500).map((n) => logIn(cluster.nodes[n % 3], `user${n}`));
    await allReady(clients);
    assert.ok(hook.questions.length < 2 * clients.length, `${hook.questions.length} requests`);

    assert.match(await warningsOf(cluster), /hook\.url: your backend is saturated/);
    assert.match(cluster.nodes.map((node) => node.log()).join(), /hook\.url: your backend is saturated/);
    for (const node of cluster.nodes) {
      assert.equal((await http(node.admin, "/readyz")).status, 200);
      assert.doesNotMatch((await http(node.admin, "/metrics")).text, /cause="no_reply"\} [1-9]/);
    }
  }),
);

for (const [kind, event] of [
  ["check", "join"],
  ["forward", "search"],
]) {
  test(
    `three nodes finish a wave of events without overrunning backend.${kind}`,
    withBackend({ settings: { "hook.timeout": "1s" } }, async ({ cluster, backend }) => {
      const clients = await Promise.all(
        range(150).map((n) => Client.ready(cluster.nodes[n % 3].url, { user: `user${n}` })),
      );
      backend[kind] = oneThread(() => ALLOW);
      const countRequests = () => backend.requests.filter(({ type }) => type === kind).length;
      const EVENTS = 2 * clients.length;
      await Promise.all(
        clients.map(async (client) => {
          for (const n of range(2)) {
            while (!(await client.request(event, { room: `${client.user}-${n}` })).ok)
              assert.ok(countRequests() < 2 * EVENTS, "most requests are wasted");
          }
        }),
      );
      assert.match(await warningsOf(cluster), /backend\.url: your backend is saturated/);
    }),
  );
}

test(
  "a check that waits in the backend's queue has no effect after hook.timeout",
  withBackend({ nodes: 1, settings: { "hook.timeout": "1s" } }, async ({ cluster, backend }) => {
    const clients = await Promise.all(range(10).map((n) => Client.ready(cluster.nodes[0].url, { user: `user${n}` })));
    // The responses come steadily, but the last one after three timeouts.
    backend.check = oneThread(() => ALLOW, 300);
    const acks = await Promise.all(clients.map((client) => client.request("join", "lobby")));
    const refused = clients.filter((_, n) => acks[n].error?.code === "unavailable");
    assert.ok(refused.length > 0, JSON.stringify(acks));
    await backend.check();
    for (const client of refused) assert.deepEqual((await client.ok("rooms")).rooms, []);
  }),
);

for (const [kind, event] of [
  ["check", "join"],
  ["forward", "search"],
]) {
  test(
    `slow requests to backend.${kind} hold back no other user`,
    withBackend({ nodes: 1, settings: { "hook.timeout": "1s" } }, async ({ cluster, backend }) => {
      const [node] = cluster.nodes;
      const clients = await Promise.all(range(20).map((n) => Client.ready(node.url, { user: `user${n}` })));
      const ada = await Client.ready(node.url, { user: "ada" });
      const roomOf = ({ room, args }) => room ?? args[0].room;
      backend[kind] = (request) => (roomOf(request).startsWith("slow") ? sleep(1500).then(() => ALLOW) : ALLOW);
      const quickRooms = [];
      await Promise.all(
        clients.map(async (client, index) => {
          for (const round of range(6)) {
            await client.request(event, { room: `slow-${round}` });
            if (index % 6 !== round) continue;
            quickRooms.push(`quick-${index}`);
            await ada.request(event, { room: `quick-${index}` });
          }
        }),
      );
      const received = backend.requests.filter(({ type }) => type === kind).map(roomOf);
      assert.deepEqual(received.filter((room) => room.startsWith("quick")).sort(), quickRooms.sort());
      assert.doesNotMatch(node.log(), /saturated/);
    }),
  );
}

test(
  "users whose requests have timed out leave slots for other users",
  withBackend({ nodes: 1, settings: { "hook.timeout": "1s" } }, async ({ cluster, backend }) => {
    const [node] = cluster.nodes;
    const clients = await Promise.all(range(20).map((n) => Client.ready(node.url, { user: `user${n}` })));
    const ada = await Client.ready(node.url, { user: "ada" });
    backend.forward = ({ args }) => (args[0].startsWith("slow") ? never() : ALLOW);
    const count = (query) => backend.requests.filter(({ args }) => args?.[0].startsWith(query)).length;
    const searchAll = (page) => Promise.all(clients.map((client) => client.request("search", `slow ${page}`)));
    await searchAll(1);
    await ada.request("search", "quick");
    await searchAll(2);
    await Promise.all([searchAll(3), ada.request("search", "quick")]);
    assert.equal(count("quick"), 2);
    assert.ok(count("slow") < 2 * clients.length, `${count("slow")} requests`);
  }),
);

test(
  "slow logins beside quick ones are not taken for a saturated hook",
  withHook({ nodes: 1, settings: { "hook.timeout": "1s" } }, async ({ cluster, hook }) => {
    const [node] = cluster.nodes;
    const isSlow = ({ auth }) => auth.name.startsWith("slow");
    hook.answer = (request) => (isSlow(request) ? sleep(1500).then(() => admit(request)) : admit(request));
    const logInQuickly = () => Client.ready(node.url, { auth: { name: "ada" } }).then((client) => client.close());
    for (const n of range(40)) {
      await logInQuickly();
      logIn(node, `slow${n}`);
    }
    await eventually("a slow login is retried", async () => {
      await logInQuickly();
      return hook.questions.filter(isSlow).length > 40;
    });
    assert.doesNotMatch(node.log(), /saturated/);
  }),
);

test(
  "slow forwarded events do not take the slots of checks",
  withBackend({ nodes: 1, settings: { "hook.timeout": "5m" } }, async ({ cluster, backend }) => {
    const [node] = cluster.nodes;
    const clients = await Promise.all(range(EVENT_SLOTS).map((n) => Client.ready(node.url, { user: `user${n}` })));
    const ada = await Client.ready(node.url, { user: "ada" });
    backend.forward = never;
    for (const client of clients) client.socket.emit("search", 1);
    const countForwarded = () => backend.requests.filter(({ type }) => type === "forward").length;
    await eventually("all slots are taken", () => countForwarded() === EVENT_SLOTS);
    await ada.ok("join", "lobby");
  }),
);

test(
  "the queue of logins delays no returning client, upgrade or stop, and skips clients that have left",
  withHook({ nodes: 1, settings: { "hook.timeout": "5m" } }, async ({ cluster, hook, step }) => {
    const [node] = cluster.nodes;
    const ada = await Client.ready(node.url, { auth: { name: "ada" } });
    const reconnect = () => (ada.dropTransport(), ada.waitReady(ada.readies.length + 1));
    async function countTransports() {
      const gauges = (await http(node.admin, "/metrics")).text.matchAll(/^moim_connections\{.*\} (\d+)/gm);
      return [...gauges].reduce((sum, [, count]) => sum + Number(count), 0);
    }

    /// Takes all slots at once, and queues ten more clients. `slots.open()` lets the hook respond.
    async function fillSlots(prefix) {
      const slots = gate();
      const before = hook.questions.length;
      hook.answer = (request) => slots.then(() => admit(request));
      const sent = range(LOGIN_SLOTS).map((n) => logIn(node, `${prefix}-sent${n}`));
      await eventually("all slots are taken", () => hook.questions.length === before + LOGIN_SLOTS);
      const queued = range(10).map((n) => logIn(node, `${prefix}-queued${n}`, n % 2 ? "polling" : "websocket"));
      await eventually("the others have sent a CONNECT", () => queued.every(({ connects }) => connects.length > 0));
      assert.equal((await reconnect()).recovered, true);
      return { slots, sent, queued };
    }

    await step("clients that have left", async () => {
      const { slots, sent, queued } = await fillSlots("left");
      for (const client of queued) client.close();
      await eventually("they are gone", async () => (await countTransports()) === LOGIN_SLOTS + 1);
      slots.open();
      await allReady(sent);
      await logIn(node, "bob").waitReady();
      assert.deepEqual(
        hook.questions.filter(({ auth }) => auth.name.includes("queued")),
        [],
      );
    });

    await step("an upgrade in place", async () => {
      const { slots, sent, queued } = await fillSlots("upgrade");
      await upgrade(node);
      slots.open();
      await allReady([...sent, ...queued]);
    });

    await step("a stop", async () => {
      await fillSlots("stop");
      await node.term();
      assert.doesNotMatch(node.log(), /longer than drain\.deadline/);
    });
  }),
);

test(
  "a silent hook is an outage: it gets only probes, known clients get in, and logins resume when it returns",
  withHook({ nodes: 1, settings: { "hook.timeout": "1s", "hook.keep": "0s" } }, async ({ cluster, hook }) => {
    const [node] = cluster.nodes;
    const ada = await Client.ready(node.url, { auth: { name: "ada" } });
    const before = hook.questions.length;
    hook.answer = never;
    const clients = range(100).map((n) => logIn(node, `user${n}`));
    await eventually("all have retried", () => clients.every(({ connects }) => connects.length >= 2));

    ada.dropTransport();
    const attempts = ada.connects.length;
    assert.equal((await ada.waitReady(2)).recovered, true);
    assert.equal(ada.connects.length, attempts + 1, "the cached response admits her first attempt");

    const warnings = await warningsOf(cluster);
    assert.match(warnings, /hook\.url: no response within 1000 ms/);
    assert.doesNotMatch(warnings, /saturated/);
    assert.ok(hook.questions.length - before < 2 * LOGIN_SLOTS, `${hook.questions.length - before} requests`);

    hook.answer = admit;
    await allReady(clients);
  }),
);
