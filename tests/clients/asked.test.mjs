// Payloads that clients really send: other fields, numbers as names, wrong types. Each event gets an answer that
// helps.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { Raw } from "./harness/raw.mjs";
import { eventually } from "./harness/wait.mjs";

const LIMIT = 2000;
const SETTINGS = { namespaces: "/,/group-chat", relay: "cursor,반응", "limits.text": LIMIT, "limits.connections-per-user": 3, "history.size": 20 };

/// Checks that an event is refused with this code, and with a sentence that says what is wrong.
async function refusal(client, event, payload, code, says) {
  const { ok, error } = await client.request(event, payload);
  assert.equal(ok, false, `${event} ${JSON.stringify(payload)}`);
  assert.equal(error.code, code);
  assert.match(error.message, says);
  return error;
}

test("what clients send", withCluster({ nodes: 1, settings: SETTINGS }, async ({ cluster, step, cleanup }) => {
  const [node] = cluster.nodes;
  const member = async (room, user = unique("user")) => {
    const client = await Client.ready(node.url, { user });
    await client.ok("join", room);
    return client;
  };

  await step("a wrong payload is answered with what is missing and how it is done", async () => {
    const client = await member("lobby");
    await refusal(client, "message", "hello", "bad_request", /room and text are missing.*\{ room: "lobby", text: "hello" \}/);
    await refusal(client, "message", { room: "lobby" }, "bad_request", /text is missing/);
    await refusal(client, "message", { text: "1" }, "bad_request", /room is missing/);
    await refusal(client, "message", { room: { name: "lobby" }, text: "1" }, "bad_request", /room is an object/);
    await refusal(client, "message", { room: 1.5, text: "1" }, "bad_request", /room is a number that is not whole/);
    await refusal(client, "message", { room: "lobby", text: "1", mid: 5 }, "bad_request", /mid is not a string/);
    for (const event of ["join", "leave", "users", "history", "typing", "cursor"]) {
      await refusal(client, event, undefined, "bad_request", new RegExp(`room is missing.*emit\\("${event}"`));
      await refusal(client, event, Buffer.from("lobby"), "bad_request", /binary/);
      await refusal(client, event, { room: ["lobby"] }, "bad_request", /room is an array/);
    }
    await refusal(client, "message", { room: "lobby", text: Buffer.from("photo") }, "bad_request", /binary/);
    await refusal(client, "history", { room: "lobby", limit: 0 }, "bad_request", /limit/);
    await refusal(client, "history", { room: "lobby", before: 42 }, "bad_request", /before is no message's id/);
    await refusal(client, "join", { room: "lobby", only: "me" }, "bad_request", /only can be "session"/);
    await refusal(client, "join", "r".repeat(200), "room_name", /1 to 128 bytes.*has 200/);
    await refusal(client, "join", "", "room_name", /is empty/);
    await refusal(client, "mesage", { room: "lobby" }, "unknown_event", /"mesage".*relay/);
    await refusal(client, "x".repeat(5000), undefined, "unknown_event", /"x{64}…"/);
    await refusal(client, "joined", { room: "lobby" }, "unknown_event", /only the server sends.*"joined"/);
    assert.equal(client.outages.length, 0);
  });

  await step("a whole number is a name as text is", async () => {
    const [id, room] = [271828182, 314159265];
    const client = await Client.ready(node.url, { auth: { user: id } });
    assert.equal(client.last.user, `${id}`);
    for (const name of [room, { room }, `${room}`]) assert.equal((await client.ok("join", name)).room, `${room}`);
    await client.ok("message", { room, text: "1" });
    await client.next("message", (message) => message.room === `${room}` && message.user === `${id}`);
    assert.equal((await client.ok("history", { room })).messages.length, 1);
    assert.deepEqual((await client.ok("users", room)).users, [{ user: `${id}`, online: true }]);
    assert.deepEqual((await client.ok("users", { room, after: id })).users, []);
    await client.ok("typing", { room });
    await client.ok("leave", room);
    assert.deepEqual((await client.ok("rooms")).rooms, []);
  });

  await step("leaving a room again, or one that was never joined, is answered like leaving it", async () => {
    const client = await member("exit");
    for (const payload of ["exit", "exit", { room: "exit", only: "session" }, "elsewhere"]) {
      assert.deepEqual(await client.request("leave", payload), { ok: true, room: payload.room ?? payload });
    }
    await refusal(client, "message", { room: "exit", text: "1" }, "not_member", /join/);
  });

  await step("a client that is not let in is told why", async () => {
    for (const [user, says] of [["", /is empty/], ["u".repeat(200), /1 to 128 bytes.*has 200/], ["a\nb", /control character/], [{ id: 1 }, /auth.user is an object/], [1.5, /not whole/]]) {
      const client = new Client(node.url, { auth: { user } });
      const final = await eventually("a refusal", () => client.finals[0]);
      const { message, data } = JSON.parse(final.slice(1));
      assert.equal(message, "unauthorized");
      assert.match(data.reason, says);
      client.close();
    }
    // The answers are the same over long-polling and in another namespace.
    const polls = new Client(node.url, { auth: { user: "" }, ns: "/group-chat", transports: ["polling"] });
    assert.match(await eventually("a refusal", () => polls.finals[0]), /"reason":"a user's name/);
  });

  await step("typing and passed-on events are acknowledged", async () => {
    const [a, b] = [await member("stage"), await member("stage")];
    assert.deepEqual(await a.request("typing", { room: "stage" }), { ok: true });
    assert.deepEqual(await a.request("cursor", { room: "stage", user: "forged", at: 1 }), { ok: true });
    assert.deepEqual((await b.next("cursor"))[0], { room: "stage", user: a.user, at: 1 });
    assert.deepEqual(await a.request("반응", { room: "stage", half: "\ud83d" }), { ok: true });
    assert.equal((await b.next("반응"))[0].half, "\ufffd");
    await refusal(await Client.ready(node.url, { user: unique("user") }), "typing", { room: "stage" }, "not_member", /join/);
    // This message comes right after a join that is not carried out yet.
    const c = await Client.ready(node.url, { user: unique("user") });
    const [joined, typed] = await Promise.all([c.request("join", "stage"), c.request("typing", { room: "stage" })]);
    assert.deepEqual([joined.ok, typed], [true, { ok: true }]);
  });

  await step("a refusal that no ack tells comes as moim:error, a few times a second", async () => {
    const client = await member("lobby");
    client.socket.emit("message", { room: "elsewhere", text: "1" });
    assert.deepEqual(await client.next("moim:error"), [{ event: "message", code: "not_member", message: "join the room first" }]);
    for (let n = 0; n < 300; n++) client.socket.emit("nonsense", n);
    await client.ok("rooms");
    const errors = client.events("moim:error").length;
    assert.ok(errors < 150, `${errors} for 300 events`);
  });

  await step("other fields of a message come along, in every way in which it comes", async () => {
    const [a, b] = [await member("fields"), await member("fields")];
    const own = { type: "card", replyTo: "42", deep: { a: [1, { b: null }] }, "이름": "값", half: "\ud83d", offset: 1 };
    const forged = { user: "forged", id: "forged", at: 1 };
    const { id, at } = await a.ok("message", { room: "fields", ...own, ...forged, text: "hi", mid: "m1" });
    const expected = { room: "fields", user: a.user, text: "hi", id, at, mid: "m1", ...own, half: "\ufffd" };
    assert.deepEqual((await b.next("message"))[0], expected);
    assert.deepEqual((await b.ok("history", { room: "fields" })).messages, [expected]);
    b.dropTransport();
    const missed = await a.ok("message", { room: "fields", text: "missed", type: "note" });
    await b.waitReady(2);
    assert.equal((await b.next("message", (message) => message.id === missed.id))[0].type, "note");
    assert.equal((await a.ok("message", { room: "fields", ...own, text: "hi", mid: "m1" })).id, id, "the same again");
    await refusal(a, "message", { room: "fields", text: "hi", mid: "m1", type: "other" }, "mid_reused", /mid/);
    await refusal(a, "message", { room: "fields", text: "hi", "moim:x": 1 }, "bad_request", /moim:x/);
  });

  await step("only: \"session\" concerns one tab of a user", async () => {
    const user = unique("user");
    const [tab, other, talker] = [await member("tabs", user), await member("tabs", user), await member("tabs")];
    const heard = async (n) => {
      const { id } = await talker.ok("message", { room: "tabs", text: `${n}` });
      await other.next("message", (message) => message.id === id);
      await tab.ok("rooms"); // behind whatever was to come before it
      return tab.messages("tabs").some((message) => message.id === id);
    };
    assert.equal(await heard(1), true);
    assert.deepEqual(await tab.ok("leave", { room: "tabs", only: "session" }), { ok: true, room: "tabs" });
    assert.equal(await heard(2), false);
    assert.deepEqual([(await tab.ok("rooms")).rooms, (await other.ok("rooms")).rooms], [[], ["tabs"]]);
    await refusal(tab, "message", { room: "tabs", text: "1" }, "not_member", /join/);
    tab.dropTransport();
    assert.deepEqual([(await tab.waitReady(2)).recovered, await heard(3)], [true, false]);
    await tab.ok("join", { room: "tabs", only: "session" });
    assert.equal(await heard(4), true);
    await tab.ok("leave", { room: "tabs", only: "session" });
    await tab.ok("join", "tabs");
    assert.equal(await heard(5), true);
    // A tab that is in a room by itself makes its user no member.
    const visitor = await Client.ready(node.url, { user: unique("visitor") });
    await visitor.ok("join", { room: "tabs", only: "session" });
    const { id } = await visitor.ok("message", { room: "tabs", text: "hello" });
    await talker.next("message", (message) => message.id === id);
    assert.ok(!(await talker.ok("users", "tabs")).users.some((each) => each.user === visitor.user));
  });

  await step("joins and leaves cost nobody a message, and a client that was away gets the right count", async () => {
    const [a, b, c] = [await member("door"), await member("door"), await member("door")];
    a.manager.reconnection(false);
    a.dropTransport();
    const { id } = await b.ok("message", { room: "door", text: "missed" });
    for (let n = 0; n < 15; n++) await Promise.all([c.ok("leave", "door"), c.ok("join", "door")]);
    await c.ok("leave", "door");
    a.socket.connect();
    assert.equal((await a.waitReady(2)).recovered, true);
    assert.deepEqual(await a.next("moim:members"), [{ room: "door", count: 2 }]);
    const events = a.log.slice(a.log.findLastIndex(({ event }) => event === "ready")).map(({ event }) => event);
    assert.deepEqual(events, ["ready", "message", "moim:members"]);
    assert.equal(a.messages("door").at(-1).id, id);
  });

  await step("the size of a message is that of its shortest JSON", async () => {
    const client = await member("size");
    const raw = await Raw.open(node.client);
    cleanup(() => raw.destroy());
    await raw.connect({ user: client.user });
    const ascii = (text) => text.replace(/[^ -~]/g, (each) => `\\u${each.charCodeAt(0).toString(16).padStart(4, "0")}`);
    const send = async (id, json) => {
      raw.send(`42${id}["message",${json}]`);
      return JSON.parse((await raw.next((packet) => packet.startsWith(`43${id}[`))).slice(2 + `${id}`.length))[0];
    };
    const text = "가".repeat(600); // 1802 bytes as JSON, 3602 as other libraries escape it
    const answer = await send(1, ascii(`{ "room": "size", "text": "${text}" }`));
    assert.equal(answer.ok, true, JSON.stringify(answer));
    assert.equal((await client.next("message"))[0].text, text);
    const large = await send(2, ascii(`{"room":"size","text":"${text}","more":"${"나".repeat(100)}"}`));
    assert.equal(large.error.code, "too_large");
    assert.match(large.error.message, /has 2111 bytes.*takes 2000/);
    await refusal(client, "message", { room: "size", text: "x".repeat(LIMIT - 1) }, "too_large", /2001 bytes.*2000/);
    await client.ok("message", { room: "size", text: "x".repeat(LIMIT - 2) });
  });

  await step("events that find no room in the queue are answered too", async () => {
    const client = await member("flood");
    for (let n = 0; n < 20; n++) await client.ok("message", { room: "flood", text: "x".repeat(LIMIT - 2) });
    const raw = await Raw.open(node.client);
    cleanup(() => raw.destroy());
    await raw.connect({ user: client.user });
    // The client reads nothing for a while. So its pages wait, and everything that it sends waits behind them.
    raw.stall();
    const [pages, events] = [500, 24];
    for (let id = 0; id < pages; id++) raw.send(`42${id}["history","flood"]`);
    for (let id = pages; id < pages + events; id++) raw.send(`42${id}["rooms","${"x".repeat(900_000)}"]`);
    await eventually("the node has read all of it, which is more than may wait", () => raw.isRead());
    raw.go();
    const answers = () => raw.packets.filter((packet) => packet.startsWith("43"));
    await eventually("an answer to each", () => raw.closed || answers().length === pages + events, { every: 100 });
    assert.equal(raw.closed, false, "it stays");
    const refusals = answers().filter((packet) => packet.includes('"ok":false'));
    assert.ok(refusals.length > 0, "there is no room for all");
    assert.ok(refusals.every((packet) => packet.includes('"code":"rate_limited"') && packet.includes('"retry":true')), refusals[0]);
  });

  await step("one user has a bounded number of connections, and hears it", async () => {
    const user = unique("kiosk");
    const all = [];
    for (let n = 0; n < 3; n++) all.push(await Client.ready(node.url, { user }));
    const count = async () => Number(/^moim_connections_refused_total\{cause="too_many_sessions"\} (\d+)$/m.exec((await http(node.admin, "/metrics")).text)[1]);
    const before = await count();
    const applied = (await cluster.admin(node, "/v1/cluster")).applied;
    for (const transports of [["websocket"], ["polling"]]) {
      const fourth = new Client(node.url, { user, transports });
      const [error, ...rest] = await fourth.next("moim:error");
      assert.deepEqual([error.code, rest], ["too_many_sessions", []]);
      assert.match(error.message, /limits.connections-per-user/);
      await eventually("closed", () => fourth.outages.length > 0);
      assert.deepEqual([fourth.finals, fourth.readies], [[], []], "it may come again");
      fourth.close();
    }
    assert.ok((await count()) >= before + 2);
    assert.equal((await cluster.admin(node, "/v1/cluster")).applied, applied, "it costs the log nothing");
    assert.equal((await node.logged(/too many connections/g)).length, 1, "one line a minute");
    all[0].close();
    await Client.ready(node.url, { user });
  });
}));
