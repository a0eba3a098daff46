// The examples of src/docs/reference/events.md, carried out as conversations with a running node.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { CAN_ALL } from "./harness/chat.mjs";
import { Client } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { eventually } from "./harness/wait.mjs";

const PAGE = new URL("../../src/docs/reference/events.md", import.meta.url);
/// Text that differs from run to run: a message's id, an offset, a session's id, the room of a conversation.
const VARIES = /^([0-9a-z]{11}|m1\.[0-9a-z]{4}\.[0-9a-z]{11}|(moim:)?[\w-]{16,20})$/;

/// The steps of all examples in the manual's order, each with its line number.
function steps() {
  const lines = readFileSync(PAGE, "utf8").split("\n");
  const found = [];
  let inside = false;
  lines.forEach((text, i) => {
    if (text.startsWith("```")) inside = text === "```json";
    else if (inside) found.push({ line: i + 1, step: JSON.parse(text) });
  });
  return found;
}

/// Names of ids: the manual shows others than this run has.
class Names {
  real = new Map();

  /// The manual's value with the ids of this run.
  inRun(value) {
    const known = (_, each) => this.real.get(each) ?? each;
    return value === undefined ? undefined : JSON.parse(JSON.stringify(value, known));
  }

  /// Throws unless `actual` is what the manual shows. An id that the manual shows for the first time may be any.
  check(expected, actual, where) {
    const learn = (page, run) => {
      if (typeof page === "string" && typeof run === "string" && VARIES.test(page) && VARIES.test(run) && !this.real.has(page)) this.real.set(page, run);
      else if (page && run && typeof page === "object") for (const key of Object.keys(page)) learn(page[key], run[key]);
    };
    learn(expected, actual);
    const timeless = (value) => JSON.parse(JSON.stringify(value, (key, each) => (["at", "edited", "seen"].includes(key) && each > 1.7e12 ? "a time" : each)));
    assert.deepEqual(timeless(actual), timeless(this.inRun(expected)), where);
  }
}

const SETTINGS = { ...CAN_ALL, "user-info": "info", relay: "cursor", "presence.grace": "200ms" };

test("every example of the chat's page is what happens", withCluster({ nodes: 1, settings: SETTINGS }, async ({ cluster }) => {
  const [node] = cluster.nodes;
  const clients = new Map();
  const names = new Names();
  const seen = new Map(); // events of each client that the page has named
  let answer;
  const all = steps();
  for (const { line, step } of all) {
    const where = `${PAGE.pathname}:${line}`;
    const [[what, value]] = Object.entries(step);
    const [who, ...does] = what.split(" ");
    const client = clients.get(who);
    switch (does.join(" ")) {
      case "connects":
        clients.set(who, new Client(node.url, { user: who, auth: value }));
        seen.set(who, new Set());
        break;
      case "disconnects":
        client.close();
        break;
      case "sends":
        answer = await client.request(...names.inRun(value));
        break;
      case "sends without ack":
        client.socket.emit(...names.inRun(value));
        break;
      case "gets": {
        const [event, ...args] = value;
        const isNext = (entry) => entry.event === event && !seen.get(who).has(entry);
        const heard = await eventually(`${where}: ${who} gets ${event}`, () => client.log.find(isNext));
        seen.get(who).add(heard);
        names.check(args, heard.args, where);
        break;
      }
      case "":
        if (what === "ack") names.check(value, answer, where);
        else {
          const last = [...clients.values()].at(-1);
          const packet = await eventually(`${where}: a refusal`, () => last.finals[0]);
          names.check(value, JSON.parse(packet.slice(1)), where);
        }
        break;
      default:
        assert.fail(`${where}: nobody knows how "${what}" is done`);
    }
  }
  assert.ok(all.length > 40, `the page has ${all.length} examples`);
}));
