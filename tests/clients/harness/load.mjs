// Steady traffic: clients in overlapping rooms, publishing at a total rate at most, and retrying as the contract says.
import { randomUUID } from "node:crypto";
import { Client, unique } from "./client.mjs";
import { Ledger, numbered } from "./ledger.mjs";
import { PATIENCE, eventually, sleep, within } from "./wait.mjs";

/// The optional lines that the README offers to clients for planned restarts.
function drainHelper(socket) {
  socket.on("moim:drain", () => {
    socket.io.reconnectionDelay(50);
    socket.io.once("reconnect", () => socket.io.reconnectionDelay(1000));
  });
}

/// Publishes one message with one mid, and retries until there is an answer. Returns the ack, or throws if it is
/// final.
export async function publish(ledger, name, client, room, text, { timeout = 15_000, mid = randomUUID() } = {}) {
  for (;;) {
    let ack;
    try {
      ack = await client.request("message", { room, text, mid }, { timeout });
    } catch {
      ledger.unknown += 1; // it may or may not have happened: the mid makes asking again safe
      continue;
    }
    if (ack.ok) {
      ledger.acknowledge(name, mid, room, text, ack);
      return ack;
    }
    if (ack.error?.retry !== true) throw new Error(`${name}: ${JSON.stringify(ack)}`);
    ledger.retried += 1;
    await sleep(50);
  }
}

const TRANSPORTS = { WebSocket: ["websocket"], "long-polling": ["polling"], "long-polling, then a WebSocket": ["polling", "websocket"] };

/// A small load over each transport, by its name.
export async function overEachTransport(url, clients) {
  const start = async ([name, transports]) => [name, await Load.start({ urls: [url], clients, rooms: 4, rate: 4, options: { transports } })];
  return new Map(await Promise.all(Object.entries(TRANSPORTS).map(start)));
}

export class Load {
  /// Connects all clients, each in two of the rooms, and starts the traffic. `auth` is what they say beside their names,
  /// or a function that returns that for a name. `body` gives the text of a client's nth message.
  static async start({ urls, clients = 100, rooms = 20, rate = 50, helper = false, ns = "/", auth = {}, options = {}, body = () => "a line of chat" }) {
    const load = new Load();
    load.ledger = new Ledger();
    load.stopped = false;
    load.paused = false;
    load.body = body;
    load.prefix = unique("load");
    load.members = await Promise.all(
      Array.from({ length: clients }, async (_, i) => {
        const name = `${load.prefix}-u${i}`;
        const client = new Client(urls[i % urls.length], { user: name, ns, auth: { user: name, ...(typeof auth === "function" ? auth(name) : auth) }, ...options });
        if (helper) drainHelper(client.socket);
        await client.waitReady(1, { every: 20 });
        load.ledger.add(name, client);
        const own = [`${load.prefix}-r${i % rooms}`, `${load.prefix}-r${(i + 7) % rooms}`];
        for (const room of own) {
          await client.ok("join", room);
          load.ledger.joined(name, room);
        }
        return { name, client, rooms: own, n: 0, sends: false, last: undefined, sentAt: 0, longestWait: 0 };
      }),
    );
    load.running = load.run(1000 / rate);
    return load;
  }

  async run(every) {
    let next = performance.now();
    for (let turn = 0; !this.stopped; turn++) {
      const member = this.members[turn % this.members.length];
      const room = member.rooms[Math.floor(turn / this.members.length) % member.rooms.length];
      // Each client sends one message at a time, so that a retry cannot pass a later message. On a slow machine it misses turns.
      if (!member.sends && !this.paused) {
        member.sends = true;
        member.sentAt = performance.now();
        const sent = publish(this.ledger, member.name, member.client, room, numbered(++member.n, this.body(member.n)));
        member.last = sent.catch((error) => this.ledger.wrong.push(error.message)).finally(() => {
          member.sends = false;
          member.longestWait = Math.max(member.longestWait, performance.now() - member.sentAt);
        });
      }
      next += every;
      await sleep(Math.max(0, next - performance.now()));
    }
  }

  /// Waits until so many more messages are acknowledged.
  async goesOn(count = 50) {
    const wanted = this.ledger.acked.size + count;
    await eventually(`${count} more messages`, () => this.ledger.acked.size >= wanted, { every: 50 });
  }

  /// Ends the traffic once there was as much as `demand` says, waits until everything is answered and everybody has returned
  /// and received everything, then checks.
  async finish({ demand: { acked = 1, reconnects = 0 } = {} } = {}) {
    const enough = () => this.ledger.acked.size >= acked && this.ledger.outages().length >= reconnects;
    await eventually(`${acked} messages and ${reconnects} reconnects`, enough, { every: 50 });
    this.stopped = true;
    await this.running;
    await within(PATIENCE, "every publish answered", Promise.all(this.members.map(({ last }) => last)));
    // A timeout is no error here, because the ledger says what is missing.
    await eventually("everything delivered", () => this.allBack() && this.ledger.settled(), { every: 100 }).catch(() => {});
    return this.ledger.check();
  }

  allBack() {
    return this.members.every(({ client }) => client.outages.every(({ gap }) => gap !== undefined));
  }

  close() {
    this.stopped = true;
    for (const { client } of this.members) client.close();
  }
}
