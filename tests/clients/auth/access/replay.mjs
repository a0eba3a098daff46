// src/docs/reference/events.md#replay: turns the events that a session missed into those that its replay must or may have.
import { aNumber, anything, inAnyOrder, maybe, oneOf } from "./match.mjs";
import { countsOf, emojisOf, shown } from "./messages.mjs";
import { hasRoom, mayRead, receives, sees } from "./table.mjs";
import { anySummary } from "./views.mjs";

/// Events of which a replay has only the last one, and the field that says of what.
const LAST_ONLY = { "moim:edited": "id", "moim:reacted": "id", "moim:read": "room" };
/// src/docs/reference/limits.md#fixed-limits: the memberships of one user that a room remembers.
const MEMBERSHIPS_KEPT = 2;

const subject = ({ event, data }) => `${event} ${data.room} ${data[LAST_ONLY[event]]}`;

/// A replay may leave the reactions to an event of their own.
const newestForm = (message, user) => oneOf(shown(message, user), shown({ ...message, reactions: [] }, user));
const allReactions = (message, user) => ({
  room: message.room,
  id: message.id,
  reactions: countsOf(message),
  mine: maybe(inAnyOrder(emojisOf(message, user))),
});

/// True if the message has a text from after the session's last membership or join.
const isEditedSinceEnd = (session, room, message) =>
  !hasRoom(session, room) && message?.editStep > session.hadUntil.get(room);

/// The event as it is replayed, or nothing if it must not be. `got(event, id)` says whether the replay has that for the same room.
function replayed(session, due, got) {
  const { event, data } = due;
  if (event === "moim:blocked") return due;
  if (event === "moim:conversation") {
    const otherExists = session.tenant.room(data.room).pair?.includes(data.with);
    return otherExists ? due : { ...due, data: { ...data, with: oneOf(data.with, null) } };
  }
  if ((event === "joined" || event === "left") && data.user === session.user) return due;

  const room = session.tenant.room(data.room);
  const message = room.messages.find(({ id }) => id === data.id);
  const ended = !hasRoom(session, room);
  if (ended && (event === "moim:edited" || event === "moim:reacted")) return undefined;
  if (event === "message" && isEditedSinceEnd(session, room, message)) return undefined;
  const gone = !receives(session, room);
  const unless = (excused, form = data) => ({
    ...due,
    data: form,
    optional: due.optional || excused || !mayRead(session, room) || due.step <= room.deletedAt,
  });
  const changeExcused = gone || got("moim:missed") || got("message", data.id) || message?.trimmed;
  const allowedText = mayRead(session, room) || session.due.some((each) => each.data.text === message?.text);
  const anyForm = () =>
    allowedText ? oneOf(data, newestForm(ended ? { ...message, reactions: [] } : message, session.user)) : data;
  switch (event) {
    case "message":
      return message && !message.deleted && unless(false, anyForm());
    case "moim:edited":
      return message && !message.deleted && unless(changeExcused, anyForm());
    case "moim:reacted":
      return message && !message.deleted && unless(changeExcused, allReactions(message, session.user));
    case "moim:deleted":
      return unless(gone, { ...data, ...anySummary(room) });
    case "moim:read":
      return unless(room.members.get(session.user)?.mark !== data.id, { ...data, ...anySummary(room) });
    case "joined":
    case "left":
      return unless(gone || got("moim:members"));
    default:
      return undefined; // `currentState` allows these, and the caches show if one is missing
  }
}

/// Events that tell the truth about a room, and nothing that the session may not see.
function currentState(session, room) {
  const events = [
    ["moim:members", { count: aNumber }],
    ["moim:missed", {}],
  ];
  for (const [user, { mark }] of receives(session, room) ? room.members : []) {
    if (user === session.user || !sees(session, room, user) || session.tenant.isLarge(room)) continue;
    const { online, seen, info = null } = session.tenant.user(user);
    events.push([online ? "online" : "offline", { user, seen }], ["moim:receipt", { user, id: mark }]);
    events.push(["moim:profile", { user, info }]);
  }
  // The user's own profile can change in the gap, and again with the token that it returns with.
  const ownProfile = ["moim:profile", { user: session.user, info: anything }];
  events.push(ownProfile, ownProfile);
  return events.map(([event, data]) => ({ event, data: { room: room.name, ...data }, optional: true }));
}

/// Changes of messages in a room that the session may read, and was in for only a part of its gap.
function changesOutside(session, room) {
  const { user, due: missed } = session;
  const inRoom = missed.filter(({ data }) => data.room === room.name);
  const moved = inRoom.some(
    ({ event, data }) => event === "moim:conversation" || (["joined", "left"].includes(event) && data.user === user),
  );
  return (moved && mayRead(session, room) ? room.messages : []).flatMap((message) => {
    const changes = message.deleted
      ? { "moim:deleted": { room: room.name, id: message.id, ...anySummary(room) } }
      : { "moim:edited": newestForm(message, user), "moim:reacted": allReactions(message, user) };
    const notDue = Object.entries(changes).filter(
      ([event]) => !inRoom.some((due) => due.event === event && due.data.id === message.id),
    );
    return notDue.map(([event, data]) => ({ event, data, optional: true }));
  });
}

export function replayOf(session, received) {
  const { due: missed, tenant } = session;
  const latest = missed.filter(
    (due) => !LAST_ONLY[due.event] || missed.findLast((each) => subject(each) === subject(due)) === due,
  );
  const got = (room) => (name, id) =>
    received.some(({ event, data }) => event === name && data.room === room && data.id === id);
  const rooms = tenant
    .allRooms()
    .filter((room) => receives(session, room) || missed.some(({ data }) => data.room === room.name));
  return [
    ...latest.map((due) => replayed(session, due, got(due.data.room))).filter(Boolean),
    ...rooms
      .filter((room) => hasRoom(session, room))
      .flatMap((room) => [...currentState(session, room), ...changesOutside(session, room)]),
  ];
}

/// True if the room may have dropped the membership in which the session has missed this message.
function mayHaveDroppedMembership({ tenant, user, leftWhileAway }, room, message) {
  const leave = leftWhileAway.find(({ messages }) => messages.includes(message));
  if (!leave) return false;
  const laterJoins = room.joins.slice(leave.joins).filter((each) => each === user);
  return laterJoins.length >= MEMBERSHIPS_KEPT || room.memberEvents - leave.memberEvents >= tenant.historySize;
}

/// Whether the session has "missed too much", so that `recovered: false` is right.
export function mayBeLost(session, offset) {
  const { due: missed, tenant, user, joined } = session;
  const concerned = (room) =>
    room.members.has(user) || joined.has(room) || missed.some(({ data }) => data.room === room.name);
  const isLost = (room, message) =>
    (message.trimmed && concerned(room)) || mayHaveDroppedMembership(session, room, message);
  return tenant
    .allRooms()
    .some((room) => room.messages.some((message) => message.id > offset && isLost(room, message)));
}

/// A replay begins at the client's offset, so it may have events for which the session has got the right only since.
export function wasWithheld(session, { data, position }, offset) {
  const room = session.tenant.rooms.get(data.room);
  if (room && isEditedSinceEnd(session, room, room.find(data.id))) return false;
  return room && !room.pair && mayRead(session, room) && position > offset && position <= session.deniedUntil.get(room);
}
