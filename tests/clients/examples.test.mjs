// The examples of the library (src/examples): each does what its text says, while three nodes are restarted one after
// another and one is killed.
import test from "node:test";
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { Client } from "./harness/client.mjs";
import { Ledger, numbered } from "./harness/ledger.mjs";
import { Load, publish } from "./harness/load.mjs";
import { during, restartEach, withProgram } from "./harness/program.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const ENOUGH = 50;

/// A test with three nodes of an example, behind a balancer. `user(name)` connects a client there.
function example(name, body) {
  test(`the example ${name}`, withProgram(name, {}, async (given) => {
    const user = (name, options) => Client.ready(given.balancer.url, { user: name, ...options });
    await body({ ...given, user });
  }));
}

/// Restarts each node, then kills one.
async function troubles(given) {
  await restartEach(given);
  await (await given.cluster.follower()).kill9();
}

/// Asks until the answer is ok. The payload has a `mid`, so asking again makes no second message.
async function insist(client, event, payload) {
  return eventually(`${event} ${JSON.stringify(payload)}`, () => client.ok(event, payload, { timeout: 1000 }));
}

/// Clients in `rooms`, in a ledger.
function ledgerOf(clients, rooms) {
  const ledger = new Ledger();
  for (const client of clients) {
    ledger.add(client.user, client);
    for (const room of rooms(client)) ledger.joined(client.user, room);
  }
  return ledger;
}

/// Waits until everybody is back and has everything, and checks that it came once, in order, in recovered sessions.
async function whole(ledger, demand) {
  const away = () => [...ledger.receivers.values()].some(({ client }) => client.outages.at(-1)?.gap === undefined);
  await eventually("everybody is back", () => ledger.outages().length >= demand.reconnects && !away() && ledger.settled());
  assert.deepEqual(ledger.check({ demand }), []);
}

example("rules", async ({ user, balancer, cleanup, ...given }) => {
  const [ada, bob] = [await user("ada"), await user("bob")];
  for (const each of [ada, bob]) for (const room of ["news", "lobby"]) await each.ok("join", room);
  const refused = [
    [bob, { room: "news", text: "hello" }, "only editors write here"],
    [ada, { room: "news", text: "Oh HECK, it works." }, "say it in a friendly way"],
    [ada, { room: "lobby", text: { body: ["darn"] } }, "a message has a room and a text"],
    [bob, { room: "news ", text: "hello" }, "only editors write here"],
    [bob, { to: "ada", text: "heck" }, "say it in a friendly way"],
    [bob, { room: ["news"], text: "hello" }, "a message has a room and a text"],
  ];
  for (const [client, message, why] of refused) {
    const { ok, error } = await client.request("message", message);
    assert.deepEqual([ok, error.message, error.retry], [false, why, false]);
  }
  await ada.ok("message", { room: "news", text: "Hello." });
  const { id } = await bob.ok("message", { room: "lobby", text: "A heckler!" });
  for (const event of ["edit", "react"]) {
    assert.equal((await bob.request(event, { room: "lobby", id, text: "heck", emoji: ":heck:" })).error.message, "say it in a friendly way");
    await bob.ok(event, { room: "lobby", id, text: "Hello.", emoji: "👍" });
  }
  await eventually("both have both", () => [ada, bob].every((each) => each.messagesAll().length === 2));
  assert.deepEqual(bob.messagesAll().map(({ text }) => text), ["Hello.", "A heckler!"], "and nothing that was refused");

  const load = await Load.start({ urls: [balancer.url], clients: 12, rooms: 3 });
  cleanup(() => load.close());
  await troubles({ balancer, ...given });
  assert.deepEqual(await load.finish({ demand: { acked: 50, reconnects: 12 } }), []);
});

