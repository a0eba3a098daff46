"use strict";

// The pages of a room, a user, a session and a node.

/** @type {View} */
async function roomDetails(route) {
  const { name, ns } = route;
  const table = new Table(route, "members");
  const room = await table.read(resourcePath("rooms", name) + path`ns=${ns}`, "users", "sids").catch(nullIfNotFound);
  if (!room) return [remark(`There is no such room in the ${ns} namespace. It may have been deleted.`)];
  if (room.sockets !== undefined && room.members + room.entries === 0) {
    table.noun = "sessions";
    const sessions = sessionTable(table, room.sids, ns, { total: room.sockets, hasMore: Boolean(room.next) });
    return [properties({ namespace: ns, sessions: room.sockets }), titledGroup("Sessions in this room", ...sessions)];
  }
  const members = room.users.map(({ user, online }) => [link("user", user, ns), presence(online)]);
  const [messages, sessions] = await Promise.all([messagePage(route, roomLabel(room)), roomSessions(route, room)]);
  return [
    properties({
      conversation: room.direct && roomLabel(room),
      namespace: ns,
      members: room.members,
      online: onlineCount(room.online),
      entries: room.entries,
    }),
    titledGroup(
      "Members",
      ...table.draw(["User", "State"], members, room.next ? { total: room.members, hasMore: true } : {}),
    ),
    titledGroup("Messages", ...messages),
    titledGroup("Sessions in this room", ...sessions),
  ];
}

/**
 * The API returns the sessions of the listed members, so both tables grow together. It adds one page of session-only joins, without a
 * cursor, and only the list of rooms has the total.
 * @param {Route} route
 * @param {{ room: string, sids: SessionRow[], next?: string }} room
 */
async function roomSessions(route, { room, sids, next }) {
  const table = new Table(route, "sessions");
  const sessions = new Map(sids.map((each) => [each.sid, each]));
  if (!next && sessions.size < Math.min(table.limit, API_LIMIT_MAX))
    return sessionTable(table, [...sessions.values()], route.ns, {});
  const { rooms } = await source.read(path`/v1/rooms?ns=${route.ns}&prefix=${room}&limit=1`);
  const total = rooms.find((row) => row.room === room)?.sids;
  // Most members of a large room are offline, so its sessions are on later pages.
  let after = next;
  for (let pages = 0; after && pages < table.limit && sessions.size < Math.min(table.limit, total); pages++) {
    const page = await source.read(
      resourcePath("rooms", room) + path`ns=${route.ns}&limit=${API_LIMIT_MAX}&after=${after}`,
    );
    for (const each of page.sids) sessions.set(each.sid, each);
    after = page.next;
  }
  const shown = [...sessions.values()].slice(0, Math.max(table.limit, sids.length));
  return sessionTable(table, shown, route.ns, {
    total,
    hasMore: total > shown.length && (Boolean(next) || table.limit < API_LIMIT_MAX),
  });
}

/** @type {View} */
async function userDetails(route) {
  const found = await source.read(resourcePath("users", route.name)).catch(nullIfNotFound);
  if (!found) return [remark("There is no such user: nobody with this name has a room, a session or a ban.")];
  const { user, online, banned, namespaces } = found;
  const groups = await Promise.all(
    namespaces.map(async ({ ns, rooms, sids }) => [
      titledGroup(`Sessions in ${ns}`, ...sessionTable(new Table(route, "sessions"), sids, ns, {})),
      titledGroup(
        `Rooms in ${ns}`,
        ...(await joinedRoomTable(new Table(route, "rooms", `rows${ns}`), { user, ns, rooms })),
      ),
    ]),
  );
  const ban = banned ? element("bdi", "bad", `Banned${banned.reason ? `: ${banned.reason}` : ""}`) : undefined;
  return [properties({ state: presence(online), access: ban }), userActions(user), ...groups.flat()];
}

/** @type {View} */
async function sessionDetails(route) {
  const session = await source.read(resourcePath("sids", route.name)).catch(nullIfNotFound);
  if (!session) {
    const silent = latest?.nodes.filter(({ ready }) => ready === null).map(({ name }) => name) ?? [];
    const elsewhere =
      silent.length > 0 && latest.nodes.some(({ workers }) => workers)
        ? ` Or it is on ${silent.join(" or ")}, which did not respond.`
        : "";
    return [remark(`There is no such session. It may have ended or expired.${elsewhere}`)];
  }
  const { sid, user, worker, node, ns, attached, transport, generation, lost_at: lostAt } = session;
  return [
    properties({
      user: isOfWorker(session) ? undefined : link("user", user, ns),
      worker: worker && element("bdi", "", worker),
      [attached ? "node" : "last node"]: link("node", node, ns),
      namespace: ns,
      state: sessionState(session),
      since: lostAt ? WHEN.format(lostAt) : undefined,
      transport: attached ? (transport ?? unknown) : undefined,
      resumed: count(generation - 1, "time"),
    }),
    isOfWorker(session) ? socketActions(sid) : userActions(user),
    titledGroup("Subscriptions", ...(await joinedRoomTable(new Table(route, "rooms"), session))),
  ];
}

/** The node's card is drawn with the cluster's status. @type {View} */
async function nodeDetails(route) {
  const { name, ns } = route;
  const node = latest.nodes.find((each) => each.name === name);
  if (!node) return [remark("There is no such node in the cluster. It may have been removed.")];
  const addresses = properties({
    "client address": node.client ?? unknown,
    "admin address": node.admin ?? unknown,
    "peer address": node.peer,
  });
  if (!mayRead()) return [addresses, remark(NEEDS_READ_ROLE)];
  const table = new Table(route, "sessions");
  const { sids, next } = await table.read(path`/v1/sids?ns=${ns}&node=${name}`, "sids");
  return [
    addresses,
    titledGroup(
      `Sessions in ${ns}`,
      ...sessionTable(table, sids, ns, { hasMore: Boolean(next), empty: "No sessions in this namespace." }),
    ),
  ];
}

/** @param {string} sid */
function socketActions(sid) {
  const disconnect = action("Disconnect…", {
    title: `Disconnect ${sid}?`,
    text: "This ends the socket, as socket.disconnect() does. Its client will not reconnect automatically.",
    run: async () => {
      await source.change(resourcePath("sids", sid, "/disconnect"), {});
      return `${sid} was disconnected.`;
    },
  });
  return element("p", "actions", ...(mayModerate() ? [disconnect] : []));
}

/** @param {string} user */
function userActions(user) {
  const disconnect = action("Disconnect…", {
    title: `Disconnect ${user}?`,
    text: "This ends the user's sessions on all nodes. Their clients will not reconnect automatically.",
    run: async () => {
      const { sessions } = await source.change(resourcePath("users", user, "/disconnect"), {});
      return `${user} was disconnected: ${count(sessions, "session")} ended.`;
    },
  });
  return element("p", "actions", ...(mayModerate() ? [disconnect] : []));
}
