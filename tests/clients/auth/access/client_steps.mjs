// Steps in which clients send events.
import { PATIENCE } from "../../harness/wait.mjs";
import * as draw from "./draws.mjs";
import { receives, rowOf } from "./table.mjs";
import { page } from "./views.mjs";

const RACING_PAGES = 12;

const content = (world) => ({ ...draw.fields(world), text: `text ${world.verdict.step}` });
/// So few that users and tenants take the same ones.
const mid = ({ random }) => (random.chance(0.25) ? `mid-${random.below(6)}` : undefined);

/// The payload of each event that names a room, without that name.
const PAYLOADS = {
  join: ({ random }) => random.pick([{}, {}, { only: "session" }]),
  leave: ({ random }) => random.pick([{}, {}, { only: "session" }, { only: "session", mute: false }]),
  message: (world) => ({ ...content(world), mid: mid(world) }),
  edit: (world, room, user) => ({ ...content(world), id: draw.messageId(world, room, user) }),
  delete: (world, room, user) => ({ id: draw.messageId(world, room, user) }),
  react: (world, room) => ({
    id: draw.messageId(world, room),
    emoji: world.random.pick(draw.EMOJIS),
    remove: world.random.chance(0.25),
  }),
  typing: () => ({}),
  cursor: (world) => ({ ...draw.fields(world), x: world.verdict.step }),
  history: ({ random }) => random.pick([{}, { limit: 2 }, { position: true }]),
  users: ({ random }) => random.pick([{}, { nodes: true }, { names: ["ada", "cy"] }]),
  receipts: () => ({}),
  reactions: (world, room) => ({ id: draw.messageId(world, room) }),
};

const send = (device, event, payload) => device.request(event, payload, { noted: true });
const sendTo = (world, device, room, event) =>
  send(device, event, { room: room.name, ...PAYLOADS[event](world, room, device.session.user) });

/// A step of one connected device.
const byDevice = (action) => async (world) => {
  const device = draw.device(world);
  if (device) await world.step(() => action(world, device));
};

const inRoom = (event, inside = 0.85) =>
  byDevice((world, device) => sendTo(world, device, draw.room(world, device.session, inside), event));

/// Each page has to show the room before the change if it arrives before its event, and else after it.
async function race(world, device) {
  const { random, verdict } = world;
  const room = draw.room(world, device.session, 1);
  const reader = random.pick(
    world.connected.filter(({ tenant, session }) => tenant === device.tenant && receives(session, room)),
  );
  if (!reader) return;
  const before = page(reader.session, room);
  const heard = () =>
    reader.inbox.some(({ event }) => ["message", "moim:edited", "moim:reacted", "moim:deleted"].includes(event));
  const pages = [];
  const readPages = async () => {
    while (pages.length < RACING_PAGES) {
      await new Promise((resolve) => {
        reader.client.socket
          .timeout(PATIENCE)
          .emit("history", { room: room.name }, (error, ack) =>
            resolve(pages.push({ ack: error ?? ack, late: heard() })),
          );
      });
    }
  };
  verdict.note(`${reader.name} reads pages of ${room.name}`);
  const change = sendTo(world, device, room, random.pick(["message", "edit", "react", "delete"]));
  await Promise.all([change, readPages(), readPages(), reader.cache.reload(room.name)]);
  for (const { ack, late } of pages)
    verdict.compare("page in a race", reader.name, ack, { ok: true, ...(late ? page(reader.session, room) : before) });
}

/// All devices set marks in one step, because it has to wait for the nodes' batches. Each mark is set once, since a batch merges them.
async function read(world) {
  const marks = new Set();
  for (const device of [...world.connected, ...world.connected]) {
    const room = draw.room(world, device.session, 0.9);
    const message = world.random.pick(room.kept.slice(-3));
    const mark = `${device.tenant.ns} ${device.session.user} ${room.name}`;
    if (message && !marks.has(mark)) await send(device, "read", { room: room.name, id: message.id });
    marks.add(mark);
  }
  await Promise.all(world.cluster.nodes.map((node) => world.marksWritten(node)));
}

/// Tries every column of the table in each row that fits some device for the first time, so that a short run has the rare rows too.
export async function tryNewRows(world) {
  for (const device of world.connected) {
    for (const room of device.tenant.allRooms()) {
      const row = rowOf(device.session, room);
      if (world.triedRows.has(row) || device.rights.readonly || (row.read && !receives(device.session, room))) continue;
      world.triedRows.add(row);
      await world.step(() => send(device, "leave", { room: room.name, only: "session" }));
      for (const event of ["join", "history", "users", "delete", "message"])
        await world.step(() => sendTo(world, device, room, event));
    }
  }
}

/// All devices of a tenant join one room, which is then large if `presence.limit` is small.
export async function crowd(world) {
  for (const device of world.connected.filter(({ tenant }) => tenant === world.tenants[0])) {
    if (device.account) await world.step(() => device.renew({}));
    for (const event of ["join", "receipts"]) await world.step(() => send(device, event, { room: "lobby" }));
  }
}

export const CLIENT_STEPS = {
  join: inRoom("join", 0),
  leave: inRoom("leave", 0.6),
  message: inRoom("message"),
  edit: inRoom("edit"),
  delete: inRoom("delete"),
  react: inRoom("react"),
  race: byDevice(race),
  read: (world) => world.step(() => read(world)),

  direct: byDevice(async (world, device) => {
    const payload = { to: draw.user(world, device.tenant, device.session.user), ...content(world), mid: mid(world) };
    await send(device, "message", payload);
    if (payload.mid) await send(device, "message", payload);
  }),

  block: byDevice((world, device) => {
    const { tenant, session } = device;
    const [blocked] = tenant.user(session.user).blocks;
    if (blocked && world.random.chance(0.8)) return send(device, "block", { user: blocked, remove: true });
    const partner = world.random.pick(tenant.roomsOf(session.user).filter(({ pair }) => pair))?.other(session.user);
    if (partner && world.random.chance(0.7)) return send(device, "block", { user: partner, remove: false });
    return send(device, "block", { user: draw.user(world, tenant, session.user), remove: world.random.chance(0.4) });
  }),

  /// Everything that stores nothing.
  look: byDevice(async (world, device) => {
    const room = draw.room(world, device.session, 0.6);
    for (const event of ["typing", "cursor", "history", "users", "receipts", "reactions"])
      await sendTo(world, device, room, event);
    await send(device, "history", { to: draw.user(world, device.tenant, device.session.user) });
    for (const payload of [{}, { details: true }]) await send(device, "rooms", payload);
  }),

  renew: byDevice((world, device) => device.account && device.renew(draw.claims(world))),
};
