"use strict";

// Actions on a message: react, reply, edit and delete.

const EMOJIS = ["👍", "❤️", "😂", "🎉", "👀", "🙏"];

/// The message that the text in the input field answers or replaces: `{ replyTo }`, `{ edit, draft }` or null.
let writing = null;

/// Opens the dialog with everything that this user can do with a message.
function offerActions(message) {
  const [room, { id }, isMine] = [current.name, message, message.user === user];
  const choice = (label, act) => button(label, () => { $("actions").close(); act(); });
  setText($("actions-title"), excerpt(message));
  $("emojis").replaceChildren(...(can.has("react") ? EMOJIS : []).map((emoji) => choice(emoji, () => react(message, emoji))));
  $("choices").replaceChildren(...[
    choice("Reply", () => write({ replyTo: message })),
    isMine && can.has("edit") && choice("Edit", () => write({ edit: message })),
    isMine && can.has("delete") && choice("Delete", () => outbox.add("delete", { room, id })),
    choice("Cancel", () => {}),
  ].filter(Boolean));
  $("actions").showModal();
}

/// Adds this user's reaction, or takes it back.
function react({ id, moim }, emoji) {
  outbox.add("react", { room: current.name, id, emoji, remove: moim?.mine?.includes(emoji) ?? false });
}

/// Begins a reply or an edit. `null` ends it, and an edit then gives back the text that was being written before.
function write(next) {
  if (writing?.edit) $("text").value = writing.draft;
  if (next?.edit) [next.draft, $("text").value] = [$("text").value, asText(next.edit.text)];
  writing = next;
  $("writing").hidden = !next;
  if (!next) return;
  setText($("writing-what"), next.edit ? "Editing your message" : `Reply to ${excerpt(next.replyTo)}`);
  $("text").focus();
}

$("writing-cancel").onclick = () => { write(null); $("text").focus(); };
$("text").addEventListener("keydown", (event) => event.key === "Escape" && !event.isComposing && write(null));

/// The original of a reply: a message, `null` if it is gone, or `undefined` while it is being read.
function original(id) {
  const room = current;
  if (room.ids.has(id) || room.quoted.has(id) || !hasDetails) return room.ids.get(id) ?? room.quoted.get(id);
  room.quoted.set(id, undefined);
  read("history", { ...room.address, id }).then((answer) => {
    if (answer.ok || !answer.error.retry) room.quoted.set(id, answer.ok ? (answer.messages[0] ?? null) : null);
    else room.quoted.delete(id);
    if (socket.connected) list.draw();
  });
}

socket.on("moim:edited", (message) => update(message, message));
socket.on("moim:reacted", (event) => {
  const known = rooms.get(event.room)?.ids.get(event.id);
  if (known) update(event, { ...known, moim: { edited: known.moim?.edited, reactions: event.reactions, mine: event.mine } });
});

socket.on("moim:deleted", (event) => {
  rooms.get(event.room)?.deleteMessage(event.id);
  changed(event);
  refreshRooms();
});

socket.on("moim:missed", async ({ room }) => {
  await rooms.get(room)?.readChanges(read);
  list.draw();
});

function update({ room: name }, message) {
  const room = rooms.get(name);
  room?.changeMessage(message);
  if (room?.last?.id === message.id) noteLast(room, message);
  if (room === current) list.draw();
}
