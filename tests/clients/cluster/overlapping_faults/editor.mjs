// A chat client that sends, edits and deletes messages, some of which the backend's check changes or refuses. All editors share one room.
import { followed } from "../../harness/chat.mjs";
import { Client } from "../../harness/client.mjs";
import { rng } from "../../harness/rng.mjs";
import { sleep } from "../../harness/wait.mjs";
import { checkedText, isRefused } from "./backend.mjs";
import { discardLateEvents, transportsOf } from "./balancer.mjs";
import { difference, linesOf } from "./difference.mjs";

export const ROOM = "edited";
const SEND_INTERVAL_MS = 100;
const ACTIONS = { plain: 3, change: 2, refuse: 1, edit: 2, delete: 1 };

export class Editor {
  /// Its acknowledged messages as `{ id, room, text, isEdited, isDeleted }`.
  messages = [];
  problems = [];
  acks = 0;
  #isStopped = false;
  #running;

  static async start(url, index, seed) {
    const user = `editor${index}`;
    const client = await Client.ready(url, { user, transports: transportsOf(index) });
    discardLateEvents(client.socket);
    await client.ok("join", ROOM);
    return Object.assign(new Editor(), { user, client, random: rng(seed, user) });
  }

  begin() {
    this.#running = this.#run().catch((error) => this.problems.push(`${this.user}: ${error.message}`));
  }

  /// Resolves when its last request has an ack.
  stop() {
    this.#isStopped = true;
    return this.#running;
  }

  /// Compares what the client has received with the room's messages.
  check(expected) {
    const { client, user } = this;
    const ids = client.messages(ROOM).map(({ id }) => id);
    // After `moim:missed` the events do not suffice, and an app requests the history.
    const shown = client.events("moim:missed").length > 0 ? expected : followed(client, ROOM);
    return [
      ...this.problems,
      ...difference(`the order at ${user}`, ids, [...new Set(ids)].sort()),
      ...difference(user, linesOf(shown), linesOf(expected)),
    ];
  }

  async #run() {
    for (let number = 1; !this.#isStopped; number++) {
      const action = this.random.weighed(ACTIONS);
      const text = `${action} ${this.user}-${number}`;
      const last = this.messages.findLast(({ isDeleted }) => !isDeleted);
      // A message is edited only once, because an attempt without an ack may still take effect.
      if (action === "edit" && last && !last.isEdited) await this.#edit(last, text);
      else if (action === "delete" && last) await this.#delete(last);
      else await this.#send(text, `${number}`);
      await sleep(SEND_INTERVAL_MS);
    }
  }

  async #send(text, mid) {
    const { id } = await this.#request("message", { text, mid }, !isRefused(text));
    if (id) this.messages.push({ id, room: ROOM, text: checkedText(text) });
  }

  async #edit(message, text) {
    await this.#request("edit", { id: message.id, text });
    Object.assign(message, { text, isEdited: true });
  }

  async #delete(message) {
    await this.#request("delete", { id: message.id });
    message.isDeleted = true;
  }

  /// Repeats a request until its ack is final, as the manual says.
  async #request(event, payload, isAllowed = true) {
    while (this.client.socket.active) {
      const ack = await this.client.request(event, { room: ROOM, ...payload }).catch(() => undefined);
      if (ack && !ack.error?.retry) {
        if (ack.ok !== isAllowed) throw new Error(`${event} ${JSON.stringify(payload)} got ${JSON.stringify(ack)}`);
        this.acks++;
        return ack;
      }
      await sleep(SEND_INTERVAL_MS);
    }
    throw new Error("it does not reconnect any more");
  }
}
