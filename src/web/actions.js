"use strict";

// Actions on a message: react, reply, edit and delete.

const EMOJIS = ["👍", "❤️", "😂", "🎉", "👀", "🙏"];

/// The message that the text in the input field answers or replaces: `{ replyTo }`, `{ edit, draft }` or null.
let writing = null;
/// The message whose dialog was opened last.
let chosen = null;

/// Forms with and without the variation selector are one emoji.
const isSameEmoji = (a, b) => a.replaceAll("\ufe0f", "") === b.replaceAll("\ufe0f", "");
const hasReacted = ({ moim }, emoji) => moim?.mine?.some((mine) => isSameEmoji(mine, emoji)) ?? false;
/// A conversation that this user has left shows its messages, but has no room in which to change them.
const canHere = (ability) => can.has(ability) && !current.isDraft;

/// Opens the dialog with everything that this user can do with a message, and with those who have reacted to it or read it.
function offerActions(message) {
  const [room, { id }, isMine] = [current.name, message, message.user === user];
  const choice = (label, act) =>
    button(label, () => {
      $("actions").close();
      act();
    });
  setText($("actions-title"), excerpt(message));
  $("emojis").replaceChildren(
    ...(canHere("react") ? EMOJIS : []).map((emoji) => choice(emoji, () => react(message, emoji))),
  );
  $("choices").replaceChildren(
    ...[
      choice("Reply", () => write({ replyTo: message })),
      isMine && canHere("edit") && choice("Edit", () => write({ edit: message })),
      isMine && canHere("delete") && choice("Delete", () => change("delete", { room, id })),
      choice("Cancel", () => {}),
    ].filter(Boolean),
  );
  chosen = message;
  $("reactors").replaceChildren();
  $("actions").showModal();
  drawReaders();
  if (message.moim?.reactions) refreshReactors();
}

/// Adds this user's reaction, or takes it back.
function react(message, emoji) {
  if (canHere("react"))
    change("react", { room: current.name, id: message.id, emoji, remove: hasReacted(message, emoji) });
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

$("writing-cancel").onclick = () => {
  write(null);
  $("text").focus();
};
$("text").addEventListener("keydown", (event) => event.key === "Escape" && !event.isComposing && write(null));

/// The original of a reply: a message, `null` if it is gone, or `undefined` while it is being read.
function original(id) {
  const room = current;
  const { messages, hasOlder, loaded } = room.history;
  if (!loaded && messages.length === 0) return undefined;
  if (!hasOlder || id >= messages[0]?.id) return messages.findLast((message) => message.id === id) ?? null;
  if (room.quoted.has(id)) return room.quoted.get(id);
  room.quoted.set(id, undefined);
  read("history", { ...room.address, id }, ({ messages }) => room.quoted.set(id, messages[0] ?? null)).then(
    ({ error }) => {
      if (error?.retry) room.quoted.delete(id);
      else if (error) room.quoted.set(id, null);
      if (socket.connected) list.draw();
    },
  );
}

// An original that may have changed is read again.
socket.on("moim:edited", ({ room, id }) => rooms.get(room)?.quoted.delete(id));
socket.on("moim:deleted", ({ room, id }) => {
  rooms.get(room)?.quoted.delete(id);
  if (id === chosen?.id) $("actions").close();
});
socket.on("moim:expired", ({ room, id: upto }) => {
  const quoted = rooms.get(room)?.quoted;
  for (const id of quoted?.keys() ?? []) if (id <= upto) quoted.set(id, null);
});
socket.on("ready", () => rooms.forEach(({ quoted }) => quoted.clear()));
