"use strict";

// The last message and the unread count of each room. The server counts once; from then on the page follows the events.

let isRefreshDue = false;

/// Reads the list of rooms in a moment. Several calls meanwhile cause one request.
async function refreshRooms() {
  if (isRefreshDue || !hasDetails) return;
  isRefreshDue = true;
  await sleep(20);
  isRefreshDue = false;
  const before = [...rooms.values()].filter((room) => room.with !== undefined && !room.isDraft);
  const answer = await read("rooms", { details: true });
  if (!answer.ok) return;
  for (const details of answer.rooms.filter(({ room }) => !outbox.has("leave", room))) {
    const room = know(details.room);
    room.with = details.with;
    // A message may have come as an event while the list was being read.
    if (!(room.last?.id > details.last?.id && room.ids.has(room.last.id))) Object.assign(room, { last: details.last, unread: details.unread });
    room.read = details.read;
    adopt(room);
  }
  // Another tab has left these conversations, or has blocked their users.
  const listed = new Set(answer.rooms.map(({ room }) => room));
  if (!answer.next) for (const { name } of before) if (!listed.has(name)) forget(name);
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
