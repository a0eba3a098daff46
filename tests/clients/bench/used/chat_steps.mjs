// What the users of a chat do, as steps for `measureUse`. moim's built-in chat and `peer/node_chat.mjs` both support them.
import assert from "node:assert/strict";

const MESSAGES = 100;
const TEXT = "x".repeat(100);

async function sendMessages(sender, room, count) {
  for (let sent = 0; sent < count; sent++) await sender.request("message", { room, text: TEXT });
}

export const join = (room) => room.requestEach("join", room.name);

export const receiveMessages = (room) =>
  room.receive(MESSAGES, () => sendMessages(room.members[0], room.name, MESSAGES));

export const replay = (room) => room.replay(MESSAGES, (sender, count) => sendMessages(sender, room.name, count));

/** The page has about 18 kB. */
export async function readHistory(room) {
  for (const member of room.members) {
    const { messages } = await member.request("history", { room: room.name, limit: MESSAGES });
    assert.equal(messages.length, MESSAGES);
  }
}
