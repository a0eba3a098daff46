// Compares what a device has received and cached with the model.
import { inAnyOrder, matches, pairUp, show } from "./match.mjs";
import { replayOf, wasWithheld } from "./replay.mjs";
import { receives, rowOf } from "./table.mjs";
import * as views from "./views.mjs";

const RELAYED = ["typing", "cursor"];

/// Leaves out the user's own `joined` and `left` that were withheld. They would otherwise be paired with later ones that are due,
/// because the oracle does not know their ids.
function withoutWithheldMoves({ session, position }, events) {
  const count = (list, { event, data }) =>
    list.filter((each) => each.event === event && each.data.room === data.room && each.data.user === session.user)
      .length;
  const isOwnMove = ({ event, data }) => ["joined", "left"].includes(event) && data.user === session.user;
  return events.filter(
    (got, i) =>
      !(isOwnMove(got) && wasWithheld(session, got, position) && count(events.slice(i), got) > count(session.due, got)),
  );
}

export function checkEvents(device, verdict) {
  const { session, tenant, recovered } = device;
  const received = device.inbox.splice(0);
  const stored = received.filter(({ event }) => ![...RELAYED, "moim:expired"].includes(event));
  const source = recovered ? "replay" : "live";
  const result = recovered
    ? pairUp(withoutWithheldMoves(device, stored), replayOf(session, stored))
    : pairUp(stored, session.due);
  if (recovered) result.unexpected = result.unexpected.filter((got) => !wasWithheld(session, got, device.position));
  verdict.events(source, device.name, result);

  const steps = result.paired.filter(({ step, optional }) => step && !optional).map(({ step }) => step);
  const positions = [device.position, ...stored.map(({ position }) => position).filter(Boolean)];
  const ascending = (list) => list.every((each, i) => i === 0 || list[i - 1] <= each);
  if (!ascending(steps) || !ascending(positions))
    verdict.fault(`${source}: wrong order`, `${device.name} got ${show(stored)}`);

  for (const { event, data } of received.filter(({ event }) => RELAYED.includes(event))) {
    const index = session.relayed.findIndex((sent) => matches({ event, data }, sent));
    const inRoom = receives(session, tenant.room(data.room)) || device.cache.room(data.room).upToDate; // now, or before this step
    if (index < 0 || !inRoom) verdict.fault(`live: unexpected ${event}`, `${device.name} got ${show(data)}`);
    else session.relayed.splice(index, 1);
    verdict.count(`live: ${event}`);
  }
  for (const { data } of received.filter(({ event }) => event === "moim:expired")) {
    const room = tenant.room(data.room);
    const inRoom = receives(session, room) || device.cache.room(data.room).upToDate;
    if (!inRoom || room.kept[0]?.id <= data.id)
      verdict.fault("live: unexpected moim:expired", `${device.name} got ${show(data)}`);
    session.expired.set(data.room, data.id);
    verdict.count("live: moim:expired");
  }
  session.due = [];
  Object.assign(device, { recovered: false, position: positions.at(-1) });
}

/// Lets the cache request what the manual tells it to, and then compares all of it.
export async function checkCache(device, verdict) {
  const { session, tenant, cache, name } = device;
  for (const room of tenant.allRooms()) {
    if (!receives(session, room)) cache.invalidate(room.name);
    else if (tenant.isLarge(room)) cache.invalidate(room.name, { messages: false });
  }
  if (!session.connected) return;

  const fresh = !cache.list;
  await cache.fillLists();
  // No event reports the rooms that only this session has joined. The app has asked for them itself.
  const visited = (room) => !room.pair && !room.members.has(session.user);
  for (const room of fresh ? tenant.allRooms().filter(visited) : []) cache.list.delete(room.name);
  const list = views
    .listedRooms(session)
    .filter((room) => !visited(room))
    .map((room) => [room.name, room.pair ? room.other(session.user) : undefined]);
  verdict.compare("cache: list of rooms", name, [...cache.list], inAnyOrder(list));
  verdict.compare("cache: blocks", name, [...cache.blocks], inAnyOrder([...tenant.user(session.user).blocks]));
  for (const room of tenant.allRooms().filter((room) => receives(session, room))) {
    const where = `${name} in ${room.name} (${rowOf(session, room).name})`;
    await cache
      .fillRoom(room.name, { members: !tenant.isLarge(room) })
      .catch((error) => verdict.abort("cache: update fails", `${where}: ${error.message}`));
    checkRoom(session, room, cache.room(room.name), (what, ...values) =>
      verdict.compare(`cache: ${what}`, where, ...values),
    );
  }
}

function checkRoom(session, room, { messages, online, receipts }, compare) {
  // A cache may keep what the history has trimmed, until it is deleted.
  const trimmed = new Set(room.messages.filter(({ trimmed, deleted }) => trimmed && !deleted).map(({ id }) => id));
  const cached = [...messages.keys()].filter((id) => !trimmed.has(id)).sort();
  if (
    compare(
      "ids of messages",
      cached,
      room.kept.map(({ id }) => id),
    )
  ) {
    for (const message of views.page(session, room, Infinity).messages)
      compare("message", messages.get(message.id), message);
  }
  if (session.tenant.isLarge(room)) return;
  // A conversation has no `joined` and `left`, so a cache only knows whether the other user is online.
  const known = ([user, isOnline]) => !room.pair || (isOnline && user !== session.user);
  compare(
    "presence",
    [...online].filter(known),
    inAnyOrder(
      views
        .members(session, room)
        .map((each) => [each.user, each.online])
        .filter(known),
    ),
  );
  compare("receipts", [...receipts], inAnyOrder(views.receipts(session, room).map(({ user, id }) => [user, id])));
}
