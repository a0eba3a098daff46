// Stock clients that chat through the balancer: whether they are served, how long they wait, and whether anything was lost.
import { randomBytes } from "node:crypto";
import { Client, unique } from "../harness/client.mjs";
import { Load } from "../harness/load.mjs";
import { eventually } from "../harness/wait.mjs";
import { BALANCER_URL } from "./balancer.mjs";

/// The library's defaults, which the harness otherwise shortens.
const RECONNECTION = { reconnectionDelay: 1000, reconnectionDelayMax: 5000 };
const MESSAGES_PER_CLIENT_AND_SECOND = 2;
/// Every second message needs more than one packet.
const body = (n) => (n % 2 ? "a line of chat" : randomBytes(1500).toString("base64"));

function startLoad(clients, transports) {
  const rate = clients * MESSAGES_PER_CLIENT_AND_SECOND;
  return Load.start({ urls: [BALANCER_URL], clients, rooms: 2, rate, body, options: { ...RECONNECTION, transports } });
}

export class Chat {
  static async start({ nodes }) {
    const chat = new Chat();
    chat.webSocket = await startLoad(3 * nodes.length, ["websocket"]);
    // A client that begins with long-polling may reach its node through another one.
    chat.pollingFirst = await startLoad(2 * nodes.length, ["polling", "websocket"]);
    chat.loads = [chat.webSocket, chat.pollingFirst];
    chat.members = chat.loads.flatMap(({ members }) => members);
    for (const { name, client } of chat.members) {
      client.socket.on("disconnect", (reason) => {
        console.log(
          `${new Date().toISOString()} ${name} lost its ${client.manager.engine.transport.name} to ${client.last.node}: ${reason}`,
        );
      });
    }
    return chat;
  }

  /// Waits until each client has the acks of `count` messages that it sends from now on, one after another.
  async everyoneIsServed(count = 2, members = this.members) {
    const targets = members.map(({ n }) => n + count);
    await eventually("every client is served", () => {
      const waiting = members.filter(({ n, sends }, i) => (sends ? n - 1 : n) < targets[i]);
      if (waiting.length > 0)
        throw new Error(`clients wait on ${[...new Set(waiting.map(({ client }) => client.last.node))]}`);
      return true;
    });
  }

  setPaused(paused) {
    for (const load of this.loads) load.paused = paused;
  }

  get disconnects() {
    return this.members.flatMap(({ client }) => client.outages).length;
  }

  clientsOn(nodes) {
    return this.members.filter(({ client }) => nodes.some(({ name }) => name === client.last.node));
  }

  /// Groups the clients by the node that they are on now. Returns a function that gives each group's longest wait for an ack
  /// since then, in ms.
  measureWaits(hitNodes) {
    const hit = this.clientsOn(hitNodes);
    const groups = {
      others: this.webSocket.members.filter((member) => !hit.includes(member)),
      hit: this.webSocket.members.filter((member) => hit.includes(member)),
      pollingFirst: this.pollingFirst.members,
    };
    for (const member of this.members) member.longestWait = 0;
    const wait = ({ longestWait, sends, sentAt }) =>
      Math.round(Math.max(longestWait, sends ? performance.now() - sentAt : 0));
    const occupied = Object.entries(groups).filter(([, members]) => members.length > 0);
    return () => Object.fromEntries(occupied.map(([name, members]) => [name, Math.max(...members.map(wait))]));
  }

  /// Ends the chat. Returns a sentence for each loss, duplicate or wrong order, at the clients and in the history of `node`.
  async finish(node) {
    const wrong = (await Promise.all(this.loads.map((load) => load.finish()))).flat();
    const reader = await Client.ready(node.url, { user: unique("reader") });
    for (const { ledger } of this.loads) {
      for (const room of ledger.rooms()) {
        const [stored, received] = [await wholeHistory(reader, room), ledger.list(room)].map((list) =>
          list.map(({ id, mid }) => id + mid),
        );
        if (stored.join() !== received.join())
          wrong.push(`${room}: the ${stored.length} stored messages are not the ${received.length} received ones`);
      }
    }
    return wrong;
  }
}

async function wholeHistory(client, room) {
  await client.ok("join", room);
  const history = [];
  for (;;) {
    const { messages, more } = await client.ok("history", { room, before: history[0]?.id });
    history.unshift(...messages);
    if (!more) return history;
  }
}
