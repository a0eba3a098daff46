// Clients of `programs/chat.mjs` that keep sending numbered events, and the check of what all of them have received.
import assert from "node:assert/strict";
import { eventually } from "../../harness/wait.mjs";

const SEND_INTERVAL_MS = 20;
/// Events of one client that may wait for their acks.
const WINDOW = 4;

export class Traffic {
  static async start(app) {
    const { nodes } = app.cluster;
    const traffic = await Traffic.of(await app.connectToAllNodes());
    // As behind a balancer, a client tries the other nodes too.
    for (const { client, user } of traffic.senders) {
      const manager = client.socket.io;
      manager.on("reconnect_attempt", (attempt) => (manager.uri = nodes[(user + attempt) % nodes.length].url));
    }
    return traffic;
  }

  /// Logs in clients that are connected already.
  static async of(clients) {
    await Promise.all(clients.map((client, user) => client.request("login", { user })));
    const senders = clients.map((client, user) => ({
      client,
      user,
      sent: 0,
      pending: 0,
      acked: [],
      url: client.socket.io.uri,
    }));
    return Object.assign(new Traffic(), { clients, senders });
  }

  /// Sends before, during and after a fault, and checks the events. Returns what was added to each client's history.
  async during(fault) {
    await this.#rebalance();
    const before = this.clients.map(({ id, history }) => ({ id, length: history.length }));
    const timer = setInterval(() => this.senders.forEach(send), SEND_INTERVAL_MS);
    try {
      await this.progress();
      await fault();
      await this.progress();
    } finally {
      clearInterval(timer);
    }
    await eventually("all acks", () => this.senders.every(({ pending }) => pending === 0));
    assert.deepEqual(
      this.clients.map(({ id }) => id),
      before.map(({ id }) => id),
      "all clients keep their ids",
    );
    for (const client of this.clients) await this.#check(client);
    return this.clients.map(({ history }, index) => history.slice(before[index].length));
  }

  /// Waits until every client has acks for events that it sends from now on.
  progress() {
    const goals = this.senders.map(({ acked }) => acked.length + 2 * WINDOW);
    return eventually("every client gets acks", () =>
      this.senders.every(({ acked }, index) => acked.length >= goals[index]),
    );
  }

  /// Returns the clients to their first nodes, so that a fault of any node hits both transports.
  async #rebalance() {
    for (const { client, url } of this.senders.filter(({ client, url }) => client.socket.io.uri !== url)) {
      await client.drop();
      client.socket.io.uri = url;
      await client.reconnect();
      assert.ok(client.socket.recovered);
    }
  }

  async #check(client) {
    for (const { acked } of this.senders) {
      await client.until(`the event ${acked.at(-1)}`, () => client.values("said").includes(acked.at(-1)));
      const wanted = new Set(acked);
      const inOrder = acked.toSorted((a, b) => a.split(":")[1] - b.split(":")[1]);
      assert.deepEqual(acked, inOrder);
      assert.deepEqual(
        client.values("said").filter((text) => wanted.has(text)),
        inOrder,
      );
    }
    assert.deepEqual(duplicates(client.values("said")), []);
  }
}

function send(sender) {
  const { socket } = sender.client;
  if (sender.pending >= WINDOW || !socket.connected) return;
  const number = sender.sent++;
  sender.pending++;
  // A disconnect rejects the promise. Such an event may be lost, and is not sent again.
  socket
    .emitWithAck("say", number)
    .then(
      () => sender.acked.push(`${sender.user}:${number}`),
      () => {},
    )
    .finally(() => sender.pending--);
}

export const duplicates = (texts) => texts.toSorted().filter((text, index, all) => text === all[index - 1]);
