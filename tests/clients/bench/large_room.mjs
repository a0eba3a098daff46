// Measures the events, bytes and processor time that reactions and `typing` cost in one room whose members are all online.
//
//   node bench/large_room.mjs [--members 2000] [--nodes 3] [--typing 1500] [--seconds 5]
//
// Each member reacts to a message, first all at once and then spread over `seconds`. Then one member sends `typing` many times,
// and then each member once, both spread in the same way. Each case ends with a message to all, whose processor time is included.
// MOIM_BIN names the moim to measure.
import assert from "node:assert/strict";
import { parseArgs } from "node:util";
import { Cluster } from "../harness/cluster.mjs";
import { Raw } from "../harness/raw.mjs";
import { eventually, sleep } from "../harness/wait.mjs";
import { print, processorTime, sum } from "./common.mjs";

const text = (given) => ({ type: "string", default: given });
const { values } = parseArgs({
  options: { members: text("2000"), nodes: text("3"), typing: text("1500"), seconds: text("5") },
});
const [count, spreadMs, room] = [Number(values.members), Number(values.seconds) * 1000, "hall"];
const CONNECTS_AT_ONCE = 100;
const received = { events: 0, bytes: 0, messages: 0 };

/// Connects a member that counts its events and keeps only the last reaction, so that millions of them need no memory.
async function join(node, user) {
  const raw = await Raw.open(node.client);
  await raw.connect({ user, csr: true });
  const acks = []; // they come in the order of the requests
  const request = (...event) => new Promise((resolve) => (acks.push(resolve), raw.send(`421${JSON.stringify(event)}`)));
  const member = {
    async ok(event, payload) {
      const ack = await request(event, { room, ...payload });
      assert.ok(ack.ok, JSON.stringify(ack));
      return ack;
    },
  };
  raw.socket.on("data", () => {
    for (const packet of raw.packets.splice(0)) {
      const isReaction = packet.startsWith('42["moim:reacted"');
      if (isReaction) member.reacted = packet;
      if (isReaction || packet.startsWith('42["typing"')) {
        received.events += 1;
        received.bytes += Buffer.byteLength(packet);
      } else if (packet.startsWith('42["message"')) received.messages += 1;
      else if (packet.startsWith("431")) acks.shift()(JSON.parse(packet.slice(3))[0]);
    }
  });
  await member.ok("join");
  return member;
}

const cluster = await Cluster.start({ nodes: Number(values.nodes), settings: { "limits.queue-bytes": "16MiB" } });
const busy = () => sum(cluster.nodes.map(processorTime));
const members = [];

/// Sends a message, and returns its id when every member has it, and so all earlier events.
async function messageToAll() {
  received.messages = 0;
  const { id } = await members[0].ok("message", { text: "hello" });
  await eventually("all members have the message", () => received.messages === count, { within: 600_000 });
  return id;
}

/// Calls `send` so many times within `ms`, and prints the cost.
async function measure(name, times, ms, send) {
  Object.assign(received, { events: 0, bytes: 0 });
  const before = busy();
  await Promise.all(Array.from({ length: times }, (_, n) => sleep((ms * n) / times).then(() => send(n))));
  await messageToAll();
  print({
    [`${name}_events`]: received.events,
    [`${name}_mib`]: received.bytes / 2 ** 20,
    [`${name}_cpu_ms`]: busy() - before,
  });
}

try {
  while (members.length < count) {
    const numbers = Array.from(
      { length: Math.min(CONNECTS_AT_ONCE, count - members.length) },
      (_, n) => members.length + n,
    );
    members.push(
      ...(await Promise.all(numbers.map((n) => join(cluster.nodes[n % cluster.nodes.length], `user-${n}`)))),
    );
  }
  for (const [name, ms] of [
    ["react_at_once", 0],
    ["react_spread", spreadMs],
  ]) {
    const id = await messageToAll();
    await measure(name, count, ms, (n) => members[n].ok("react", { id, emoji: "👍" }));
    for (const { reacted } of members) assert.ok(reacted.includes(`"id":"${id}","reactions":{"👍":${count}}`), reacted);
  }
  await measure("one_types", Number(values.typing), spreadMs, () => members[0].ok("typing"));
  await measure("all_type", count, spreadMs, (n) => members[n].ok("typing"));
} finally {
  await cluster.destroy();
}
process.exit(0);
