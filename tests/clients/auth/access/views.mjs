// What a session is shown of the model when it asks.
import { aNumber, inAnyOrder, maybe } from "./match.mjs";
import { shown } from "./messages.mjs";
import { mayRead, receives, sees } from "./table.mjs";

function profile(session, room, user) {
  if (!sees(session, room, user)) return { online: false };
  const { online, seen, info } = session.tenant.user(user);
  return { online, seen, info };
}

export function members(session, room, { nodes = false } = {}) {
  return [...room.members.keys()].sort().map((user) => {
    const connections = session.tenant
      .sessionsOf(user)
      .filter(({ connected }) => connected && sees(session, room, user));
    const names = connections.length > 0 ? inAnyOrder([...new Set(connections.map(({ node }) => node))]) : maybe([]);
    return { user, ...profile(session, room, user), nodes: nodes ? names : undefined };
  });
}

export function receipts(session, room) {
  const visible = [...room.members].filter(
    ([user, { mark }]) => mark && user !== session.user && sees(session, room, user),
  );
  return visible.map(([user, { mark }]) => ({ user, id: mark }));
}

export function page(session, room, limit = 100) {
  const { kept } = room;
  return {
    messages: kept.slice(-limit).map((message) => shown(message, session.user, { page: true })),
    more: kept.length > limit,
  };
}

export const roomNames = (session) =>
  session.tenant
    .allRooms()
    .filter((room) => !room.pair && receives(session, room))
    .map(({ name }) => name);

export const listedRooms = (session) =>
  session.tenant
    .allRooms()
    .filter(
      (room) => mayRead(session, room) && (room.members.has(session.user) || (!room.pair && session.joined.has(room))),
    );

export function details(session, room) {
  const { mark, earlier } = room.members.get(session.user) ?? { mark: null, earlier: Infinity };
  const unread = room.messages
    .slice(earlier)
    .filter(({ id, user }) => room.find(id) && user !== session.user && id > (mark ?? ""));
  const newest = room.kept.at(-1);
  const last = newest ? { id: newest.id, user: newest.user, at: newest.at, text: newest.text } : null;
  const entry = { room: room.name, last, read: mark, unread: Math.min(unread.length, 100) };
  return room.pair
    ? { ...entry, with: room.other(session.user), ...profile(session, room, room.other(session.user)) }
    : entry;
}

/// The fields `unread` and `last` of an event.
export function summary(session, room) {
  const { unread, last } = details(session, room);
  return { unread, last };
}

/// The same fields of an event that may lack them, or has them from another moment. The store's check shows whether they add up.
export function anySummary(room) {
  const isOfRoom = (last) => !last || room.messages.some(({ id, user }) => id === last.id && user === last.user);
  return { unread: maybe(aNumber), last: isOfRoom };
}
