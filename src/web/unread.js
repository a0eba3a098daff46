"use strict";

// The last message and the unread count of each room. The server counts once; from then on the page follows the events.

/// Reads the list of rooms in a moment.
const refreshRooms = debounced(20, () => hasDetails && read("rooms", { details: true }, applyRooms));

/** @param {Requests["rooms"][1]} page */
function applyRooms(page) {
  for (const details of page.rooms.filter(({ room }) => !outbox.has("leave", room))) {
    const room = know(details.room);
    Object.assign(room, { last: details.last, unread: details.unread, read: details.read });
    setPartner(room, details.with);
  }
  // Conversations may have left the list while this tab had no session.
  const listed = new Set(page.rooms.map(({ room }) => room));
  const conversations = [...rooms.values()].filter((room) => room.with !== undefined && !room.isDraft);
  if (!page.next) for (const { name } of conversations) if (!listed.has(name)) lose(name);
  markRead();
  drawRooms();
}

function noteLast(room, message) {
  room.last = message;
  drawRooms();
}

/// Counts a message that has come as an event.
function countMessage(room, message) {
  if (room.last?.id >= message.id) return;
  if (message.user !== user) room.unread += 1;
  noteLast(room, message);
  markRead();
}

/// Tells the server that the open room was read, if its newest message is in sight.
function markRead() {
  if (!current?.last || document.hidden || !list.isAtEnd) return;
  const { name, last: { id }, unread } = current;
  if (can.has("read") && socket.connected && !(current.read >= id)) {
    socket.emit("read", { room: name, id });
    current.read = id;
  }
  current.unread = 0;
  if (unread > 0) drawRooms();
}

document.addEventListener("visibilitychange", markRead);
$("messages").addEventListener("scroll", markRead);

// This tab, or another one of this user, has read a room.
socket.on("moim:read", ({ room: name, id }) => {
  const room = rooms.get(name);
  if (!room || room.read >= id) return;
  if (room.last?.id > id) return refreshRooms();
  Object.assign(room, { read: id, unread: 0 });
  drawRooms();
});
