// CONNECTs of several namespaces that share one connection: none of them disturbs another.
import test from "node:test";
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { Agent } from "node:http";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Raw } from "./harness/raw.mjs";
import { eventually } from "./harness/wait.mjs";
import { holdsNamespaces } from "./workers/support/namespaces.mjs";

const NS = "/group-chat";

/// Connects to the main namespace. Other namespaces use the same connection.
const main = (node, options) => Client.ready(node.url, { user: unique("main"), ...options });

/// A namespace on the connection of `client`, whose CONNECT was written when this returns.
const beside = (client, user, ns = NS) => new Client(undefined, { user, ns, manager: client.manager, auth: { user } });

function ask(client, user) {
  client.socket.auth = { user };
  client.socket.connect();
}

/// Waits until `client` is ready as this user, and the owner of the connection still works.
async function settled(client, user, other) {
  await eventually(`ready as ${user}`, () => client.socket.connected && client.last?.user === user);
  assert.equal(client.last.sid, client.socket.id);
  await client.ok("rooms");
  await eventually("the other namespace", () => other.socket.connected);
  await other.ok("rooms");
  assert.deepEqual(other.finals, []);
}

const TRANSPORTS = { websocket: ["websocket"], polling: ["polling"], upgraded: ["polling", "websocket"] };

/// Packets of several namespaces, or several of one, in one post or one segment, as `disconnect().connect()` sends
/// them.
const PACKETS = {
  polling: async (node) => {
    const path = `${node.url}/socket.io/?EIO=4&transport=polling`;
    const { sid } = JSON.parse((await (await fetch(path)).text()).slice(1));
    const say = async (...packets) => (await fetch(`${path}&sid=${sid}`, { method: "POST", body: packets.join("\x1e") })).text();
    const heard = async () => (await fetch(`${path}&sid=${sid}`)).text();
    return { say, heard, ended: async () => assert.match(await heard(), /Session ID unknown/), close: () => say("1") };
  },
  websocket: async (node) => {
    const raw = await Raw.open(node.client);
    const say = (...packets) => {
      raw.socket.cork();
      packets.forEach((packet) => raw.send(packet));
      raw.socket.uncork();
    };
    const heard = async () => {
      await raw.next(() => true);
      return raw.packets.splice(0).join("\x1e");
    };
    return { say, heard, ended: () => eventually("closed", () => raw.closed), close: () => raw.destroy() };
  },
};

test("CONNECTs that share a connection", { timeout: 300_000 }, withCluster({ nodes: 1, settings: { namespaces: ["/", NS] } }, async ({ cluster, step }) => {
  const [one] = cluster.nodes;
  const sids = async (user) => (await cluster.admin(one, `/v1/sids?ns=${NS}&user=${user}`)).sids;

  for (const [name, transports] of Object.entries(TRANSPORTS)) {
    const start = async () => {
      const client = await main(one, { transports });
      const wanted = transports.at(-1);
      await eventually(wanted, () => client.manager.engine.transport.name === wanted);
      return client;
    };

    await step(`${name}: one that was taken back is answered when it is sent again, by any user`, async () => {
      const a = await start();
      const [first, second] = [unique("first"), unique("second")];
      const b = beside(a, first);
      b.socket.disconnect();
      assert.ok(!b.rawSent.some((packet) => packet.startsWith("41")), "the client does not say that it has left");
      await eventually("a session of nobody", async () => (await sids(first)).length === 1);
      ask(b, second);
      await settled(b, second, a);
      // Both work as usual from here on.
      b.socket.disconnect();
      await eventually("it has left", async () => (await sids(second)).length === 0);
      const before = a.readies.length;
      ask(b, first);
      await settled(b, first, a);
      assert.equal(a.readies.length, before, "nobody else noticed");
    });

    await step(`${name}: taken back and sent again in one step: the session belongs to the user that was named last`, async () => {
      const a = await start();
      const [first, second] = [unique("first"), unique("second")];
      const b = beside(a, first);
      b.socket.disconnect();
      ask(b, second);
      await settled(b, second, a);
    });

    // A long-polling client posts the second CONNECT after the first was answered.
    if (name !== "polling") await step(`${name}: sent twice in one step, it is answered once, and nobody else notices`, async () => {
      const a = await start();
      // The node is paused until both CONNECTs were sent.
      await one.freeze();
      const b = beside(a, unique("user"));
      b.socket.disconnect();
      ask(b, b.user);
      await eventually("sent", () => a.manager.engine.writeBuffer.length === 0);
      one.cont();
      await settled(b, b.user, a);
      assert.deepEqual([a.readies.length, b.readies.length], [1, 1]);
    });

    await step(`${name}: one that was refused may be sent again, and nobody else notices`, async () => {
      const a = await start();
      const b = beside(a, "");
      await b.next("connect_error", (code) => code === "unauthorized");
      ask(b, "somebody");
      await settled(b, "somebody", a);
      const c = beside(a, unique("user"), "/nowhere");
      await eventually("refused", () => c.events("connect_error").length === 1);
      c.socket.connect();
      await eventually("refused again", () => c.events("connect_error").length === 2);
      await a.ok("rooms");
      assert.equal(a.readies.length, 1);
    });
  }

  for (const [name, open] of Object.entries(PACKETS)) {
    await step(`${name}: left and asked for again in one breath, a CONNECT more is noticed still`, async () => {
      const [first, second, third] = ["first", "second", "third"].map(unique);
      const connect = (user) => `40${NS},${JSON.stringify({ user })}`;
      const client = await open(one);
      const ready = async (user) => {
        while (!(await client.heard()).includes(`42${NS},["ready",{"user":"${user}"`));
      };
      await client.say(connect(first));
      await ready(first);
      await client.say(`41${NS},`, connect(second));
      await ready(second);
      await client.say(connect(third));
      await client.ended();
      await client.close();
    });
  }
}));

