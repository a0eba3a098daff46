// Random tokens, rooms and payloads. No draw depends on a name or an id that the server makes up, so a seed repeats its steps.
import { receives, rowOf } from "./table.mjs";
import { USERS } from "./world.mjs";

export const ROOMS = ["lobby", "team-1", "news", "vault", "@bob"];
export const EMOJIS = ["\u2764", "\u2764\ufe0f", "👍"];

const RIGHTS = [
  { rooms: ["*"] },
  { rooms: ["*"] },
  {},
  { rooms: ["team-*", "@*"], read: [] },
  { rooms: ["lobby", "@*"], read: ["news", "vault"] },
  { rooms: ["@bob"], read: ["*"] },
  { rooms: [], read: [] },
  { rooms: ["*"], moim_readonly: true },
  { rooms: [], read: ["news"], moim_readonly: true },
];
const FIELDS = [
  {},
  {},
  { replyTo: 1 },
  { User: "eve", ROOM: "vault" },
  { ns: "/b" },
  { NS: "/a", Id: "0", Text: "forged" },
  { user: "eve", At: 0 },
];

export const claims = ({ random, verdict }) => ({
  ...random.pick(RIGHTS),
  ...random.pick([{}, { info: null }, { info: "text" }, { info: { step: verdict.step } }]),
});

export const fields = ({ random }) => random.pick(FIELDS);

/// Most steps are in the first tenant, so that it gets far.
export const tenant = ({ random, tenants, focus }) => focus?.tenant ?? tenants[random.chance(0.8) ? 0 : 1];

export function device(world, fits = ({ connected }) => connected) {
  const chosen = tenant(world);
  const devices = world.devices.filter((each) => each.tenant === chosen && fits(each));
  const inFocus = devices.filter(({ session }) => world.focus && session && receives(session, world.focus.room));
  return world.random.pick(inFocus.length > 0 && world.random.chance(0.8) ? inFocus : devices);
}

export function user({ random, devices }, tenant, except) {
  const guests = devices
    .filter((each) => each.tenant === tenant && !each.account && each.session)
    .map(({ session }) => session.user);
  return random.pick([...USERS, ...USERS, ...guests].filter((name) => name !== except));
}

/// Draws the row of the table first, so that rare rows get their share. `inside` is the chance to prefer rooms that the session is in.
export function room({ random, tenants, focus }, session, inside) {
  if (focus?.tenant === session.tenant && random.chance(0.8)) return focus.room;
  const names = new Set([...ROOMS, "moim:void", ...tenants.flatMap(({ rooms }) => [...rooms.keys()])]);
  const all = [...names].map((name) => session.tenant.room(name));
  const entered = all.filter((room) => receives(session, room));
  const rooms = random.chance(inside) && entered.length > 0 ? entered : all;
  const row = random.pick([...new Set(rooms.map((room) => rowOf(session, room)))]);
  return random.pick(rooms.filter((room) => rowOf(session, room) === row));
}

/// Mostly a recent message, by `author` if one is given. Sometimes one that is trimmed, deleted, or in another room.
export function messageId({ random, tenants }, room, author) {
  const recent = author
    ? room.messages.filter(({ user, deleted }) => user === author && !deleted).slice(-3)
    : room.kept.slice(-2);
  const anywhere = tenants.flatMap((tenant) => tenant.allRooms()).flatMap(({ messages }) => messages);
  const messages = [recent, room.messages].find((list) => list.length > 0 && random.chance(0.85)) ?? anywhere;
  return random.pick(messages)?.id ?? "00000000001";
}
