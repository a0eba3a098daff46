// The state of one namespace as the manual describes it, and the events that are due to its sessions and to `/v1/events`.
import { isDeepStrictEqual } from "node:util";
import { aNumber, aString } from "./match.mjs";
import { hasRoom, mayRead, receives, sees } from "./table.mjs";

class Room {
  members = new Map(); // user → { added, mark, earlier: the number of messages before the join }
  messages = []; // also the deleted and the trimmed ones
  writers = new Set();
  joins = []; // the user of each join so far
  memberEvents = 0; // the number of joins and leaves so far
  pair = null; // the users of a conversation; `null` in place of a deleted one

  constructor(name) {
    this.name = name;
    this.reserved = name.startsWith("moim:");
  }

  get kept() {
    return this.messages.filter(({ deleted, trimmed }) => !deleted && !trimmed);
  }

  other(user) {
    return this.pair.find((each) => each !== user);
  }

  find(id) {
    return this.kept.find((message) => message.id === id);
  }
}

export class Session {
  joined = new Set(); // rooms, with `only: "session"`
  muted = new Set();
  mayRejoin = new Set();
  deniedUntil = new Map(); // room → the last position at which the session had no right to read it
  hadUntil = new Map(); // room → the last step after which the user was a member, or the session had joined
  leftWhileAway = []; // { joins, memberEvents: the room's counts then, messages: those of the membership } for each announced leave in this gap
  expired = new Map(); // name of a room → id in its last `moim:expired`
  connected = false;
  due = []; // { event, data, optional, step }: of this step, or of the whole gap while its client is away
  relayed = []; // events that are not stored, and so may come late or never

  constructor(tenant, user, rights) {
    Object.assign(this, { tenant, user, rights });
    tenant.sessions.add(this);
  }

  expect(event, data, { optional = false } = {}) {
    this.due.push({ event, data, optional, step: this.tenant.step });
  }
}

export class Tenant {
  rooms = new Map();
  users = new Map();
  sessions = new Set();
  abandoned = []; // sessions whose client closed while it was away: the server keeps them until `session.ttl`
  mids = new Map();
  feed = [];
  step = 0;

  constructor(ns, { historySize, presenceLimit }) {
    Object.assign(this, { ns, historySize, presenceLimit });
  }

  room(name) {
    if (!this.rooms.has(name)) this.rooms.set(name, new Room(name));
    return this.rooms.get(name);
  }

  user(name) {
    if (!this.users.has(name)) this.users.set(name, { blocks: new Set(), online: false });
    return this.users.get(name);
  }

  allRooms = () => [...this.rooms.values()];
  roomsOf = (user) => this.allRooms().filter((room) => room.members.has(user));
  sessionsOf = (user) => [...this.sessions].filter((session) => session.user === user);
  audience = (room) => [...this.sessions].filter((session) => receives(session, room));
  watchers = (room, user) =>
    this.audience(room).filter((session) => session.user !== user && sees(session, room, user));
  conversation = (a, b) => this.allRooms().find(({ pair }) => pair?.includes(a) && pair.includes(b));
  blocked = (a, b) => this.user(a).blocks.has(b) || this.user(b).blocks.has(a);
  shareRoom = (a, b) => this.roomsOf(a).some((room) => !room.pair && room.members.has(b));
  isLarge = (room) => room.members.size > this.presenceLimit;

  report(event, data, { optional = false } = {}) {
    const pair = this.allRooms().find(({ name }) => name === data.room)?.pair;
    const moim = pair ? { ...data.moim, direct: pair.filter(Boolean).sort() } : data.moim;
    this.feed.push({ event, data: { at: aNumber, ...data, moim, ns: this.ns }, optional });
  }

  addMember(room, user, { added = false } = {}) {
    if (room.members.has(user)) {
      const readers = this.sessionsOf(user).filter((session) => mayRead(session, room));
      room.members.get(user).added ||= added;
      for (const session of this.sessionsOf(user)) {
        if (added && !readers.includes(session)) session.expect("joined", { room: room.name, user, id: aString });
      }
      return;
    }
    room.members.set(user, { added, mark: null, earlier: room.messages.length });
    room.joins.push(user);
    this.announce("joined", room, user);
  }

