// A reader of `/v1/events` that continues on another node whenever its stream ends.
import { once } from "node:events";
import { get } from "node:http";
import { sleep } from "../../harness/wait.mjs";

const RECONNECT_DELAY_MS = 50;

export class EventFeed {
  /// Each event as `{ type, data }`.
  events = [];
  #cursor;
  #request;
  #isClosed = false;
  #running;

  constructor(balancer) {
    this.#running = this.#run(balancer);
  }

  get hasCursor() {
    return this.#cursor !== undefined;
  }

  drop() {
    this.#request.destroy();
  }

  close() {
    this.#isClosed = true;
    this.drop();
    return this.#running;
  }

  async #run(balancer) {
    while (!this.#isClosed) {
      await this.#read(balancer.pickNode()).catch(() => {}); // the node is gone, or the stream was dropped
      await sleep(RECONNECT_DELAY_MS);
    }
  }

  async #read(node) {
    const headers = this.hasCursor ? { "last-event-id": this.#cursor } : {};
    this.#request = get(`http://127.0.0.1:${node.admin}/v1/events`, { agent: false, headers }).on("error", () => {});
    const [response] = await once(this.#request, "response");
    // The events of one command count only with the id that ends them, because all of them come again otherwise.
    const pending = [];
    let rest = "";
    for await (const text of response.setEncoding("utf8")) {
      const blocks = (rest + text).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks) {
        const [id, type, data] = ["id", "event", "data"].map(
          (field) => block.match(new RegExp(`^${field}: (.*)`, "m"))?.[1],
        );
        if (type) pending.push({ type, data: JSON.parse(data) });
        if (!id) continue;
        this.events.push(...pending.splice(0));
        this.#cursor = id;
      }
    }
  }
}
