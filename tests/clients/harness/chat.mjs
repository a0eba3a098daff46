// Help for tests of edits, reactions, read marks and direct messages.
import assert from "node:assert/strict";
import { codeOf } from "./manual.mjs";

/// Settings that switch every ability on.
export const CAN_ALL = { can: "edit,delete,react,read,direct,receipts" };

/// The code of the refusal that a request gets.
export async function refusalOf(client, event, payload) {
  const answer = await client.request(event, payload);
  assert.equal(answer.ok, false, `${event} ${JSON.stringify(payload)}: ${JSON.stringify(answer)}`);
  return answer.error.code;
}

const code = codeOf("chat/cache.md", "js")
  .filter((block) => block.startsWith("// room-cache.mjs"))
  .join("\n");
export const { follow, update } = await import(`data:text/javascript,${encodeURIComponent(code)}`);

/// Runs the manual's loop that makes a cache right, with pages of `limit` messages. Returns the cache's messages in order.
export async function updated(client, room, cache, limit = 3) {
  const emit = (event, request, ack) =>
    client.request(event, { ...request, limit }).then((page) => ack(null, page), ack);
  await update({ timeout: () => ({ emit }) }, room, cache);
  return [...cache.messages.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
}

/// The messages of a room as an app shows them that follows nothing but the events in a client's log.
export function followed(client, room) {
  const messages = new Map();
  for (const {
    event,
    args: [data],
  } of client.log.filter(({ args }) => args[0]?.room === room)) {
    const known = messages.get(data.id);
    if (event === "message" && !known) messages.set(data.id, { text: data.text, reactions: {} });
    if (event === "moim:edited" && known) known.text = data.text;
    if (event === "moim:reacted" && known) known.reactions = data.reactions;
    if (event === "moim:deleted") messages.delete(data.id);
  }
  return [...messages].map(([id, message]) => ({ id, ...message }));
}

/// Messages of `history` in the form that `followed` returns.
export const inShort = (messages) =>
  messages.map(({ id, text, moim }) => ({ id, text, reactions: moim?.reactions ?? {} }));

/// The entry of a room in a client's list of rooms.
export async function detailsOf(client, room) {
  return (await client.ok("rooms", { details: true })).rooms.find((each) => each.room === room);
}
