// The chat's traffic, and the check of the clients and of each node's history against its acks.
import { Load } from "../../harness/load.mjs";
import { PATIENCE, eventually, within } from "../../harness/wait.mjs";
import { discardLateEvents } from "./balancer.mjs";
import { difference, linesOf } from "./difference.mjs";
import { Editor, ROOM } from "./editor.mjs";

const SENDERS = 6;
const EDITORS = 4;
const ROOMS = 3;
const MESSAGES_PER_SECOND = 30;

export class Chat {
  static async start(balancer, seed) {
    const editors = await Promise.all(
      (await balancer.urls(EDITORS)).map((url, index) => Editor.start(url, index, seed)),
    );
    const load = await Load.start({
      urls: await balancer.urls(SENDERS),
      clients: SENDERS,
      rooms: ROOMS,
      rate: MESSAGES_PER_SECOND,
    });
    for (const { client } of load.members) discardLateEvents(client.socket);
    for (const editor of editors) editor.begin();
    return Object.assign(new Chat(), { load, editors });
  }

  get users() {
    return [...this.load.members.map(({ name }) => name), ...this.editors.map(({ user }) => user)];
  }

  /// Number of the senders' messages that are acknowledged.
  get acks() {
    return this.load.ledger.acked.size;
  }

  /// Number of the senders' attempts that had to be repeated.
  get failures() {
    return this.load.ledger.unknown + this.load.ledger.retried;
  }

  /// All acknowledged messages in their last form, ordered by id. Deleted ones have `isDeleted`.
  get messages() {
    return [...this.load.ledger.acked.values(), ...this.editors.flatMap(({ messages }) => messages)].sort((a, b) =>
      a.id < b.id ? -1 : 1,
    );
  }

  /// Waits until every client has an ack for a request that it sends from now on.
  async served() {
    const counts = () => [...this.load.members.map(({ n }) => n), ...this.editors.map(({ acks }) => acks)];
    const before = counts();
    const problems = () => [...this.load.ledger.wrong, ...this.editors.flatMap(({ problems }) => problems)];
    await eventually(
      "every chat client gets acks",
      () => problems().length > 0 || counts().every((count, index) => count >= before[index] + 2),
    );
    if (problems().length > 0) throw new Error(problems().join("\n"));
  }

  /// Ends the traffic with one last message, and waits until the editors have it. Returns the problems of the clients.
  async finish() {
    await within(PATIENCE, "the editors' last acks", Promise.all(this.editors.map((editor) => editor.stop())));
    const problems = await this.load.finish();
    const [{ client, messages }] = this.editors;
    const { id } = await client.ok("message", { room: ROOM, text: "last" });
    messages.push({ id, room: ROOM, text: "last" });
    for (const editor of this.editors) await editor.client.next("message", (message) => message.id === id);
    return [...problems, ...this.editors.flatMap((editor) => editor.check(this.#kept(ROOM)))];
  }

  async checkHistories(cluster) {
    const problems = [];
    for (const room of new Set(this.messages.map(({ room }) => room))) {
      for (const node of cluster.nodes) {
        problems.push(
          ...difference(
            `the history of ${room} on ${node.name}`,
            linesOf(await historyOf(node, room)),
            linesOf(this.#kept(room)),
          ),
        );
      }
    }
    return problems;
  }

  close() {
    this.load.close();
    for (const { client } of this.editors) client.close();
  }

  #kept(room) {
    return this.messages.filter((message) => message.room === room && !message.isDeleted);
  }
}

async function historyOf(node, room) {
  const entries = [];
  for (let more = true; more;) {
    const path = `/v1/rooms/${room}/messages?consistency=linearizable&limit=1000&after=${entries.at(-1)?.id ?? "0".repeat(11)}`;
    const page = await eventually(`a page of ${room} on ${node.name}`, () => node.cluster.admin(node, path));
    entries.push(...page.messages);
    more = page.more;
  }
  return entries.filter(({ what }) => what === "message");
}