example("game", async ({ user, ...given }) => {
  // An answer that a dying node has lost is sent again, or the round would never end.
  const again = { retries: 20, ackTimeout: 1000 };
  const play = (name) => user(name, { ns: "/quiz", ...again });
  // The first round begins when somebody is there. Eve does not end it, because her answers are wrong.
  const eve = await play("eve");
  await eve.next("message");
  const players = [eve, ...(await Promise.all([play("ada"), play("bob")]))];
  const ledger = ledgerOf(players, () => ["quiz"]);
  const won = new Map(); // round -> who was told to have won it
  for (const { socket, user } of players) {
    const answer = ({ game: { round, sum, winner } }) => {
      if (winner) return;
      socket.emit("answer", { round, answer: user === "eve" ? 99 : sum[0] + sum[1] }, (_, yes) => yes && won.set(round, user));
    };
    socket.on("message", answer);
    socket.emit("history", { room: "quiz" }, (_, { messages }) => messages.slice(-1).forEach(answer));
  }
  const rounds = () => players[0].messages("quiz").filter(({ game }) => game.winner);
  await troubles(given);
  const before = rounds().length;
  await eventually("the game goes on", () => rounds().length > before + 3);
  // The round that nobody answers does not end, so there is a last message.
  for (const { socket } of players) socket.off("message");
  await whole(ledger, { acked: 0, reconnects: 3 });

  const points = {};
  for (const [i, { game }] of players[0].messages("quiz").entries()) {
    const round = players[0].messages("quiz")[0].game.round + Math.floor(i / 2);
    assert.equal(game.round, round, "each round begins once and ends once");
    assert.equal(game.winner !== null, i % 2 === 1);
    if (game.winner) points[game.winner] = (points[game.winner] ?? 0) + 1;
    assert.deepEqual(game.points, points);
  }
  assert.equal(points.eve, undefined, "wrong answers win nothing");
  for (const { game } of rounds()) assert.equal(won.get(game.round) ?? game.winner, game.winner, "one winner a round");
});

example("bot", async ({ user, ...given }) => {
  const ada = await user("ada");
  await ada.ok("join", "help");
  const ledger = ledgerOf([ada], () => ["help"]);
  await publish(ledger, "ada", ada, "help", "!who");
  await ada.next("message", ({ user, text }) => user === null && text === "Here are: ada");
  const asked = await during(troubles(given), async (n) => {
    await publish(ledger, "ada", ada, "help", `!add ${n} 1`);
    await sleep(20);
  }, ENOUGH);
  const answers = () => ada.events("message", ({ text }) => /^That is/.test(text)).map(([{ text }]) => text);
  await eventually("every question is answered", () => answers().length >= asked);
  assert.deepEqual(answers(), Array.from({ length: asked }, (_, n) => `That is ${n + 1}.`), "each once, in order");
  await whole(ledger, { acked: ENOUGH, reconnects: 1 });
});

example("private_messages", async ({ user, ...given }) => {
  const room = (...users) => JSON.stringify(users.sort());
  const carol = await user("carol");
  const ada = await user("ada");
  await carol.next("joined", ({ user }) => user === "ada");
  carol.close();
  const bob = await user("bob");
  const [users] = await bob.next("users");
  assert.deepEqual(users.map(({ user }) => user), ["ada", "carol"]);
  const write = async (to, text) => {
    const mid = randomUUID();
    return { mid, ack: await insist(ada, "private message", { to, text, mid }) };
  };
  const { mid, ack } = await write("bob", "hi");
  assert.deepEqual(Object.keys(ack).sort(), ["at", "id", "ok"]);
  const refused = await ada.request("private message", { to: "bob", text: "other", mid });
  assert.deepEqual([refused.ok, refused.error.code, refused.error.retry], [false, "mid_reused", false]);
  await write("carol", "are you there?");
  await bob.next("message", ({ user, text }) => user === "ada" && text === "hi");

  const ledger = ledgerOf([ada, bob], ({ user }) => ["everybody", room("ada", "bob"), ...(user === "ada" ? [room("ada", "carol")] : [])]);
  await during(troubles(given), async (n) => {
    const { mid, ack } = await write("bob", numbered(n));
    ledger.acknowledge("ada", mid, room("ada", "bob"), numbered(n), ack);
    await sleep(20);
  }, ENOUGH);
  await whole(ledger, { acked: ENOUGH, reconnects: 2 });

  const back = await user("carol");
  const [kept] = await back.next("users");
  const { messages, online } = kept.find(({ user }) => user === "ada");
  assert.deepEqual([online, messages.map(({ text }) => text)], [true, ["are you there?"]]);
  assert.deepEqual(kept.find(({ user }) => user === "bob").messages, [], "messages of others stay theirs");
});
