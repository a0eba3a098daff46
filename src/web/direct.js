"use strict";

// Direct conversations, and the users that this one has blocked.

let blocked = new Set();

const conversationWith = (name) => name && [...rooms.values()].find((room) => room.with === name);
const draftConversation = (name) => Object.assign(know(`\t${name}`), { with: name, isDraft: true });

/// Opens the conversation with a user. The server makes its room with the first message, so it may have no name yet.
function talkTo(name) {
  if (name === user || nameProblem(name)) return;
  say("");
  openRoom(conversationWith(name) ?? draftConversation(name));
}

/// Sets the other user of a conversation, which replaces a draft for that user.
function setPartner(room, partner) {
  if (room.with === partner) return;
  room.with = partner;
  const draft = partner && rooms.get(`\t${partner}`);
  if (draft) replaceRoom(draft, room);
  drawRooms();
  if (room !== current) return;
  drawAddress();
  drawConversation();
}

socket.on("moim:blocked", ({ user: name, removed }) => {
  if (removed) blocked.delete(name);
  else blocked.add(name);
  drawConversation();
});

function readBlocks() {
  if (!can.has("direct")) return;
  read("blocks", {}, ({ users }) => {
    blocked = new Set(users);
    drawConversation();
  });
}

function drawConversation() {
  const isBlocked = blocked.has(current?.with);
  $("block").hidden = !current?.with;
  $("link").hidden = current?.with !== undefined;
  setText($("block"), isBlocked ? "unblock" : "block");
  $("text").placeholder =
    current?.with === null ? "this user was deleted" : isBlocked ? "you have blocked this user" : "write a message";
}

// A cluster with nodes of an older version sends no event for a block.
$("block").onclick = () => change("block", { user: current.with, remove: blocked.has(current.with) }).then(readBlocks);
