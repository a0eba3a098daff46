// The oracle's rule for each event that a client sends.
//
// A rule returns the codes that refuse the request (`false` for each that does not apply), and `accept`, which changes the model
// and returns the expected ack. It takes only ids, times and names of conversations from the real ack. `possible` has the codes of
// a request that the manual allows to end either way.
import { aNumber, aString, inAnyOrder } from "./match.mjs";
import * as messages from "./messages.mjs";
import { covers, mayJoin, mayRead, refusals } from "./table.mjs";
import * as views from "./views.mjs";

const rule = (codes, accept, possible = []) => ({ codes: codes.filter(Boolean), accept, possible });

function directRefusals(session, room, to) {
  const { tenant, user, rights } = session;
  if (room) return refusals(session, room, "message", { inRoom: true });
  return [(rights.readonly || !covers(rights.rooms, `@${to}`)) && "forbidden", tenant.blocked(user, to) && "blocked"];
}

const relay =
  (event) =>
  ({ tenant, session, user, room }, fields) =>
    rule(refusals(session, room, "write"), () => {
      const data = { ...messages.without(["room", "user"], fields), room: room.name, user };
      for (const other of tenant.sessions) if (other !== session) other.relayed.push({ event, data });
    });

export const RULES = {
  join: ({ tenant, session, user, room }, { only }) =>
    rule([!mayJoin(session, room, only) && "forbidden"], () => {
      session.muted.delete(room);
      if (only) {
        session.joined.add(room);
        return { room: room.name };
      }
      tenant.addMember(room, user, { added: session.mayRejoin.has(room) });
      return { room: room.name, count: room.members.size, users: [...room.members.keys()].sort() };
    }),

  leave: ({ tenant, session, user, room }, { only, mute = true }) =>
    rule([], () => {
      session.joined.delete(room);
      if (only) {
        if (mute && room.members.has(user)) session.muted.add(room);
      } else {
        if (room.members.get(user)?.added) session.mayRejoin.add(room);
        tenant.removeMember(room, user);
      }
      return { room: room.name };
    }),

  message({ tenant, session, user, room }, { to, text, mid, ...fields }) {
    const first = mid && tenant.mids.get(`${user} ${mid}`);
    const codes = to ? directRefusals(session, room, to) : refusals(session, room, "message");
    return rule([...codes, first && first.text !== text && "mid_reused"], (ack) => {
      if (first) return first.ack;
      const isNew = !room && ack.room?.startsWith("moim:") && !tenant.rooms.has(ack.room);
      if (isNew) room = Object.assign(tenant.room(ack.room), { pair: [user, to] });
      if (!room) return { room: "a new name with moim: in front" };
      if (mid) tenant.mids.set(`${user} ${mid}`, { text, ack });
      messages.publish(tenant, room, { user, text, mid, fields, id: ack.id, at: ack.at });
      return { id: aString, at: aNumber, room: to && room.name };
    });
  },

  edit: ({ tenant, session, user, room, message }, { id, text, ...fields }) =>
    rule(
      [
        ...refusals(session, room, "write"),
        mayRead(session, room) && (message ? message.user !== user && "forbidden" : "not_found"),
      ],
      ({ at }) => {
        messages.edit(tenant, room, message, { text, fields, edited: at });
        return { id, at: aNumber };
      },
    ),

  react: ({ tenant, session, user, room, message }, { id, emoji, remove }) =>
    rule([...refusals(session, room, "write"), mayRead(session, room) && !message && "not_found"], () => {
      messages.react(tenant, room, message, { user, emoji, removed: remove });
      return { id, reactions: messages.countsOf(message) };
    }),

  delete({ tenant, session, user, room }, { id }) {
    const message = room.messages.find((each) => each.id === id);
    if (!message || message.deleted) {
      // Nothing changes. The room can be sure of that unless the id is older than its history.
      const sure = id > room.kept[0]?.id || (message && !room.messages.some(({ trimmed }) => trimmed));
      return rule(refusals(session, room, "delete"), () => ({ id }), sure ? [] : ["not_found"]);
    }
    const foreign = mayRead(session, room) && message.user !== user;
    return rule(
      [...refusals(session, room, "delete"), foreign && "forbidden", foreign && message.trimmed && "not_found"],
      () => {
        messages.remove(tenant, room, message);
        return { id };
      },
    );
  },

  read: ({ tenant, session, user, room }, { id }) =>
    rule(refusals(session, room, "read"), () => {
      const member = room.members.get(user);
      if (member && id > (member.mark ?? "")) {
        member.mark = id;
        for (const own of tenant.sessionsOf(user))
          if (mayRead(own, room)) own.expect("moim:read", { room: room.name, id, ...views.summary(own, room) });
        for (const other of tenant.isLarge(room) ? [] : tenant.watchers(room, user))
          other.expect("moim:receipt", { room: room.name, user, id });
      }
      return { room: room.name };
    }),

  block: ({ tenant, session, user }, { user: other, remove }) =>
    rule([session.rights.readonly && "forbidden"], () => {
      const { blocks } = tenant.user(user);
      if (blocks.has(other) === remove) {
        blocks[remove ? "delete" : "add"](other);
        for (const own of tenant.sessionsOf(user)) own.expect("moim:blocked", { user: other, removed: remove });
        tenant.report("blocked", { user, other, removed: remove });
      }
      const room = tenant.conversation(user, other);
      if (room && !remove) tenant.removeMember(room, user);
      return { user: other };
    }),

  typing: relay("typing"),
  cursor: relay("cursor"),

  history: ({ session, room }, { to, limit, position }) =>
    rule(to ? [] : refusals(session, room, "read"), () => {
      if (!room) return { room: null, messages: [], more: false };
      return { ...views.page(session, room, limit), room: to && room.name, position: position ? aString : undefined };
    }),

  users: ({ session, room }, { nodes, names }) =>
    rule(refusals(session, room, "read"), () => {
      const members = views.members(session, room, { nodes });
      return {
        users: members.filter(({ user }) => names?.includes(user) ?? true),
        online: members.filter(({ online }) => online).length,
      };
    }),

  receipts: ({ tenant, session, room }) =>
    rule([...refusals(session, room, "read"), mayRead(session, room) && tenant.isLarge(room) && "too_large"], () => ({
      receipts: inAnyOrder(views.receipts(session, room)),
    })),

  reactions({ tenant, session, room, message }, { id }) {
    const codes = mayRead(session, room) ? [tenant.isLarge(room) && "too_large", !message && "not_found"] : [];
    return rule([...refusals(session, room, "read"), ...codes], () => ({
      id,
      reactions: inAnyOrder(
        message.reactions.map(({ emoji, users }) => ({ emoji, count: users.size, users: inAnyOrder([...users]) })),
      ),
    }));
  },

  rooms: ({ session }, { details }) =>
    rule([], () => ({
      rooms: inAnyOrder(
        details ? views.listedRooms(session).map((room) => views.details(session, room)) : views.roomNames(session),
      ),
    })),

  blocks: ({ tenant, user }) => rule([], () => ({ users: inAnyOrder([...tenant.user(user).blocks]) })),
};

/// The rule's result for a request, and the room that it is about.
export function decide(session, event, payload) {
  const { tenant, user } = session;
  const room = payload.to ? tenant.conversation(user, payload.to) : payload.room && tenant.room(payload.room);
  return { room, ...RULES[event]({ tenant, session, user, room, message: room?.find(payload.id) }, payload) };
}
