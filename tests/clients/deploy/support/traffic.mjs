// Stock clients behind the balancer: residents that stay and chat, and visitors that keep arriving.
import { Client, unique } from "../../harness/client.mjs";
import { eventually } from "../../harness/wait.mjs";

const ROOMS = 4;
const MESSAGE_INTERVAL_MS = 1000;
const ACK_TIMEOUT_MS = 5000;
/// Defaults of socket.io-client. `Client` has shorter delays, and only WebSockets.
const STOCK_DELAYS = { reconnectionDelay: 1000, reconnectionDelayMax: 5000 };
const STOCK_TRANSPORTS = { transports: ["polling", "websocket"] };

/// Joins a room and sends a message to it. Resolves to true if the message was acknowledged as stored.
async function chat(client, room) {
  const request = (event, payload) =>
    client.request(event, payload, { timeout: ACK_TIMEOUT_MS }).catch(() => undefined);
  if (!client.joined) client.joined = (await request("join", room))?.ok === true;
  return client.joined && (await request("message", { room, text: client.text }))?.ok === true;
}

export class Traffic {
  residents = [];
  /// Number of visitors whose message was stored.
  visitorsServed = 0;
  #timers = new Set();

  constructor(url, services, path) {
    Object.assign(this, { url, services, path });
  }

  /// A client of a new user on the application's page. It gets new credentials for each connection.
  connect({ url = this.url, user = unique("user"), ...options } = {}) {
    const auth = (send) => send(this.services.credentials(user));
    const { clientHeaders: extraHeaders, text } = this.services;
    return Object.assign(new Client(url, { user, auth, path: this.path, extraHeaders, ...options }), { text });
  }

  /// Connects the same number of residents to each of `nodes`. Then visitors begin to arrive.
  async start(nodes, residents = 12) {
    const residentsOn = (node) => this.residents.filter(({ client }) => client.last.node === node).length;
    await eventually("the residents are spread evenly", async () => {
      const nth = this.residents.length;
      const client = this.connect(nth % 4 === 3 ? STOCK_DELAYS : {});
      const { node } = await client.waitReady();
      if (residentsOn(node) < residents / nodes.length) this.residents.push({ client, room: `room${nth % ROOMS}` });
      else client.close();
      return this.residents.length === residents;
    });
    for (const { client, room } of this.residents)
      this.repeat(MESSAGE_INTERVAL_MS, () => client.socket.connected && chat(client, room));
    this.arrivals({
      intervalMs: 250,
      stayMs: 1500,
      options: (nth) => (nth % 4 === 3 ? STOCK_TRANSPORTS : {}),
      onReady: async (client) => (await chat(client, client.user)) && this.visitorsServed++,
    });
    await this.served(residents);
    await this.visited(6);
  }

  /// Calls `act(0)`, `act(1)` and so on until `stop`.
  repeat(intervalMs, act) {
    let nth = 0;
    this.#timers.add(setInterval(() => act(nth++), intervalMs));
  }

  /// Connects a client with `options(nth)` in each interval, and calls `leave` for it after `stayMs`.
  arrivals({ intervalMs, stayMs, options = () => ({}), onReady = () => {}, leave = (client) => client.close() }) {
    this.repeat(intervalMs, (nth) => {
      const client = this.connect(options(nth));
      client.socket.once("ready", () => onReady(client));
      setTimeout(() => leave(client), stayMs).unref();
    });
  }

  /// Waits until at least `count` residents are connected and get an ok ack for a new message.
  async served(count) {
    await eventually(
      `${count} of ${this.residents.length} residents are served`,
      async () => {
        const results = await Promise.all(
          this.residents.map(({ client, room }) => client.socket.connected && chat(client, room)),
        );
        const served = results.filter(Boolean).length;
        if (served < count) throw new Error(`only ${served} are`);
        return true;
      },
      { every: 200 },
    );
  }

  /// Closes all residents, and waits until each of their users has connected anew and written, as after reloading a page.
  async reloadPages() {
    this.stop();
    for (const { client } of this.residents) client.close();
    for (const { client: former, room } of this.residents) {
      await eventually(`${former.user} connects and writes`, async () => {
        const client = this.connect({ user: former.user });
        try {
          await client.waitReady(1, { within: ACK_TIMEOUT_MS });
          return await chat(client, room);
        } finally {
          client.close();
        }
      });
    }
  }

  /// Waits until `count` more visitors were served.
  async visited(count) {
    const wanted = this.visitorsServed + count;
    await eventually(`${count} more visitors are served`, () => this.visitorsServed >= wanted);
  }

  stop() {
    for (const timer of this.#timers) clearInterval(timer);
  }
}
