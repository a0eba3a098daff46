// A reader of one node's `/v1/events`.
import { EventEmitter, once } from "node:events";
import { get } from "node:http";
import { PATIENCE, within } from "../../harness/wait.mjs";

const TYPES = ["joined", "left", "blocked", "message", "edited", "reacted", "deleted", "gap"];

export class Feed extends EventEmitter {
  events = [];

  static async open(node) {
    const feed = new Feed();
    const request = get(`http://127.0.0.1:${node.admin}/v1/events`, { agent: false });
    const [response] = await within(PATIENCE, `the events of ${node.name}`, once(request, "response"));
    request.on("error", () => {}); // nodes are killed
    let rest = "";
    response.setEncoding("utf8").on("data", (text) => {
      const blocks = (rest + text).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks) feed.add(block.match(/^event: (.*)/m)?.[1], block.match(/^data: (.*)/m)?.[1]);
    });
    return feed;
  }

  add(event, json) {
    if (!TYPES.includes(event)) return;
    this.events.push({ event, data: JSON.parse(json) });
    this.emit("event");
  }

  /// Waits for the message with this id, and takes the events before it.
  async until(id) {
    const index = () => this.events.findIndex(({ event, data }) => event === "message" && data.id === id);
    while (index() < 0) await within(PATIENCE, `message ${id} in /v1/events`, once(this, "event"));
    return this.events.splice(0, index() + 1).slice(0, -1);
  }
}