  removeMember(room, user, options) {
    if (!room.members.has(user)) return;
    this.announce("left", room, user, options);
    const leave = {
      joins: room.joins.length,
      memberEvents: room.memberEvents,
      messages: room.messages.slice(room.members.get(user).earlier),
    };
    const isAnnounced = !room.pair && !this.isLarge(room);
    room.members.delete(user);
    for (const session of this.sessionsOf(user))
      if (isAnnounced && !session.connected) session.leftWhileAway.push(leave);
  }

  /// Called while `user` is a member.
  announce(event, room, user, { deleted = false } = {}) {
    const data = { room: room.name, user, id: aString };
    room.memberEvents += 1;
    this.report(event, { ...data, with: room.pair && !deleted ? room.other(user) : undefined });
    for (const session of this.sessionsOf(user)) {
      if (room.pair)
        session.expect("moim:conversation", { room: room.name, with: room.other(user), listed: event === "joined" });
      else if (mayRead(session, room)) session.expect(event, data);
    }
    if (room.pair || deleted || room.members.size > this.presenceLimit + 1) return;
    if (this.isLarge(room)) {
      const count = room.members.size - Number(event === "left");
      for (const session of this.watchers(room, user)) session.expect("moim:members", { room: room.name, count });
    }
    // The manual does not say whether the member that crosses the limit counts.
    for (const session of this.watchers(room, user)) session.expect(event, data, { optional: this.isLarge(room) });
  }

  setOnline(user, online, options) {
    const profile = this.user(user);
    if (profile.online === online) return;
    profile.online = online;
    profile.seen = online || profile.guest ? undefined : aNumber;
    for (const room of this.roomsOf(user).filter((room) => !this.isLarge(room))) {
      const data = { room: room.name, user, seen: profile.seen };
      for (const session of this.watchers(room, user)) session.expect(online ? "online" : "offline", data, options);
    }
  }

  setInfo(user, info) {
    if (isDeepStrictEqual(this.user(user).info, info)) return;
    this.user(user).info = info;
    for (const room of this.roomsOf(user).filter((room) => !this.isLarge(room))) {
      const data = { room: room.name, user, info: info ?? null };
      for (const session of this.watchers(room, user)) session.expect("moim:profile", data);
      for (const session of this.sessionsOf(user).filter((session) => receives(session, room)))
        session.expect("moim:profile", data, { optional: true });
    }
  }

  endSession(session) {
    this.sessions.delete(session);
    if (!this.user(session.user).guest) return;
    this.user(session.user).ended = true;
    this.user(session.user).blocks.clear();
    this.setOnline(session.user, false, { optional: true });
    for (const room of this.roomsOf(session.user)) this.removeMember(room, session.user);
  }

  /// "Both are deleted when the user has neither a session nor a room."
  deleteUnusedProfiles() {
    for (const [name, user] of this.users) {
      const hasSession = [...this.sessions, ...this.abandoned].some((session) => session.user === name);
      if (!hasSession && this.roomsOf(name).length === 0) Object.assign(user, { info: undefined, seen: undefined });
    }
  }

  noteAccess(position) {
    for (const session of this.sessions) {
      for (const room of this.allRooms()) {
        if (!mayRead(session, room)) session.deniedUntil.set(room, position);
        if (hasRoom(session, room)) session.hadUntil.set(room, this.step);
      }
    }
  }

  /// For each session and each of its conversations, what it sees of the other user.
  visibility() {
    return [...this.sessions].flatMap((session) =>
      this.allRooms()
        .filter(({ pair }) => pair?.includes(session.user))
        .map((room) => {
          const other = room.other(session.user);
          return {
            session,
            room,
            visible: sees(session, room, other),
            shared: this.shareRoom(session.user, other),
            inRoom: receives(session, room),
          };
        }),
    );
  }

  /// Expects `moim:members` where the visibility differs from `before`. Returns the changes that a shared room made without it.
  announceVisibility(before) {
    const silent = [];
    for (const now of this.visibility()) {
      const { session, room } = now;
      const was = before.find((each) => each.session === session && each.room === room) ?? { visible: false };
      if (was.visible === now.visible || !(was.inRoom || now.inRoom)) continue;
      if (was.shared !== now.shared) silent.push(now);
      const optional = was.shared !== now.shared || was.inRoom !== now.inRoom;
      session.expect("moim:members", { room: room.name, count: aNumber }, { optional });
    }
    return silent;
  }
}
