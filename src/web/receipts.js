"use strict";

// Read receipts of the open room, and the users who have reacted to a message. The server refuses both in a large room, and the
// page then shows neither.

const hasReceipts = () => can.has("receipts") && socket.connected && current?.isDraft === false;

/// The other members' marks as `[user, id]`, in the order of their names.
function marksOf(room) {
  return (room?.history.receipts ?? []).map(({ user, id }) => [user, id]).sort(([a], [b]) => a.localeCompare(b));
}

/// Message → the line below it. Each reader is named once, at the last message of somebody else that it has read.
function receiptLines() {
  const readers = new Map();
  for (const [reader, mark] of marksOf(current)) {
    const message = current.history.messages.findLast(({ id, user }) => id <= mark && user !== reader);
    readers.set(message, [...(readers.get(message) ?? []), reader]);
  }
  return new Map(
    [...readers].map(([message, names]) => [message, current.with ? "Read" : `Read by ${someNames(names)}`]),
  );
}

/**
 * Calls `show` with the users of each emoji on a message of the open room, if the server names them.
 * @param {string} id
 * @param {(reactions: Requests["reactions"][1]["reactions"]) => void} show
 */
function readReactions(id, show) {
  if (hasReceipts())
    read("reactions", { room: current.name, id }, ({ reactions }) =>
      show(reactions.filter(({ users }) => users.length > 0)),
    );
}

/// Names the users of an emoji in the tooltip of its button. Keyboard and touch find them in the message's dialog.
function nameReactors(button, { id }, emoji) {
  readReactions(
    id,
    (reactions) => (button.title = reactions.find((each) => isSameEmoji(each.emoji, emoji))?.users.join(", ") ?? ""),
  );
}

// ---- the dialog of a message

/// A term of a description list, with its users.
function namesRow(term, names) {
  return [
    element("dt", "", term),
    element("dd", "", ...names.flatMap((name) => [", ", element("bdi", "", name)]).slice(1)),
  ];
}

function drawReaders() {
  if (!$("actions").open) return;
  const readers = marksOf(current)
    .filter(([reader, mark]) => mark >= chosen.id && reader !== chosen.user)
    .map(([reader]) => reader);
  $("readers").replaceChildren(...(readers.length > 0 ? namesRow("Read by", readers) : []));
}

const refreshReactors = debounced(20, () => {
  const message = chosen;
  readReactions(message.id, (reactions) => {
    if (message === chosen)
      $("reactors").replaceChildren(...reactions.flatMap(({ emoji, users }) => namesRow(emoji, users)));
  });
});

socket.on("moim:reacted", ({ id }) => $("actions").open && id === chosen.id && refreshReactors());
