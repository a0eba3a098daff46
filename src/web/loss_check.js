"use strict";

// Counts the messages that a lost connection has cost this tab. The store would fetch a message that a recovery leaves out, and so
// hide the fault. This check compares the room's history with the events that have come.

/// Number of known messages that are read once more, to check that they are still there.
const OVERLAP = 20;

/** @type {Map<Room, { known: string[], heard: Set<string>, isRecovered: boolean }>} rooms that wait for their check */
const lossChecks = new Map();
let lostMessages = 0;

/// Notes the last messages of each room. Must be called when there is a connection again, before anything comes over it.
function beginLossCheck(isRecovered) {
  for (const room of rooms.values()) {
    if (!room.isLoaded || room.isDraft) continue;
    const known = room.history.messages.slice(-OVERLAP).map(({ id }) => id);
    if (!lossChecks.has(room)) lossChecks.set(room, { known, heard: new Set(), isRecovered });
    lossChecks.get(room).isRecovered &&= isRecovered;
  }
}

for (const event of /** @type {const} */ (["message", "moim:deleted"])) {
  socket.on(event, ({ room, id }) => lossChecks.get(rooms.get(room))?.heard.add(id));
}
// Messages from a time outside the room are not lost.
socket.on("left", (event) => event.user === user && lossChecks.delete(rooms.get(event.room)));

/// Checks each room, and shows the result. The next connection continues if this one is lost meanwhile.
async function finishLossCheck() {
  const connection = connections;
  for (const [room, { known, heard, isRecovered }] of lossChecks) {
    const last = known.at(-1) ?? LOWEST_ID;
    // A new session has no replay to check. It can only tell whether messages have expired before this tab saw them.
    const history = await readIds(room, isRecovered ? (known[0] ?? LOWEST_ID) : last);
    if (connection !== connections || !socket.connected) return;
    if (!lossChecks.delete(room) || !history) continue;
    const { ids, isTrimmed } = history;
    if (!isRecovered && isTrimmed) result.isCut = room.hasExpired = true;
    const gone = known.slice(1).filter((id) => !ids.includes(id) && (!isTrimmed || id > ids[0]));
    if (isRecovered) lostMessages += [...gone, ...ids.filter((id) => id > last)].filter((id) => !heard.has(id)).length;
  }
  result.missed = lostMessages;
  drawResult();
  list.draw();
}

/// The ids of all messages of a room after an id; null if the room cannot be read.
async function readIds(room, after) {
  const history = { ids: [], isTrimmed: false };
  while (after) {
    const page = await read("history", { room: room.name, after, limit: 1000 });
    if (!page.ok) return null;
    history.ids.push(...page.messages.map(({ id }) => id));
    history.isTrimmed ||= page.trimmed === true;
    after = page.more && history.ids.at(-1);
  }
  return history;
}
