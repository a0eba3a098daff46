// A program made with the library (tests/library): everything that a team's handlers can have, with stock clients, while
// three nodes are restarted one after another and one is killed. `cargo test` or `cargo build --examples` builds it.
import test from "node:test";
import assert from "node:assert/strict";
import { Client } from "./harness/client.mjs";
import { Load } from "./harness/load.mjs";
import { during, restartEach, withProgram } from "./harness/program.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const TABLE = "/table/red";
const PLAYERS = 9;
const VISITS = 20;
/// A session whose client does not come back ends after 15 seconds. A shorter time would need a node that counts as dead
/// sooner, and a busy machine can hold one up for two seconds.
const settings = { "node.timeout": "4s", "node.isolation": "5s", "session.ttl": "15s", "presence.grace": "1s" };

const seat = (user, ticket = "bought") => ({ user, ns: TABLE, auth: { user, ticket } });

/// Numbered events, also while the client is away. The stock client keeps those, and sends them when it is back.
class Moves {
  constructor(client) {
    Object.assign(this, { client, sent: 0, kept: [] });
    this.timer = setInterval(() => {
      if (!client.socket.connected) this.kept.push(this.sent);
      client.socket.emit("move", this.sent++);
    }, 10);
  }

  stop() {
    clearInterval(this.timer);
  }

  /// Everything that the handler has emitted, in its order. `moim:offset` is the server's own.
  answers() {
    return this.client.log.filter(({ event }) => event === "moved" || event === "turn").map(({ event, args }) => [event, ...args]);
  }

  check() {
    const answers = this.answers();
    const moved = answers.filter(([event]) => event === "moved");
    const numbers = moved.map(([, n]) => n);
    assert.deepEqual(numbers, [...new Set(numbers)].sort((a, b) => a - b), "in the order in which they were sent, each once");
    const handled = new Set(numbers);
    assert.deepEqual(this.kept.filter((n) => !handled.has(n)), [], "nothing is lost that was emitted while the client was away");
    const others = [["north"], [Buffer.from("map")], [], []];
    for (const [, n, ...more] of moved) assert.deepEqual(more, others[n % 4], `move ${n}: exactly the handler's arguments`);
    const turns = answers.filter(([event]) => event === "turn");
    assert.ok(turns.length > 0 && turns.every((turn) => turn.length === 1), "an event without arguments has none");
  }
}

/// Calls of the handler of sessions' ends: the names of the nodes that have called it, by session.
function calls(cluster) {
  const calls = new Map();
  for (const node of cluster.nodes) {
    for (const [, id] of node.log().matchAll(/^the session (\S+) of \S+ has ended/gm)) {
      calls.set(id, [...(calls.get(id) ?? []), node.name]);
    }
  }
  return calls;
}

/// Ends a session whose handler takes two seconds, and returns it with the node that runs the handler.
async function slowEnd({ cluster, balancer }) {
  const slow = await Client.ready(balancer.url, seat("slow"));
  const id = slow.socket.id;
  slow.close();
  const [name] = await eventually("the end is handled", () => calls(cluster).get(id), { every: 5 });
  return { id, node: cluster.nodes.find((node) => node.name === name) };
}

/// Each player knows the others by the ids that their clients have, and reaches them on any node.
async function whisper(players, word) {
  for (const from of players) {
    for (const to of players) {
      const text = `${word} from ${from.user} to ${to.user}`;
      await from.ok("whisper", { to: to.socket.id, text });
      const [heard] = await to.next("whisper", (heard) => heard.text === text);
      assert.equal(heard.from, from.socket.id);
    }
  }
  const heard = players.flatMap((player) => player.events("whisper", ({ text }) => text.startsWith(word)));
  assert.equal(heard.length, players.length ** 2, "nobody hears what is for others");
}

/// All nodes answer, and each knows how many sockets it has: the disconnect handler has run for all others.
async function counted({ cluster }, player, players) {
  await eventually("the nodes know their players", async () => {
    const { here, others, missing } = await player.ok("count");
    assert.deepEqual(missing, []);
    assert.deepEqual(others.map(([name]) => name), cluster.nodes.map(({ name }) => name).filter((name) => name !== player.last.node));
    const sum = others.reduce((sum, [, count]) => sum + count, here);
    if (sum !== players) throw new Error(`${sum} instead of ${players} players`);
    return true;
  });
}

