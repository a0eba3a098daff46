// Messages in the model: their changes, and the forms in which clients and `/v1/events` get them.
import { inAnyOrder, maybe } from "./match.mjs";
import { anySummary, summary } from "./views.mjs";

const SERVER_FIELDS = ["room", "user", "text", "id", "at", "mid", "moim"];

/// Leaves out these names in any letter case.
export const without = (names, fields) =>
  Object.fromEntries(Object.entries(fields).filter(([key]) => !names.includes(key.toLowerCase())));
export const sameEmoji = (a, b) => a.replaceAll("\ufe0f", "") === b.replaceAll("\ufe0f", "");
export const countsOf = ({ reactions }) => Object.fromEntries(reactions.map(({ emoji, users }) => [emoji, users.size]));
export const emojisOf = ({ reactions }, user) =>
  reactions.filter(({ users }) => users.has(user)).map(({ emoji }) => emoji);

/// A message as `reader` gets it. Only a page has to have `mine`.
export function shown(message, reader, { page = false } = {}) {
  const { room, user, text, id, at, mid, fields, edited } = message;
  const emojis = emojisOf(message, reader);
  const mine = page && emojis.length > 0 ? inAnyOrder(emojis) : maybe(inAnyOrder(emojis));
  const reacted = message.reactions.length > 0;
  const moim = { edited, reactions: reacted ? countsOf(message) : maybe({}), mine };
  return {
    ...without(SERVER_FIELDS, fields),
    room,
    user,
    text,
    id,
    at,
    mid,
    moim: edited || reacted ? moim : maybe(moim),
  };
}

/// An event's data as `/v1/events` has it. `by` is undefined for a change that a client has made.
const reported = (data, by) => without(["ns"], by ? { ...data, moim: { ...data.moim, by } } : data);

export function publish(tenant, room, content, by) {
  const message = { ...content, room: room.name, reactions: [] };
  for (const user of room.pair?.filter(Boolean) ?? []) if (!tenant.user(user).ended) tenant.addMember(room, user);
  room.messages.push(message);
  room.writers.add(message.user);
  for (const old of room.kept.slice(0, -tenant.historySize)) old.trimmed = true;
  for (const session of tenant.audience(room)) session.expect("message", shown(message, session.user));
  tenant.report("message", reported(shown(message), by));
}

export function edit(tenant, room, message, content, by) {
  Object.assign(message, content, { editStep: tenant.step });
  for (const session of tenant.audience(room)) session.expect("moim:edited", shown(message, session.user));
  tenant.report("edited", reported(shown(message), by));
}

export function remove(tenant, room, message, { by, inSeries = false } = {}) {
  message.deleted = true;
  const data = { room: room.name, id: message.id };
  for (const session of tenant.audience(room))
    session.expect("moim:deleted", { ...data, ...(inSeries ? anySummary(room) : summary(session, room)) });
  tenant.report("deleted", reported(data, by));
}

export function react(tenant, room, message, { user, emoji, removed }) {
  const reaction = message.reactions.find((each) => sameEmoji(each.emoji, emoji)) ?? { emoji, users: new Set() };
  if (reaction.users.has(user) !== removed) return;
  if (reaction.users.size === 0) message.reactions.push(reaction);
  reaction.users[removed ? "delete" : "add"](user);
  announceReactions(tenant, room, message, [user], { user, emoji: reaction.emoji, removed });
}

/// Removes the reactions with this emoji and of this user, where these are given. Returns their number.
export function clearReactions(tenant, room, message, { emoji, user }, options) {
  const affected = [];
  for (const { users } of message.reactions.filter((each) => !emoji || sameEmoji(each.emoji, emoji))) {
    affected.push(...[...users].filter((each) => (!user || each === user) && users.delete(each)));
  }
  if (affected.length > 0) announceReactions(tenant, room, message, affected, {}, options);
  return affected.length;
}

function announceReactions(tenant, room, message, affected, cause, options) {
  message.reactions = message.reactions.filter(({ users }) => users.size > 0);
  const data = { room: room.name, id: message.id, reactions: countsOf(message), ...cause };
  for (const session of tenant.audience(room)) {
    const mine = inAnyOrder(emojisOf(message, session.user));
    session.expect("moim:reacted", { ...data, mine: affected.includes(session.user) ? mine : maybe(mine) }, options);
  }
  tenant.report("reacted", data, options);
}
