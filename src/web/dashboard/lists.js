"use strict";

// The searchable lists of rooms, users and sessions.

/** @type {View} */
async function roomList(route) {
  const { name, ns } = route;
  const table = new Table(route, "rooms");
  const { rooms, next } = await table.read(path`/v1/rooms?ns=${ns}&prefix=${name.trim()}`, "rooms");
  if (table.unreachable && rooms.every(({ members, entries }) => members + entries === 0)) {
    const rows = rooms.map(({ room, sids }) => [link("room", room, ns), sids]);
    return table.draw(["Room", "Sessions"], rows, { hasMore: Boolean(next), empty: name ? "No matches." : undefined });
  }
  const rows = rooms.map((row) => [
    link("room", row.room, ns, roomLabel(row)),
    row.members,
    onlineCount(row.online),
    row.sids,
    row.entries,
  ]);
  const empty = name ? "No matches. Direct conversations are listed with each of their users, under Users." : undefined;
  return table.draw(["Room", "Members", "Online", "Sessions", "Entries"], rows, { hasMore: Boolean(next), empty });
}

/** @type {View} */
async function userList(route) {
  const { name, ns } = route;
  const table = new Table(route, "users");
  const { users, next } = await table.read(path`/v1/users?ns=${ns}&prefix=${name.trim()}`, "users");
  const rows = users.map(({ user, rooms, sids, online }) => [link("user", user, ns), rooms, sids, presence(online)]);
  return table.draw(["User", "Rooms", "Sessions", "State"], rows, {
    hasMore: Boolean(next),
    empty: name ? "No matches." : undefined,
  });
}

/** @type {View} */
async function sessionList(route) {
  const query = route.name.trim();
  const table = new Table(route, "sessions");
  const { sids, next } = await table.read(path`/v1/sids?ns=${route.ns}` + (query && path`&user=${query}`), "sids");
  const byId =
    sids.length === 0 && /^[\w-]{16,20}$/.test(query)
      ? await source.read(path`/v1/sids/${query}`).catch(nullIfNotFound)
      : null;
  return sessionTable(table, byId ? [byId] : sids, byId?.ns ?? route.ns, {
    hasMore: Boolean(next),
    empty: query ? "No matches." : undefined,
  });
}