const LIMITED = { nodes: 1, settings: { namespaces: ["/", NS], "limits.connections-per-user": 2 } };

test("one connection more than a user may have", { timeout: 300_000 }, withCluster(LIMITED, async ({ cluster, step }) => {
  const [one] = cluster.nodes;

  await step("comes in as soon as one of them has gone", async () => {
    const user = unique("user");
    const [first, second] = [await Client.ready(one.url, { user, ns: NS }), await Client.ready(one.url, { user, ns: NS })];
    const third = new Client(one.url, { user, ns: NS });
    await eventually("tried again", () => third.connects.length >= 2);
    first.close();
    await third.waitReady();
    assert.deepEqual([third.finals, second.readies.length], [[], 1]);
  });

  await step("is not the one that takes the place of its own", async () => {
    const user = unique("user");
    const [first, second, again] = await Promise.all([1, 2, 3].map(() => Raw.open(one.client)));
    const { sid, pid } = await first.connect({ user });
    await second.connect({ user });
    first.destroy();
    // This offset was not given by this cluster, so the session cannot be resumed.
    const answer = await again.connect({ user, pid, offset: "elsewhere" });
    assert.notEqual(answer.sid, sid);
    const { sids } = await cluster.admin(one, `/v1/sids?user=${user}`);
    assert.equal(sids.length, 2);
    for (const raw of [second, again]) raw.destroy();
  });
}));

const PATTERN = { nodes: 1, settings: { namespaces: ["/", "/t/{tenant}/chat"] } };