test("a team's own handlers keep the promises of the chat", withProgram("library", { settings }, async (given) => {
  const { cluster, balancer } = given;
  const load = await Load.start({ urls: [balancer.url], clients: PLAYERS, rooms: 3, ns: TABLE, auth: { ticket: "bought" } });
  given.cleanup(() => load.close());
  const players = load.members.map(({ client }) => client);
  for (const { name, client } of load.members) {
    await client.ok("join", "door");
    load.ledger.joined(name, "door");
  }
  const thief = new Client(balancer.url, seat("eve", "stolen"));
  await thief.next("connect_error", (word) => word === "this ticket was stolen");
  assert.equal(thief.socket.active, false, "a refusal with a word is final");
  const { ok, error } = await players[0].request("move", "north");
  assert.deepEqual([ok, error.code, error.message], [false, "refused", "a move is a number"], "the middleware's word");
  await whisper(players, "hello");

  const moves = players.map((player) => new Moves(player));
  given.cleanup(() => moves.forEach((each) => each.stop()));
  // The node that runs the handler of an end is the first one to be restarted.
  const first = await slowEnd(given);
  const visits = [];
  await during(restartEach(given, [first.node, ...cluster.others(first.node)]), async (n) => {
    const visitor = new Client(balancer.url, seat(`visitor-${n}`));
    // Some leave while the connect handler runs.
    await eventually("the visitor is there", () => visitor.socket.connected && (n % 2 === 0 || visitor.last), { every: 2 });
    visits.push(visitor.socket.id);
    visitor.close();
    await sleep(20);
  }, VISITS);
  await counted(given, players[0], PLAYERS);
  const left = () => new Map(players[0].messages("door").map(({ mid, why }) => [mid, why]));
  const heard = (ids) => eventually("the table hears of each end", () => ids.every((id) => left().has(id)));
  await heard([first.id, ...visits]);

  // The node that runs the handler of an end is killed, together with a client that does not come back.
  const last = await Promise.all(cluster.nodes.map((node) => Client.ready(node.url, seat(`last-${node.name}`))));
  last.forEach((client) => client.manager.reconnection(false));
  const lost = last.map((client) => client.socket.id);
  const second = await slowEnd(given);
  await second.node.kill9();
  second.node.start();
  await cluster.ready(second.node);
  await balancer.sees(second.node);
  last.forEach((client) => client.close());
  await eventually("everybody is back", () => load.allBack());
  await whisper(players, "still there?");
  await counted(given, players[0], PLAYERS);
  moves.forEach((each) => each.stop());

  await heard([...lost, second.id]);
  assert.equal(left().get(lost[cluster.nodes.indexOf(second.node)]), "Expired");
  assert.deepEqual(await load.finish({ demand: { acked: 50, reconnects: PLAYERS } }), []);
  moves.forEach((each) => each.check());
  const asked = players.reduce((sum, { connects, readies }) => sum + connects.length - readies.length, 0);
  assert.ok(asked > 0, "clients come back after a refusal for a passing cause");
  assert.equal(players[0].messages("door").length, left().size, "the table hears of each end once");
  for (const [id, nodes] of calls(cluster)) {
    assert.equal(nodes.length, id === second.id ? 2 : 1, "a handler runs once, and again if its node has died meanwhile");
  }

  const names = players.map(({ user }) => user).sort();
  const { sids } = await cluster.admin(cluster.nodes[0], `/v1/sids?ns=${TABLE}`);
  assert.deepEqual(sids.map(({ user }) => user).sort(), names, "no session is left behind");
  const users = await cluster.list(cluster.nodes[0], `/v1/users?ns=${TABLE}`, "users");
  assert.deepEqual(users.filter(({ online }) => online).map(({ user }) => user).sort(), names, "and nobody else is online");
}));
