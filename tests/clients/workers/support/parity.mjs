// Runs the same clients against plain socket.io and against a worker, one event at a time, and compares what they saw.
import assert from "node:assert/strict";
import { PATIENCE, within } from "../../harness/wait.mjs";
import { flush } from "./probes.mjs";

/// User number `i` connects to node number `i`.
const USERS = ["ada", "bob", "cy"];
const TRANSPORTS = [["websocket"], ["polling"], ["websocket"]];
const UUID = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/.source;

/// The three users of one namespace, on one side of the comparison. `states/index.mjs` describes `script`.
class Group {
  clients = [];
  #records = [];
  #ids = new Set();

  constructor(app, name, script, servers, hasOffsets) {
    Object.assign(this, { app, name, script, servers, hasOffsets });
  }

  get #online() {
    return this.clients.filter(({ socket }) => socket.connected);
  }

  /// Gives a user a new client, after the old one has left.
  async renew(index) {
    this.clients[index]?.socket.close();
    if (this.clients[index]) await this.awaitLoss([index]);
    const options = {
      server: this.servers[index],
      transports: TRANSPORTS[index],
      autoConnect: false,
      ...this.script.options?.(USERS[index]),
    };
    const client = (this.clients[index] = this.app.client(`/${this.name}`, options));
    this.#records.push({ user: USERS[index], client });
    await this.connect(index);
    await this.#send(client, this.script.setUp?.(USERS[index]) ?? []);
  }

  /// Clients do not reconnect by themselves, because their order has to be the same on both sides.
  async connect(index) {
    const [client, { greeting }] = [this.clients[index], this.script];
    const greetings = client.values(greeting).length;
    await client.reconnect();
    client.socket.io.reconnection(false);
    this.#ids.add(client.id);
    if (greeting) await client.received(greeting, greetings + 1);
    await flush(client, this.#online);
  }

  /// Waits until these users and the program know that their connections have ended.
  async awaitLoss(indexes) {
    for (const client of indexes.map((index) => this.clients[index]))
      await client.until("a disconnect", () => !client.socket.connected);
    const [witness] = this.#online;
    await witness?.until(
      "the program has noticed a disconnect",
      async () => (await witness.request("count")) === this.#online.length,
    );
  }

  async round() {
    for (const client of this.#online) {
      const index = this.clients.indexOf(client);
      await this.#send(client, this.script.round(USERS[index], USERS.at(index - 1)));
    }
  }

  /// All that the clients saw, without offsets. Each id is replaced by the number of its first appearance.
  transcript() {
    const withoutOffset = (event) =>
      this.hasOffsets && event[0] !== "ack" ? event.with(-1, typeof event.at(-1)) : event;
    const records = this.#records.map(({ user, client: { id, history, events } }) => {
      return {
        user,
        id,
        history,
        events: events.filter(([name]) => name !== "flushed").map((event) => JSON.stringify(withoutOffset(event))),
      };
    });
    const numbers = new Map();
    const numberOf = (id) => numbers.get(id) ?? numbers.set(id, `id${numbers.size}`).get(id);
    return {
      [this.name]: JSON.parse(
        JSON.stringify(records).replace(new RegExp([UUID, ...this.#ids].join("|"), "g"), numberOf),
      ),
    };
  }

  async #send(client, events) {
    for (const event of events) {
      const acked = new Promise((resolve) =>
        client.socket.emit(...event, (...args) => resolve(client.events.push(["ack", event[0], ...args]))),
      );
      await within(PATIENCE, `the ack of "${event[0]}" in /${this.name}`, acked);
    }
    await flush(client, this.#online);
  }
}

export class Comparison {
  #checks = 0;

  /// `scripts` has one script for each namespace of the program.
  static async start(app, program, scripts, config = {}) {
    const [reference, worker] = await Promise.all([
      app.start(program, { ...config, plain: true }),
      app.start(program, config),
    ]);
    const groups = (servers) =>
      Object.entries(scripts).map(([name, script]) => new Group(app, name, script, servers, Boolean(config.recovery)));
    const comparison = Object.assign(new Comparison(), {
      app,
      reference,
      worker,
      plain: groups(USERS.map(() => reference)),
      moim: groups(app.cluster.nodes),
    });
    for (const index of USERS.keys()) await comparison.#each((group) => group.renew(index));
    return comparison;
  }

  /// Runs a round, and renews one client, which shows the program's `disconnect` handlers too.
  async check() {
    const index = this.#checks++ % USERS.length;
    await this.#each((group) => group.round());
    await this.#each((group) => group.renew(index));
    for (const [at, group] of this.moim.entries()) assert.deepEqual(group.transcript(), this.plain[at].transcript());
  }

  async deploy() {
    this.worker = await this.app.deploy(this.worker);
  }

  async stopAndStart() {
    await this.worker.term();
    await this.#startWorker();
  }

  /// Ends a node with `end`, and starts it again. On plain socket.io, the same user only loses the connection. It misses a round.
  async loseNode(node, end) {
    const index = this.app.cluster.nodes.indexOf(node);
    await Promise.all([end(node), ...this.plain.map(({ clients }) => clients[index].drop())]);
    await this.#each((group) => group.awaitLoss([index]));
    await this.#each((group) => group.round());
    node.start();
    await this.app.cluster.ready(node);
    await this.#recover(index);
  }

  async crashWorker() {
    await Promise.all(this.plain.map(({ clients }) => clients[0].request("forget")));
    await Promise.all([
      this.worker.kill9(),
      ...this.plain.flatMap(({ clients }) => clients.map((client) => client.drop())),
    ]);
    await this.#each((group) => group.awaitLoss([...USERS.keys()]));
    for (const { clients } of this.plain) for (const { id } of clients) await this.reference.logged(`forgotten ${id}`);
    await this.#startWorker();
    for (const index of USERS.keys()) {
      await this.#recover(index);
      await this.#each((group) => group.round());
    }
  }

  async #startWorker() {
    this.worker = await this.app.start(this.worker.program, this.worker.config);
  }

  #recover(index) {
    return this.#each(async (group) => {
      await group.connect(index);
      assert.ok(
        group.clients[index].socket.recovered,
        `${USERS[index]} recovers in /${group.name} of ${group.servers[index].name}`,
      );
    });
  }

  #each(action) {
    return Promise.all([...this.plain, ...this.moim].map(action));
  }
}
