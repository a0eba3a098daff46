// Steps of an operator, each with its effect on the model as src/docs/reference/admin.md describes it.
import { http } from "../../harness/http.mjs";
import { connect, disconnected } from "./connection_steps.mjs";
import * as draw from "./draws.mjs";
import { aString, show } from "./match.mjs";
import * as messages from "./messages.mjs";
import { mayRead } from "./table.mjs";
import { USERS } from "./world.mjs";

async function call({ cluster, random, verdict }, method, path, body, { refused = false } = {}) {
  const { status, text, json } = await http(random.pick(cluster.nodes).admin, path, { method, body });
  const line = `operator: ${method} ${path} ${show(body ?? {})} → ${status} ${json?.id ?? ""}`;
  verdict.note(line);
  if (Math.floor(status / 100) !== (refused ? 4 : 2)) verdict.abort("response to the operator", `${line} ${text}`);
  return json;
}

/// A step in one of the rooms for which `fits` is true.
const inRoom = (fits, action) => async (world) => {
  const tenant = draw.tenant(world);
  const rooms = tenant.allRooms().filter((room) => fits(room, world.random));
  const room = rooms.includes(world.focus?.room) ? world.focus.room : world.random.pick(rooms);
  if (room) await world.step(() => action(world, tenant, room));
};

const hasMembers = ({ members }) => members.size > 0;
const hasReactions = ({ reactions }) => reactions.length > 0;

/// Takes a user out of a room, "with all sessions".
function evict(tenant, room, user, { deleted = false } = {}) {
  const member = room.members.has(user);
  for (const session of [...tenant.sessionsOf(user), ...tenant.abandoned.filter((each) => each.user === user)]) {
    const joined = session.joined.delete(room);
    const told = room.pair ? joined || (deleted && member) : joined && !member;
    if (told && mayRead(session, room)) session.expect("left", { room: room.name, user, id: aString });
    // A session may hear of the end of its own join, although its token has lost the room since.
    if (joined && !mayRead(session, room))
      session.expect("left", { room: room.name, user, id: aString }, { optional: true });
    if (joined && !member) tenant.report("left", { room: room.name, user, id: aString }, { optional: true });
    if (deleted) session.muted.delete(room);
    session.mayRejoin.delete(room);
  }
  tenant.removeMember(room, user, { deleted });
}

export async function removeUser(world, tenant, room, user) {
  await call(world, "POST", `/v1/users/${user}/leave?ns=${tenant.ns}`, { room: room.name });
  evict(tenant, room, user);
}

function erase(tenant, user) {
  tenant.setOnline(user, false, { optional: true });
  for (const room of tenant.allRooms()) {
    tenant.removeMember(room, user);
    const isOwn = room.pair?.includes(user);
    if (isOwn) room.pair = [room.other(user), null];
    for (const message of room.kept) {
      if (message.user === user) messages.remove(tenant, room, message, { by: "operator", inSeries: true });
      else messages.clearReactions(tenant, room, message, { user });
    }
    if (!isOwn) continue;
    const [other] = room.pair;
    if (!room.members.has(other)) continue;
    for (const session of tenant.sessionsOf(other))
      session.expect("moim:conversation", { room: room.name, with: null, listed: true });
  }
  for (const other of tenant.user(user).blocks)
    tenant.report("blocked", { user, other, removed: true }, { optional: true });
  for (const key of tenant.mids.keys()) if (key.startsWith(`${user} `)) tenant.mids.delete(key);
  tenant.users.delete(user);
}

/// A step that ends all sessions of a user, in both tenants. Its devices then connect anew.
const endingSessions = (action) => async (world) => {
  const user = world.random.pick(USERS);
  const devices = world.devices.filter(({ account, session }) => account === user && session);
  await world.step(async () => {
    await action(world, user);
    await disconnected(devices);
    for (const tenant of world.tenants) tenant.abandoned = tenant.abandoned.filter((session) => session.user !== user);
    for (const device of devices) device.close();
    await world.presenceSettled();
  });
  for (const device of devices) await connect(world, device);
};

export const OPERATOR_STEPS = {
  addUser: inRoom(
    (room, random) => !room.reserved || ((room.pair || room.deletedAt) && random.chance(0.3)),
    async (world, tenant, room) => {
      const user = world.random.pick(USERS);
      const refused = room.reserved && !room.pair?.includes(user);
      await call(world, "POST", `/v1/users/${user}/join?ns=${tenant.ns}`, { room: room.name }, { refused });
      if (!refused) tenant.addMember(room, user, { added: !room.pair });
    },
  ),

  removeUser: inRoom(hasMembers, async (world, tenant, room) => {
    const user = world.random.pick([...room.members.keys(), ...tenant.audience(room).map(({ user }) => user)]);
    await removeUser(world, tenant, room, user);
  }),

  post: inRoom(
    (room) => hasMembers(room) && !room.pair,
    async (world, tenant, room) => {
      const { user: _, ...fields } = draw.fields(world);
      const body = { text: `notice ${world.verdict.step}`, user: world.random.pick([undefined, ...USERS]), fields };
      const { id, at } = await call(world, "POST", `/v1/rooms/${room.name}/messages?ns=${tenant.ns}`, body);
      messages.publish(tenant, room, { ...body, user: body.user ?? null, id, at }, "operator");
      if (world.verdict.step % 2) return;
      const edit = await call(world, "POST", `/v1/rooms/${room.name}/messages/${id}?ns=${tenant.ns}`, {
        text: "corrected",
      });
      messages.edit(tenant, room, room.find(id), { text: "corrected", fields: {}, edited: edit.at }, "operator");
    },
  ),

  deleteMessage: inRoom(
    ({ kept }) => kept.length > 0,
    async (world, tenant, room) => {
      const message = world.random.pick(room.messages.filter(({ deleted }) => !deleted));
      await call(world, "DELETE", `/v1/rooms/${room.name}/messages/${message.id}?ns=${tenant.ns}`);
      messages.remove(tenant, room, message, { by: "operator" });
    },
  ),

  deleteReactions: inRoom(
    ({ kept }) => kept.some(hasReactions),
    async (world, tenant, room) => {
      const { random, verdict } = world;
      const message = random.pick(room.kept.filter(hasReactions));
      const filter = {
        ...random.pick([{}, { emoji: random.pick(draw.EMOJIS) }]),
        ...random.pick([{}, { user: random.pick(USERS) }]),
      };
      const query = new URLSearchParams({ ns: tenant.ns, ...filter });
      const { removed } = await call(
        world,
        "DELETE",
        `/v1/rooms/${room.name}/messages/${message.id}/reactions?${query}`,
      );
      verdict.compare(
        "number of removed reactions",
        "the operator",
        removed,
        messages.clearReactions(tenant, room, message, filter),
      );
    },
  ),

  deleteRoom: inRoom(hasMembers, async (world, tenant, room) => {
    await call(world, "DELETE", `/v1/rooms/${room.name}?ns=${tenant.ns}`);
    for (const user of new Set([...room.members.keys(), ...tenant.users.keys()]))
      evict(tenant, room, user, { deleted: true });
    Object.assign(room, { messages: [], pair: null, deletedAt: tenant.step });
  }),

  disconnectUser: endingSessions((world, user) => call(world, "POST", `/v1/users/${user}/disconnect`)),

  deleteUser: endingSessions(async (world, user) => {
    await call(world, "DELETE", `/v1/users/${user}`);
    for (const tenant of world.tenants) erase(tenant, user);
  }),
};
