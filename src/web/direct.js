"use strict";

// Direct conversations, and the users that this one has blocked.

let blocked = new Set();

const conversationWith = (name) => name && [...rooms.values()].find((room) => room.with === name);

/// Opens the conversation with a user. The server makes its room with the first message, so it may have no name yet.
function talkTo(name) {
  if (name === user || nameProblem(name)) return;
  const room = conversationWith(name) ?? Object.assign(know(`\t${name}`), { with: name, isDraft: true });
  say("");
  openRoom(room);
  readBlocks();
}

/// Replaces a conversation that had no room by its room.
function adopt(room) {
  const draft = rooms.get(`\t${room.with}`);
  if (!draft) return;
  room.draft = draft === current ? $("text").value : draft.draft;
  if (draft === current) openRoom(room);
  forget(draft.name);
}

async function readBlocks() {
  const answer = await read("blocks", {});
  if (answer.ok) blocked = new Set(answer.users);
  drawBlock();
}

function drawBlock() {
  $("block").hidden = !current?.with;
  $("link").hidden = current?.with !== undefined;
  setText($("block"), blocked.has(current?.with) ? "unblock" : "block");
}

$("block").onclick = () => outbox.add("block", { user: current.with, remove: blocked.has(current.with) });