test("a namespace of a pattern ends with its last client, and what is refused leaves nothing behind", { timeout: 300_000 }, withCluster(PATTERN, async ({ cluster, step }) => {
  const [one] = cluster.nodes;
  const tenant = (n) => `/t/${n}/chat`;
  const answer = (raw, ns) => raw.next((packet) => /^4[04]/.test(packet) && packet.slice(2).startsWith(`${ns},`));
  const connect = (raw, ns, auth = {}) => {
    raw.packets.length = 0;
    raw.send(`40${ns},${JSON.stringify(auth)}`);
    return answer(raw, ns);
  };

  // The node handles each CONNECT in a task of its own, so their answers come in any order.
  const connectAll = async (raw, names, auth) => {
    for (const name of names) raw.send(`40${tenant(name)},${JSON.stringify(auth)}`);
    const answers = [];
    for (const name of names) answers.push(await answer(raw, tenant(name)));
    return answers;
  };

  const raw = await Raw.open(one.client);
  await step("a client that is not let in makes none", async () => {
    const stranger = await Raw.open(one.client);
    const names = Array.from({ length: 1001 }, (_, n) => `x${n}`);
    for (const refusal of await connectAll(stranger, names, { user: "" })) assert.match(refusal, /"message":"unauthorized"/);
    await holdsNamespaces(one, 0);
    assert.match(await connect(stranger, tenant("x5")), /^40/, "and may come back as somebody else");
  });

  await step("more than a thousand can be in use", async () => {
    const names = Array.from({ length: 1001 }, (_, n) => n + 1);
    for (const welcome of await connectAll(raw, names, {})) assert.match(welcome, /^40/);
    await holdsNamespaces(one, 1002);
  });

  await step("those that were made go on", async () => {
    const client = await Client.ready(one.url, { user: unique("user"), ns: tenant(5) });
    await client.ok("join", "room");
    const other = await Client.ready(one.url, { user: unique("user"), ns: tenant("x5") });
    await other.ok("rooms");
    assert.equal(raw.closed, false);
  });

  await step("only those that still have a client remain", async () => {
    raw.destroy();
    await holdsNamespaces(one, 2);
  });
}));

test("one address cannot keep the others from asking for a namespace",
  withCluster({ nodes: 1, settings: { "limits.handshakes": 50 } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const greedy = await Raw.open(node.client);
    for (let n = 0; n < 900; n++) greedy.send(`40/nowhere/${n},`);
    await greedy.next((packet) => packet.startsWith("44/nowhere/"));
    // All the others that wait would take 18 s, which is longer than a client waits for its turn.
    const other = new Client(node.url, { user: "ada", ns: "/elsewhere", agent: new Agent({ localAddress: "127.0.0.9" }) });
    await eventually("it is told", () => other.finals.length > 0);
    assert.match(other.finals[0], /Invalid namespace/);
    assert.equal(other.connects.length, 1, "at its first attempt");
    greedy.destroy();
  }));

test("a rollout with a new namespace", { timeout: 300_000 },
  withCluster({ start: false, settings: { namespaces: "/,/old" } }, async ({ cluster, step }) => {
    const [fresh, older] = cluster.nodes;
    fresh.env = { MOIM_NAMESPACES: "/,/old,/t/{tenant}" };
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    const NEW = "/t/new";

    await step("the log names the cause when a client's library is too old", async () => {
      const response = await fetch(`${fresh.url}/socket.io/?EIO=3&transport=polling`);
      assert.deepEqual(await response.json(), { code: 5, message: "Unsupported protocol version" });
      await fresh.logged(/it needs socket\.io-client 3 or later/);
    });

    // Such a parser makes one binary message of each packet, the CONNECT included.
    class Encoder {
      encode = (packet) => [Buffer.from(JSON.stringify(packet))];
    }
    class Decoder extends EventEmitter {
      add() {}
      destroy() {}
    }
    for (const [transport, node] of [["polling", fresh], ["websocket", older]]) {
      await step(`the log names the cause when a client has another parser, over ${transport}`, async () => {
        const client = new Client(node.url, { user: unique("binary"), transports: [transport], parser: { Encoder, Decoder } });
        await node.logged(/remove its `parser` option/);
        client.close();
      });
    }

    await step("a node without the namespace closes the connection, and the client comes again", async () => {
      const client = new Client(older.url, { user: unique("user"), ns: NEW });
      await eventually("it asks again", () => client.connects.length >= 3);
      assert.deepEqual(client.finals, []);
      client.close();
      assert.equal((await Client.ready(fresh.url, { user: unique("user"), ns: NEW })).last.recovered, false);
    });

    const refused = async (ns) => {
      const client = new Client(older.url, { user: unique("user"), ns });
      const [message] = await client.next("connect_error");
      assert.equal(message, "Invalid namespace");
      assert.equal(client.socket.active, false);
    };
    await step("one that no node serves is refused for good", () => refused("/nowhere"));
    await step("and so is the new one when its only node has gone", async () => {
      await fresh.term();
      await eventually("its end is in the log", async () => {
        const { nodes } = await cluster.admin(older, "/v1/cluster");
        return nodes.find(({ name }) => name === fresh.name).ready === null;
      });
      await cluster.ready(older);
      await eventually("it is refused", () => refused(NEW).then(() => true));
    });
  }));
