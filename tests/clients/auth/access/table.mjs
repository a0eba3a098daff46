// The table of src/docs/reference/authentication.md#room-access and the rules below it, as pure functions of the model.

const ALL = { read: true, write: true, delete: true };

/// In the manual's order. A column that is missing says "no", and "join" always equals "read".
export const ROWS = [
  { name: "blocked", fits: (is) => is.own && is.blocked, ...ALL, write: "blocked" },
  { name: "other deleted", fits: (is) => is.own && is.otherDeleted, ...ALL, message: "not_found" },
  { name: "other left", fits: (is) => is.own && is.otherLeft, ...ALL },
  { name: "stranger", fits: (is) => is.own && is.stranger, ...ALL },
  { name: "conversation", fits: (is) => is.own, ...ALL, sees: true },
  { name: "foreign or void", fits: (is) => is.reserved },
  { name: "rooms", fits: (is) => is.underRooms, ...ALL, sees: true },
  { name: "read", fits: (is) => is.underRead, read: true, sees: true },
  { name: "added", fits: (is) => is.added, ...ALL, sees: true },
  { name: "user pattern", fits: (is) => is.underUserPattern },
  { name: "any other", fits: () => true },
];

/// The test's patterns have `*` only at their end.
export const covers = (patterns, name) =>
  patterns.some((each) => (each.endsWith("*") ? name.startsWith(each.slice(0, -1)) : each === name));

const forRooms = (patterns) => patterns.filter((each) => !each.startsWith("@"));

const hasRoomPattern = ({ rights }, room) => covers(forRooms([...rights.rooms, ...rights.read]), room.name);

/// Whether the right `rooms` or `read` covers a room. A pattern that begins with `@` does so only for a session that has the room already: if
/// the backend has added its user, or its other patterns do not cover the room.
function under(session, right, room) {
  const keepsAll = hasRoom(session, room) && (room.members.get(session.user)?.added || !hasRoomPattern(session, room));
  return covers(keepsAll ? session.rights[right] : forRooms(session.rights[right]), room.name);
}

const covered = (session, room) => under(session, "rooms", room) || under(session, "read", room);

export function rowOf(session, room) {
  const { tenant, user, rights } = session;
  const own = room.pair?.includes(user);
  const other = own && room.other(user);
  const facts = {
    own,
    blocked: other && tenant.blocked(user, other),
    otherDeleted: other === null,
    otherLeft: !room.members.has(other),
    stranger: other && !room.writers.has(other) && !tenant.shareRoom(user, other),
    reserved: room.reserved,
    underRooms: under(session, "rooms", room),
    underRead: under(session, "read", room),
    underUserPattern: covers([...rights.rooms, ...rights.read], room.name),
    added: room.members.get(user)?.added,
  };
  return ROWS.find(({ fits }) => fits(facts));
}

export const mayRead = (session, room) => rowOf(session, room).read === true;

export const sees = (session, room, user) => user === session.user || rowOf(session, room).sees === true;

/// Whether the user is a member or the session has joined alone, whatever its rights.
export const hasRoom = (session, room) => room.members.has(session.user) || session.joined.has(room);

/// Whether the session is in the room, and may read it.
export function receives(session, room) {
  const inRoom = session.joined.has(room) || (room.members.has(session.user) && !session.muted.has(room));
  return inRoom && mayRead(session, room);
}

/// The codes that refuse `read`, `write`, `message` or `delete`. The manual does not rank them if several apply.
export function refusals(session, room, action, { inRoom = receives(session, room) } = {}) {
  const row = rowOf(session, room);
  const cell = action === "message" ? (row.message ?? row.write) : row[action];
  const readonly = action !== "read" && session.rights.readonly && "forbidden";
  const hasRight = action === "read" ? covered(session, room) : under(session, "rooms", room);
  if (!row.read) return [readonly, room.reserved && hasRight ? "not_member" : "forbidden"];
  return [readonly, cell !== true && (cell ?? "forbidden"), !inRoom && "not_member"];
}

/// Whether `join` is allowed, for the user or with `only: "session"`.
export function mayJoin(session, room, only) {
  const beginsMembership = !only && !room.members.has(session.user);
  if (beginsMembership && session.rights.readonly && (room.pair?.includes(session.user) || !covered(session, room)))
    return false;
  const isUnderUserPatternOnly = covered(session, room) && !hasRoomPattern(session, room);
  if (beginsMembership && isUnderUserPatternOnly) return session.mayRejoin.has(room);
  return mayRead(session, room) || (session.mayRejoin.has(room) && !only);
}
