// moim's client store: the rooms, unread counts and messages of a stock Socket.IO socket, kept right through reconnects.
// Each node serves this file at `/socket.io/moim-store.mjs`, and `moim-store.d.mts` describes its functions.
//
// Events change the state at once. What an event cannot tell is marked as stale, and one loop requests whatever is stale.
// A second loop sends the outbox. The state has only what the server has said: snapshots lay the user's queued changes over
// it, so a refused change needs no undo.

/** @import { Ability, Id, Info, Message, Name, Receipt, Refusal, RoomDetails, ServerEvents, Summarized } from "./moim.js" */
/** @import { Change, History, Snapshot, Store, Target } from "./moim-store.mjs" */
/** @typedef {Refusal["error"]} Problem */
/** @typedef {{ event: Change, payload: any }} Request */
/** @typedef {ReturnType<typeof setTimeout>} Timer */
/** @typedef {{ request: Request, resolve: (ack: any) => void, attempts: number, drops: number, isPreview?: boolean, error?: Problem, backoff?: Timer }} OutboxEntry */
/** @typedef {{ event: string, payload: unknown, apply: (ack: any) => void, refuse: (error: Problem) => void }} Query */

const ACK_TIMEOUT_MS = 30_000;
const RETRY_DELAY_MS = 1000;
const RETRY_DELAY_MAX_MS = 8000;
/** Shortest time between two read marks of one room. */
const MARK_INTERVAL_MS = 500;
/** Time for which the store waits for the last event of a series, which has the unread count. */
const SUMMARY_TIMEOUT_MS = 1000;
/** Number of lost connections after which the request that was in flight each time counts as their cause. */
const DROPS_MAX = 5;
// Limits of the server.
const REQUEST_BYTES_MAX = 999_000;
const SUMMARY_BYTES_MAX = 1024;
const PAGE_SIZE_MAX = 1000;
const NAMES_PER_QUERY_MAX = 100;
const UNREAD_MAX = 100;

/** @type {Problem} */
const NO_ACK = { code: "unavailable", message: "the server has not responded", retry: true };
/** @type {Problem} */
const NOT_MEMBER = { code: "not_member", message: "join the room first", retry: false };
/** @type {Problem} */
const LEFT_CONVERSATION = { ...NOT_MEMBER, message: "you have left this conversation, or blocked its user" };
/** @type {History} */
const EMPTY_HISTORY = {
  loaded: false,
  messages: [],
  pending: [],
  hasOlder: false,
  authors: new Map(),
  receipts: [],
  error: null,
};

/** @type {(code: Problem["code"], message: string) => Refusal} */
const refusal = (code, message) => ({ ok: false, error: { code, message, retry: false } });
/** @type {(value: unknown) => number} */
const jsonBytes = (value) => new TextEncoder().encode(JSON.stringify(value)).length;
/** @type {(a: Id, b: Id) => number} */
const compareIds = (a, b) => Number(a > b) - Number(a < b);
/** A `mid` is no secret. `crypto.randomUUID` is missing on plain HTTP pages. */
const newMid = () => [Date.now(), Math.random(), Math.random()].map((part) => part.toString(36)).join("");

/** The server trims a name and composes its letters. @type {(given: unknown, name: unknown) => boolean} */
const isSameName = (given, name) => given != null && (given === name || String(given).normalize().trim() === name);
/** The forms with and without the variation selector are one emoji. @type {(a: string, b: string) => boolean} */
const isSameEmoji = (a, b) => a.replaceAll("\ufe0f", "") === b.replaceAll("\ufe0f", "");
/** @type {(target: Target) => { room?: Name, to?: Name }} */
const addressOf = (target) => (target && typeof target === "object" ? { to: target.to } : { room: target });
/** @type {(target: Target) => string} */
const keyOf = (target) => (target && typeof target === "object" ? `to ${target.to}` : `room ${target}`);
/** @type {(address: { room?: Name, to?: Name }, entry?: Partial<RoomDetails>) => boolean} */
const isAddressOf = ({ room, to }, entry) =>
  room == null ? isSameName(to, entry?.with) : isSameName(room, entry?.room);
/** The id of the message that a request changes. @type {(request: Request) => Id | undefined} */
const changedIdOf = ({ event, payload }) => (event === "message" ? undefined : payload?.id);
/** @type {(message: Message) => RoomDetails["last"]} */
const summaryOf = ({ id, user, at, text }) =>
  jsonBytes(text) > SUMMARY_BYTES_MAX ? { id, user, at } : { id, user, at, text };
/** @type {(room: string) => RoomDetails} */
const emptyRoom = (room) => ({ room, last: null, read: null, unread: 0 });

/**
 * Sorts rooms as the server does: by the time of the last message, which is old if it was imported. Rooms without messages are
 * merged in by their join.
 * @type {(rooms: RoomDetails[], joinTimes: Map<string, number>) => RoomDetails[]}
 */
function sortRooms(rooms, joinTimes) {
  const empty = rooms.filter(({ last }) => !last).sort((a, b) => compareIds(b.joined ?? "", a.joined ?? ""));
  const messages = rooms.flatMap((entry) => (entry.last ? { entry, id: entry.last.id, at: entry.last.at } : []));
  const merged = [];
  let next = 0;
  for (const { entry, id, at } of messages.sort((a, b) => b.at - a.at || compareIds(b.id, a.id))) {
    const isNewer = (/** @type {RoomDetails} */ { room, joined = "" }) =>
      joined > id || (joinTimes.get(room) ?? 0) > at;
    while (next < empty.length && isNewer(empty[next])) merged.push(empty[next++]);
    merged.push(entry);
  }
  return [...merged, ...empty.slice(next)];
}

/** Returns `before` if `next` has the same members, so that React does not render again. @type {<T extends object>(before: T, next: T) => T} */
function reuse(before, next) {
  const [old, now] = [Object.values(before), Object.values(next)];
  return old.length === now.length && now.every((value, nth) => value === old[nth]) ? before : next;
}

/** @type {(a: Record<string, any>, b: Record<string, any>) => boolean} */
const hasSameFields = (a, b) =>
  Object.keys({ ...a, ...b }).every((key) => JSON.stringify(a[key]) === JSON.stringify(b[key]));
/** Like `reuse`, for JSON values that were built anew. @type {<T extends object>(before: T | undefined, next: T) => T} */
const reuseEqual = (before, next) => (before && hasSameFields(before, next) ? before : next);

/** A message with these reactions, in the form that `history` has. @type {(message: Message, reactions?: Record<string, number>, mine?: string[]) => Message} */
function withReactions({ moim, ...message }, reactions = {}, mine = []) {
  const metadata = {
    ...(moim?.edited && { edited: moim.edited }),
    ...(Object.keys(reactions).length > 0 && { reactions, mine }),
  };
  return Object.keys(metadata).length > 0 ? { ...message, moim: metadata } : message;
}

/** The message after a queued request. This is idempotent, because the event comes before the ack. @type {(message: Message, request: Request) => Message[]} */
function predict(message, { event, payload }) {
  if (event === "delete") return [];
  const { room, user, id, at, mid, moim } = message;
  if (event === "edit") return [{ ...payload, room, user, id, at, mid, moim }];
  const [counts, mine] = [new Map(Object.entries(moim?.reactions ?? {})), moim?.mine ?? []];
  const emoji = [...counts.keys()].find((each) => isSameEmoji(each, String(payload.emoji))) ?? payload.emoji;
  if (event !== "react" || mine.includes(emoji) === !payload.remove) return [message];
  counts.set(emoji, (counts.get(emoji) ?? 0) + (payload.remove ? -1 : 1));
  const reactions = Object.fromEntries([...counts].filter(([, count]) => count > 0));
  return [withReactions(message, reactions, payload.remove ? mine.filter((each) => each !== emoji) : [...mine, emoji])];
}

/** The store's own join or leave of a preview. @type {(event: "join" | "leave", room: unknown, resolve: OutboxEntry["resolve"]) => OutboxEntry} */
function previewEntry(event, room, resolve) {
  const payload = { room, only: "session", ...(event === "leave" && { mute: false }) };
  return { request: { event, payload }, resolve, attempts: 0, drops: 0, isPreview: true };
}

/** The messages of an open room: all from `oldest` on. */
class OpenHistory {
  /** @type {Message[]} */ messages = [];
  /** @type {Receipt[]} */ receipts = [];
  /** Replaced at each change, because snapshots share it. */
  authors = EMPTY_HISTORY.authors;
  /** The users for whom `authors` is up to date. @type {Set<string>} */ knownAuthors = new Set();
  /** @type {Problem | null} */ error = null;
  /** The request that makes `messages` complete. @type {"newest" | "changes" | "reload" | "long reload" | null} */ needs =
    "newest";
  needsReceipts = true;
  needsOlder = false;
  loaded = false;
  /** Empty if the room has no older message. */
  oldest = "";
  /** Position up to which `messages` has all changes. */
  since = "";
  /** Position of the first page. */
  loadedAt = "";
  /** One entry for each call of `open`. @type {Set<{ preview: boolean }>} */ readers = new Set();
  snapshot = EMPTY_HISTORY;

  /** @param {Target} target */
  constructor(target) {
    this.address = addressOf(target);
  }

  get isPreview() {
    return this.address.room != null && [...this.readers].some(({ preview }) => preview);
  }

  /** @param {Problem | null} error */
  clear(error = null) {
    Object.assign(this, { messages: [], receipts: [], oldest: "", loaded: false, needsOlder: false, error });
    this.authors = EMPTY_HISTORY.authors;
    this.markStale();
  }

  /** Must be called before the first event after a gap, because that event would move `since` past the gap. */
  markStale() {
    const newest = this.messages.at(-1)?.id ?? "";
    if (this.needs === null && newest > this.since) this.since = newest;
    this.needs = this.loaded ? (this.needs ?? "changes") : "newest";
    this.markMembersStale();
  }

  markMembersStale() {
    this.needsReceipts = true;
    this.knownAuthors.clear();
  }

  /** @param {string} user @param {Info | null | undefined} info */
  setAuthor(user, info) {
    this.knownAuthors.add(user);
    if (JSON.stringify(info ?? undefined) === JSON.stringify(this.authors.get(user))) return;
    const authors = new Map(this.authors);
    if (info == null) authors.delete(user);
    else authors.set(user, info);
    this.authors = authors;
  }

  /** Adds or replaces messages. Those before `oldest` are left out, because a gap would follow them. @param {Message[]} messages */
  merge(messages) {
    const byId = new Map(this.messages.map((message) => [message.id, message]));
    for (const message of messages)
      if (message.id >= this.oldest) byId.set(message.id, reuseEqual(byId.get(message.id), message));
    this.messages = [...byId.values()].sort((a, b) => compareIds(a.id, b.id));
  }

  /** Replaces all messages with the last `count` of the newest page. @param {{ messages: Message[], more: boolean, position?: Id }} page */
  reset({ messages: all, more, position = "" }, count = all.length) {
    const known = new Map(this.messages.map((message) => [message.id, message]));
    const messages = all.slice(-count).map((message) => reuseEqual(known.get(message.id), message));
    const oldest = more || messages.length < all.length ? messages[0].id : "";
    Object.assign(this, { messages, oldest, since: position, loadedAt: position, needs: null, loaded: true });
  }

  /** @param {Id} id @param {(message: Message) => Message[]} replace */
  replace(id, replace) {
    this.messages = this.messages.flatMap((message) => (message.id === id ? replace(message) : message));
  }

  /** @param {Id} upto */
  expire(upto) {
    this.messages = this.messages.filter(({ id }) => id > upto);
    if (upto >= this.oldest) this.oldest = "";
  }

  /** The next request for messages, if one is due. @param {number} limit @returns {Query | undefined} */
  messageQuery(limit) {
    /** @type {(range: object, apply: Query["apply"]) => Query} */
    const query = (range, apply) => ({
      event: "history",
      payload: { ...this.address, ...range },
      apply,
      refuse: (error) => this.clear(error),
    });
    if (this.needs === "newest") return query({ limit, position: true }, (page) => this.reset(page));
    if (this.needs === "reload" || this.needs === "long reload") {
      // The page should reach back to `oldest`, so that a reader keeps their scroll position.
      const size = this.needs === "reload" ? Math.min(this.messages.length + limit, PAGE_SIZE_MAX) : PAGE_SIZE_MAX;
      return query({ limit: size, position: true }, (page) => {
        const count = page.messages.filter((/** @type {Message} */ { id }) => id >= this.oldest).length;
        if (page.more && count === size && size < PAGE_SIZE_MAX) this.needs = "long reload";
        else this.reset(page, Math.max(count, limit));
      });
    }
    if (this.needs === "changes") {
      return query(
        { since: this.since || null, limit: PAGE_SIZE_MAX },
        ({ messages, deleted, expired, next, more, trimmed }) => {
          this.needs = trimmed || more || !next ? "newest" : null;
          if (this.needs) return;
          this.merge(messages);
          this.messages = this.messages.filter(({ id }) => !deleted.includes(id));
          if (expired) this.expire(expired);
          this.since = next;
        },
      );
    }
    if (this.oldest && (this.needsOlder || this.messages.length === 0)) {
      return query({ before: this.oldest, limit }, ({ messages, more }) => {
        Object.assign(this, { oldest: more ? messages[0].id : "", needsOlder: false });
        this.merge(messages);
      });
    }
  }

  /** Forgets the authors without a message, and returns the next request for authors, if one is due. @param {string} room @returns {Query | undefined} */
  authorQuery(room) {
    /** @type {Map<string, Id>} */ const newestIds = new Map();
    for (const { user, id } of this.messages) if (user !== null) newestIds.set(user, id);
    for (const user of [...this.authors.keys(), ...this.knownAuthors]) {
      if (newestIds.has(user)) continue;
      this.setAuthor(user, null);
      this.knownAuthors.delete(user);
    }
    const wanted = [...newestIds].filter(([user]) => !this.knownAuthors.has(user)).slice(-NAMES_PER_QUERY_MAX);
    if (wanted.length === 0) return;
    /** @type {Query["apply"]} */
    const apply = ({ users = [] }) => {
      for (const [user, id] of wanted) {
        const author = users.find((/** @type {{ user: string }} */ each) => each.user === user);
        // If the message was deleted meanwhile, the next request names another one.
        if (author || this.messages.some((message) => message.id === id)) this.setAuthor(user, author?.info);
      }
    };
    const payload = { room, authorsOf: wanted.map(([, id]) => id) };
    return { event: "users", payload, apply, refuse: () => wanted.forEach(([user]) => this.knownAuthors.add(user)) };
  }

  /** A large room refuses this request, and has no receipts. @param {string} room @returns {Query} */
  receiptQuery(room) {
    /** @type {Query["apply"]} */
    const apply = ({ receipts = [] }) =>
      Object.assign(this, { receipts: reuseEqual(this.receipts, receipts), needsReceipts: false });
    return { event: "receipts", payload: { room }, apply, refuse: () => apply({}) };
  }
}

/**
 * @param {any} socket
 * @param {{ pageSize?: number, authors?: boolean }} options
 * @returns {Store}
 */
export function createStore(socket, { pageSize = 50, authors: wantsAuthors = false } = {}) {
  /** @type {Map<string, RoomDetails>} */ const rooms = new Map();
  /** @type {Map<string, OpenHistory>} */ const histories = new Map();
  /** Read marks that the cluster has not stored yet. @type {Map<string, { id: Id, unread: number, isSent: boolean }>} */ const marks =
    new Map();
  /** Rooms whose next read mark has to wait. @type {Set<string>} */ const throttledMarks = new Set();
  /** @type {OutboxEntry[]} */ const outbox = [];
  /** Rooms for which the join of a preview was sent. @type {Set<unknown>} */ const previews = new Set();
  /** Rooms whose entries have to be requested. @type {Set<string>} */ const staleRooms = new Set();
  /** Rooms that this socket has silenced. `ready` does not name them. @type {Set<string>} */ const silencedRooms =
    new Set();
  /** @type {Map<string, Timer>} */ const summaryTimers = new Map();
  /** @type {Set<() => void>} */ const listeners = new Set();
  /** @type {(() => void)[]} */ const settledWaiters = [];
  /** Time of the join of each room; 0 if the server does not have it. @type {Map<string, number>} */ const joinTimes =
    new Map();
  /** Cursor of the whole list, while it is being requested. @type {{ before?: Id } | null} */ let listCursor = {};
  /** @type {string | null} */ let user = null;
  /** @type {Ability[]} */ let can = [];
  /** @type {Snapshot} */ let snapshot = {
    user,
    can,
    connected: false,
    loaded: false,
    rooms: [],
    outbox: [],
    error: null,
  };
  /** @type {Record<"socket" | "list" | "query", Problem | null>} */ const errors = {
    socket: null,
    list: null,
    query: null,
  };
  const inFlight = { query: false, outbox: false };
  /** True if the query in flight was made for a state that has changed since. Its ack is then ignored. */
  let isQueryOutdated = false;
  let [connected, loaded, isClosed, isFlushQueued, areSnapshotsStale] = [socket.connected, false, false, false, true];

  /** @type {(address: { room?: Name, to?: Name }) => RoomDetails | undefined} */
  const entryAt = (address) =>
    rooms.get(/** @type {string} */ (address.room)) ?? [...rooms.values()].find((entry) => isAddressOf(address, entry));
  /** @type {(room: string) => OpenHistory[]} */
  const historiesOf = (room) =>
    [...histories.values()].filter(({ address }) => isAddressOf(address, rooms.get(room) ?? { room }));
  const unlistedHistories = () => [...histories.values()].filter(({ address }) => !entryAt(address));
  /** @type {(history: OpenHistory, mid: string) => Message | undefined} */
  const findOwnMessage = ({ messages }, mid) =>
    messages.find((message) => message.mid === mid && message.user === user);

  // ---- the list of rooms

  /** Sets or removes an entry. A history starts anew if its room enters or leaves the list. @type {(room: string, entry?: RoomDetails) => void} */
  function setRoom(room, entry) {
    const [before, affected] = [rooms.get(room), historiesOf(room)];
    if (entry) rooms.set(room, reuseEqual(before, entry));
    else for (const map of [rooms, joinTimes]) map.delete(room);
    if (!before !== !entry || before?.with !== entry?.with) {
      for (const history of [...affected, ...historiesOf(room)]) {
        // A new conversation keeps its empty history, to which the first message is added.
        if (before) history.clear();
        else Object.assign(history, { needs: "newest", error: null }).markStale();
      }
      isQueryOutdated = true;
    } else if (before?.history && !entry?.history) {
      // The room no longer hides its earlier messages.
      for (const history of affected) Object.assign(history, { needs: "newest", needsReceipts: true });
      isQueryOutdated = true;
    }
    const mark = marks.get(room);
    // The server moves a mark back to the newest message if the marked one was deleted.
    if (mark && entry?.last && mark.id > entry.last.id) mark.id = entry.last.id;
    if (!entry?.last || entry.only || (entry.read ?? "") >= (mark?.id ?? "")) marks.delete(room);
  }

  /** @type {(room: string, change: (entry: RoomDetails) => Partial<RoomDetails> | false) => void} */
  function updateRoom(room, change) {
    const entry = rooms.get(room);
    const changes = entry && change(entry);
    if (changes) setRoom(room, { ...entry, ...changes });
  }

  /** @param {Summarized} event */
  function applySummary({ room, unread, last }) {
    clearTimeout(summaryTimers.get(room));
    summaryTimers.delete(room);
    if (unread !== undefined) return updateRoom(room, () => ({ unread, last }));
    summaryTimers.set(
      room,
      setTimeout(
        changing(() => summaryTimers.delete(room) && staleRooms.add(room)),
        SUMMARY_TIMEOUT_MS,
      ),
    );
  }

  /** @param {string} room */
  function markMembersStale(room) {
    if (rooms.get(room)?.with) staleRooms.add(room);
    for (const history of historiesOf(room)) history.markMembersStale();
  }

  /** @param {Iterable<OpenHistory>} affected */
  function markHistoriesStale(affected) {
    for (const history of affected) Object.assign(history, { error: null }).markStale();
    isQueryOutdated = true;
    changed();
  }

  function refresh() {
    listCursor = {};
    for (const room of rooms.keys()) staleRooms.add(room);
    markHistoriesStale(histories.values());
  }

  /** @param {{ room: string, user: string }} event */
  function onMembership({ room, user: member }) {
    if (member === user) {
      staleRooms.add(room);
      markMembersStale(room);
    }
    // The other user of a conversation is visible if it has written there, or else while the two share a room.
    for (const entry of rooms.values()) {
      if (entry.with && entry.last?.user !== entry.with && [user, entry.with].includes(member))
        markMembersStale(entry.room);
    }
  }

  // ---- events

  /** @type {Partial<ServerEvents> & { disconnect: (reason: string) => void, connect_error: (error: Error & { data?: any }) => void }} */
  const handlers = {
    ready(ready) {
      if (user !== null && user !== ready.user) {
        refuseOutbox("the socket has connected as another user");
        for (const history of histories.values()) history.clear();
        rooms.clear();
        joinTimes.clear();
        marks.clear();
        loaded = false;
      }
      [user, can, connected, errors.socket] = [ready.user, ready.can ?? [], true, null];
      outbox.forEach(endBackoff);
      for (const mark of marks.values()) mark.isSent = false;
      if (ready.recovered) {
        joinPreviews(unlistedHistories());
      } else {
        silencedRooms.clear();
        restorePreviews();
        // The cluster may have been restored from a backup, and `since` does not report the changes that this has undone.
        for (const history of histories.values()) history.needs = "reload";
      }
      if (!ready.recovered || errors.list) return refresh();
      // A replay has no expiries, and does not say whether the new token has other rights.
      const received = new Set(ready.rooms);
      for (const room of received) silencedRooms.delete(room);
      for (const room of [...received, ...silencedRooms]) if (!rooms.has(room)) staleRooms.add(room);
      for (const entry of rooms.values()) {
        if (entry.unread > 0 || entry.only || (entry.with === undefined && !received.has(entry.room)))
          staleRooms.add(entry.room);
      }
      markHistoriesStale(histories.values());
    },
    disconnect(reason) {
      [connected, isQueryOutdated] = [false, true];
      if (reason === "io server disconnect")
        errors.socket = refusal("unavailable", "the server has disconnected this client").error;
    },
    connect_error({ message, data }) {
      const reason = typeof data?.reason === "string" ? `${message} (${data.reason})` : message;
      errors.socket = socket.active
        ? null
        : refusal("unavailable", `the server has refused the connection: ${reason}`).error;
    },
    message(message) {
      const { room, id } = message;
      const [entry, mark] = [rooms.get(room), marks.get(room)];
      if (!entry) return void staleRooms.add(room);
      for (const history of historiesOf(room)) {
        if (!history.error && id > (history.messages.at(-1)?.id ?? ""))
          history.messages = [...history.messages, message];
      }
      // The ack of `rooms` may have counted this message already.
      if (entry.last && id <= entry.last.id) return;
      const added = Number(message.user !== user && !entry.only && id > (entry.read ?? ""));
      if (mark && id > mark.id) mark.unread += added;
      setRoom(room, { ...entry, last: summaryOf(message), unread: Math.min(entry.unread + added, UNREAD_MAX) });
    },
    "moim:edited"(message) {
      const { room, id, moim } = message;
      for (const history of historiesOf(room))
        history.replace(id, (old) => [withReactions(message, moim?.reactions, moim?.mine ?? old.moim?.mine)]);
      updateRoom(room, ({ last }) => last?.id === id && { last: summaryOf(message) });
    },
    "moim:reacted"({ room, id, reactions, mine }) {
      for (const history of historiesOf(room))
        history.replace(id, (old) => [withReactions(old, reactions, mine ?? old.moim?.mine)]);
    },
    "moim:deleted"(event) {
      for (const history of historiesOf(event.room)) history.replace(event.id, () => []);
      applySummary(event);
    },
    "moim:expired"(event) {
      for (const history of historiesOf(event.room)) history.expire(event.id);
      applySummary(event);
    },
    "moim:read"(event) {
      updateRoom(event.room, () => ({ read: event.id }));
      applySummary(event);
    },
    "moim:receipt"({ room, user: reader, id }) {
      for (const history of historiesOf(room))
        history.receipts = [...history.receipts.filter((each) => each.user !== reader), { user: reader, id }];
    },
    joined(event) {
      // No event has reported this user's profile while they were not a member.
      for (const history of historiesOf(event.room)) history.knownAuthors.delete(event.user);
      onMembership(event);
    },
    left(event) {
      if (event.user === user) setRoom(event.room, undefined);
      for (const history of historiesOf(event.room))
        history.receipts = history.receipts.filter((each) => each.user !== event.user);
      onMembership(event);
    },
    "moim:conversation"({ room, with: partner, listed }) {
      setRoom(room, listed ? (rooms.get(room) ?? { ...emptyRoom(room), with: partner }) : undefined);
      if (listed) staleRooms.add(room);
    },
    "moim:members": ({ room }) => markMembersStale(room),
    "moim:missed"({ room }) {
      staleRooms.add(room);
      // The event can follow replayed messages, so `since` must not move.
      for (const history of historiesOf(room)) history.needs ??= "changes";
    },
    "moim:room"({ room, data, history }) {
      if (rooms.get(room)?.history && !history) staleRooms.add(room);
      updateRoom(room, () => ({ data: data ?? undefined, history }));
    },
    "moim:muted": ({ room, muted }) => updateRoom(room, () => ({ muted: muted ?? undefined })),
    "moim:profile"({ room, user: member, info }) {
      updateRoom(room, (entry) => entry.with === member && { info: info ?? undefined });
      for (const history of historiesOf(room)) if (history.knownAuthors.has(member)) history.setAuthor(member, info);
    },
    online: (event) =>
      updateRoom(event.room, (entry) => entry.with === event.user && { online: true, seen: undefined }),
    offline: (event) =>
      updateRoom(event.room, (entry) => entry.with === event.user && { online: false, seen: event.seen }),
  };

  /** No event follows a new token, a session-only join or a session-only leave. So the store watches what its socket sends. @type {(event: string, payload: any) => void} */
  function onOutgoing(event, payload) {
    if (event === "moim:token") {
      joinPreviews(unlistedHistories());
      refresh();
    }
    if (event !== "join" && event !== "leave") return;
    const room = entryAt({ room: payload?.room ?? payload })?.room ?? (payload?.only && String(payload.room));
    if (!room) return;
    if (event === "leave" && payload.only && (payload.silence ?? payload.mute) !== false) silencedRooms.add(room);
    staleRooms.add(room);
    markHistoriesStale(historiesOf(room));
    // A plain `leave` also ends the session-only join.
    if (event === "leave" && !payload.only) joinPreviews(historiesOf(room));
  }

  // ---- queries

  /** @returns {Query} */
  function roomQuery() {
    const names = listCursor ? undefined : [...staleRooms].slice(0, NAMES_PER_QUERY_MAX);
    return {
      event: "rooms",
      payload: { details: true, session: true, names, ...listCursor },
      apply(ack) {
        // A node of a version without abilities lists only names.
        const entries = ack.rooms.map((/** @type {any} */ entry) => (entry.room ? entry : emptyRoom(entry)));
        const found = new Map(entries.map((/** @type {RoomDetails} */ entry) => [entry.room, entry]));
        for (const room of [...found.keys(), ...(names ?? [])]) {
          setRoom(room, found.get(room));
          staleRooms.delete(room);
        }
        for (const [nth, { room }] of entries.entries()) joinTimes.set(room, ack.joinTimes?.[nth] ?? 0);
        if (user === null) [user, can] = [ack.user ?? null, ack.can ?? []];
        if (!names) listCursor = ack.next ? { before: ack.next } : null;
        [loaded, errors.list] = [loaded || !listCursor, null];
      },
      refuse(error) {
        // One invalid name spoils the request, so the whole list takes its place.
        staleRooms.clear();
        if (names) refresh();
        else [listCursor, errors.list] = [null, error];
      },
    };
  }

  /** The next request for the list or for the messages of these histories. @type {(wanted: OpenHistory[]) => Query | undefined} */
  function contentQuery(wanted) {
    if (listCursor || staleRooms.size > 0) return roomQuery();
    const readable = wanted.filter(({ error, address }) => !error && (address.to != null || entryAt(address)));
    return readable.map((history) => history.messageQuery(pageSize)).find(Boolean);
  }

  /** @returns {Query | undefined} */
  function authorQuery() {
    for (const history of wantsAuthors ? histories.values() : []) {
      const entry = entryAt(history.address);
      const query = entry && history.authorQuery(entry.room);
      if (query) return query;
    }
  }

  /** The next request for receipts, or with a read mark. @returns {Query | undefined} */
  function markQuery() {
    for (const history of can.includes("receipts") ? histories.values() : []) {
      const entry = history.loaded && history.needsReceipts && entryAt(history.address);
      if (entry) return history.receiptQuery(entry.room);
    }
    const [room, mark] = unsentMarks().find(([each]) => !throttledMarks.has(each)) ?? [];
    if (!room || !mark) return;
    const finish = () => {
      mark.isSent = true;
      throttledMarks.add(room);
      setTimeout(
        changing(() => throttledMarks.delete(room)),
        MARK_INTERVAL_MS,
      );
    };
    return { event: "read", payload: { room, id: mark.id }, apply: finish, refuse: finish };
  }

  const unsentMarks = () => [...marks].filter(([, { isSent }]) => !isSent && can.includes("read"));

  /**
   * Sends a request of one of the two loops. `onAck` runs in the ack's callback: after an `await`, it would undo later events.
   * @type {(loop: "query" | "outbox", request: { event: string, payload: unknown }, onAck: (ack: any) => void) => void}
   */
  function emit(loop, { event, payload }, onAck) {
    inFlight[loop] = true;
    socket.timeout(ACK_TIMEOUT_MS).emit(
      event,
      payload,
      changing((/** @type {unknown} */ failure, /** @type {any} */ ack) => {
        inFlight[loop] = false;
        if (!isClosed) onAck(failure ? { ok: false, error: NO_ACK } : ack);
      }),
    );
  }

  /** @param {Query} query */
  function sendQuery(query) {
    isQueryOutdated = false;
    emit("query", query, (ack) => {
      errors.query = ack.error?.retry && connected ? ack.error : null;
      inFlight.query = errors.query !== null;
      if (errors.query)
        setTimeout(
          changing(() => (inFlight.query = false)),
          RETRY_DELAY_MS,
        );
      if (isQueryOutdated || ack.error?.retry) return;
      if (ack.ok) query.apply(ack);
      else query.refuse(ack.error);
      // A user can read a conversation that it has left, but gets no events of it.
      for (const history of unlistedHistories()) if (history.messages.length > 0) history.clear(LEFT_CONVERSATION);
    });
  }

  // ---- the outbox

  /** @type {(event: Change, payload: any) => Promise<any>} */
  async function request(event, payload) {
    if (isClosed) return refusal("unavailable", "the store is closed");
    if (event === "message") payload = { ...payload, mid: payload?.mid ?? newMid() };
    try {
      JSON.stringify(payload);
    } catch (error) {
      return refusal("bad_request", `it cannot be written as JSON: ${error}`);
    }
    return new Promise((resolve) => outbox.push({ request: { event, payload }, resolve, attempts: 0, drops: 0 }));
  }

  /** The room that a request is about. A conversation that is not listed gets a name that no room can have. @type {(request: Request) => string} */
  function roomOf({ event, payload }) {
    const to = event === "block" ? (payload?.user ?? payload) : payload?.to;
    const address = to == null ? { room: payload?.room ?? payload } : { to };
    return entryAt(address)?.room ?? (to == null ? String(address.room).normalize().trim() : `\t${to}`);
  }

  /** True if `later` must not overtake `earlier`, which is held up in the same room. @type {(later: OutboxEntry, earlier: OutboxEntry, room: string) => boolean} */
  function mustFollow(later, earlier, room) {
    const [{ event }, first] = [later.request, earlier.request];
    if (earlier.isPreview && !later.isPreview && rooms.has(room)) return false;
    if (event === "delete") return first.event === "join";
    if (event === "block") return first.event === "block";
    return (
      [event, first.event].some((each) => ["join", "leave", "block"].includes(each)) ||
      changedIdOf(later.request) === changedIdOf(first)
    );
  }

  /** The next request to send. Retries come last, because a slow one would starve the others. */
  function nextChange() {
    /** @type {OutboxEntry[]} */ const retries = [];
    /** @type {Map<string, OutboxEntry[]>} */ const heldUp = new Map();
    for (const entry of outbox) {
      const room = roomOf(entry.request);
      const earlier = heldUp.get(room) ?? [];
      const isBlocked = entry.backoff || earlier.some((each) => mustFollow(entry, each, room));
      earlier.push(entry);
      heldUp.set(room, earlier);
      if (isBlocked) continue;
      if (!entry.error) return entry;
      retries.push(entry);
    }
    return retries.sort((a, b) => a.attempts - b.attempts).at(0);
  }

  /** The message that an earlier attempt has stored. The server forgets a `mid` after some time, and would store it again. @param {OutboxEntry} entry */
  function findStored({ request: queued, attempts }) {
    if (queued.event !== "message") return;
    const stored = historiesOf(roomOf(queued))
      .map((history) => findOwnMessage(history, queued.payload.mid))
      .find(Boolean);
    if (!stored || attempts > 0 || stored.moim?.edited) return stored;
    // The server refuses other content under the same `mid`.
    const { room, user: author, id, at, moim } = stored;
    const expected = { ...queued.payload, to: undefined, room, user: author, id, at, moim };
    return hasSameFields({ ...stored, to: undefined }, expected) ? stored : undefined;
  }

  /** @param {OutboxEntry} entry */
  function sendChange(entry) {
    const stored = findStored(entry);
    if (stored) return finishChange(entry, { ok: true, id: stored.id, at: stored.at, room: stored.room });
    // The server would close the connection instead of refusing such a request.
    if (jsonBytes(entry.request) > REQUEST_BYTES_MAX)
      return finishChange(entry, refusal("too_large", "it is larger than 1 MB"));
    if (entry.isPreview) previews.add(entry.request.payload.room);
    const delay = Math.min(RETRY_DELAY_MS * 2 ** entry.attempts++, RETRY_DELAY_MAX_MS);
    emit("outbox", entry.request, (ack) => {
      if (!ack.error?.retry) finishChange(entry, ack);
      else if (connected) Object.assign(entry, { error: ack.error, backoff: setTimeout(endBackoff, delay, entry) });
      else if (++entry.drops === DROPS_MAX)
        finishChange(entry, refusal("unavailable", "the connection ended each time it was sent; it may be too long"));
    });
  }

  /** @param {OutboxEntry} entry */
  function endBackoff(entry) {
    clearTimeout(entry.backoff);
    entry.backoff = undefined;
    changed();
  }

  /** @type {(entry: OutboxEntry, ack: unknown) => void} */
  function finishChange(entry, ack) {
    endBackoff(entry);
    if (outbox.includes(entry)) outbox.splice(outbox.indexOf(entry), 1)[0].resolve(ack);
  }

  /** @type {(why: string, entries?: OutboxEntry[]) => void} */
  function refuseOutbox(why, entries = [...outbox]) {
    for (const entry of entries) finishChange(entry, refusal("unavailable", why));
  }

  // ---- previews

  /** @param {Iterable<OpenHistory>} candidates */
  function joinPreviews(candidates) {
    for (const history of [...candidates].filter(({ isPreview }) => isPreview)) {
      const { address } = history;
      dropPreviewRequests(address.room);
      outbox.unshift(
        previewEntry("join", address.room, (ack) => ack.ok || entryAt(address) || history.clear(ack.error)),
      );
    }
  }

  /** A join that is still queued is dropped, unless a queued request needs it. @param {Name | undefined} room */
  function leavePreview(room) {
    const isNeeded =
      !entryAt({ room }) && outbox.some((each) => !each.isPreview && each.request.payload?.room === room);
    if (!isNeeded) dropPreviewRequests(room);
    if (isNeeded || previews.has(room)) outbox.push(previewEntry("leave", room, () => previews.delete(room)));
  }

  /** A new session has no joins. A closed preview needs its join once more if requests are queued before its leave. */
  function restorePreviews() {
    previews.clear();
    const leaves = outbox.filter((each) => each.isPreview && each.request.event === "leave");
    outbox.unshift(...leaves.map((each) => previewEntry("join", each.request.payload.room, () => {})));
    joinPreviews(histories.values());
  }

  /** @param {Name | undefined} room */
  function dropPreviewRequests(room) {
    for (const entry of outbox.filter((each) => each.isPreview && each.request.payload.room === room))
      outbox.splice(outbox.indexOf(entry), 1);
  }

  // ---- snapshots

  /** Records that the state has changed. All changes of one task share one flush. */
  function changed() {
    if (!isFlushQueued) queueMicrotask(flush);
    isFlushQueued = areSnapshotsStale = true;
  }

  /** Wraps a function that changes the state. @type {<F extends (...args: any[]) => unknown>(change: F) => F} */
  function changing(change) {
    return /** @type {any} */ (
      (/** @type {unknown[]} */ ...args) => {
        changed();
        return change(...args);
      }
    );
  }

  /** Sends the requests that are due, and calls the listeners. */
  function flush() {
    isFlushQueued = false;
    const change = nextChange();
    // A change waits for the history of its room, which shows whether a message without an ack was stored.
    const urgent = contentQuery(change ? historiesOf(roomOf(change.request)) : []);
    const query = urgent ?? contentQuery([...histories.values()]) ?? authorQuery() ?? markQuery();
    const isIdle =
      !query && !inFlight.query && !inFlight.outbox && outbox.length + summaryTimers.size + unsentMarks().length === 0;
    if (connected && change && !urgent && !inFlight.outbox) sendChange(change);
    if (connected && query && !inFlight.query) sendQuery(query);
    if (isClosed || (connected && isIdle)) for (const resolve of settledWaiters.splice(0)) resolve();
    for (const listener of [...listeners]) listener();
  }

  function updateSnapshots() {
    if (!areSnapshotsStale) return;
    areSnapshotsStale = false;
    const queued = outbox.filter(({ isPreview }) => !isPreview).map((entry) => entry.request);
    for (const history of histories.values()) history.snapshot = historySnapshot(history, queued);
    const list = sortRooms([...rooms.values()].map(withQueuedMark), joinTimes);
    const error = errors.socket ?? errors.list ?? outbox.find((entry) => entry.error)?.error ?? errors.query;
    snapshot = reuse(snapshot, {
      user,
      can,
      connected,
      loaded,
      rooms: reuse(snapshot.rooms, list),
      outbox: reuse(snapshot.outbox, queued),
      error,
    });
  }

  /** @type {(entry: RoomDetails) => RoomDetails} */
  function withQueuedMark(entry) {
    const mark = marks.get(entry.room);
    if (!mark) return entry;
    const before = snapshot.rooms.find(({ room }) => room === entry.room) ?? entry;
    return reuse(before, { ...entry, read: mark.id, unread: Math.min(mark.unread, entry.unread) });
  }

  /** @type {(history: OpenHistory, queued: Request[]) => History} */
  function historySnapshot(history, queued) {
    const { address, snapshot: before } = history;
    const entry = entryAt(address);
    const here = queued.filter(({ payload }) =>
      isAddressOf({ ...payload }, entry ?? /** @type {RoomDetails} */ ({ room: address.room, with: address.to })),
    );
    let { messages } = history;
    for (const change of here.filter(({ event }) => event !== "message")) {
      messages = messages.flatMap((message) => (message.id === change.payload.id ? predict(message, change) : message));
    }
    const changedIds = new Set(here.map(changedIdOf));
    messages = messages.map((message) =>
      changedIds.has(message.id)
        ? reuseEqual(
            before.messages.find(({ id }) => id === message.id),
            message,
          )
        : message,
    );
    const pending = here
      .filter(({ event, payload }) => event === "message" && !findOwnMessage(history, payload.mid))
      .map(({ payload }) => payload);
    const mayEnterList = listCursor || staleRooms.size > 0 || outbox.some((each) => each.request.event === "join");
    const isOutside = !entry && address.to == null && (!mayEnterList || before.error === NOT_MEMBER);
    return reuse(before, {
      loaded: history.loaded,
      messages: reuse(before.messages, messages),
      pending: reuse(before.pending, pending),
      hasOlder: history.oldest !== "",
      authors: history.authors,
      receipts: reuse(before.receipts, history.receipts),
      error: history.error ?? (isOutside ? (errors.list ?? NOT_MEMBER) : null),
    });
  }

  // ---- the interface

  /** @type {Store["open"]} */
  function open(target, { preview = false } = {}) {
    const [key, reader] = [keyOf(target), { preview }];
    const history = histories.get(key) ?? new OpenHistory(target);
    // A conversation may be open under its other name. Its messages are shown until the first page has come.
    if (!histories.has(key))
      history.messages = historiesOf(entryAt(history.address)?.room ?? "")[0]?.messages.slice(-pageSize) ?? [];
    const changeReaders = changing((/** @type {"add" | "delete"} */ change) => {
      const wasPreview = history.isPreview;
      if (!history.readers[change](reader)) return;
      if (history.readers.size > 0) histories.set(key, history);
      else histories.delete(key);
      if (history.isPreview === wasPreview) return;
      if (wasPreview) leavePreview(history.address.room);
      else joinPreviews([history]);
    });
    changeReaders("add");
    return () => changeReaders("delete");
  }

  const subscriptions = Object.entries(handlers).map(([event, handler]) => [event, changing(handler)]);
  for (const [event, handler] of subscriptions) socket.on(event, handler);
  socket.onAnyOutgoing(onOutgoing);
  changed();

  return {
    subscribe(listener) {
      listeners.add(listener);
      return () => void listeners.delete(listener);
    },
    getSnapshot() {
      updateSnapshots();
      return snapshot;
    },
    getHistory(target) {
      updateSnapshots();
      return histories.get(keyOf(target))?.snapshot ?? EMPTY_HISTORY;
    },
    open,
    loadOlder(target) {
      const history = histories.get(keyOf(target));
      if (!history?.oldest || history.needsOlder) return;
      history.needsOlder = true;
      changed();
    },
    trim(target, count) {
      const history = histories.get(keyOf(target));
      const messages = history?.messages.slice(-Math.max(count, 1)) ?? [];
      if (!history || messages.length === history.messages.length) return;
      Object.assign(history, { messages, oldest: messages[0].id });
      isQueryOutdated ||= history.needsOlder;
      changed();
    },
    // A call that moves no mark notifies nobody, so a listener may call it.
    markRead(target, id) {
      const entry = entryAt(addressOf(target));
      if (!entry?.last || entry.only) return;
      const mark = id && id < entry.last.id ? { id, unread: UNREAD_MAX } : { id: entry.last.id, unread: 0 };
      if (mark.id <= (marks.get(entry.room)?.id ?? entry.read ?? "")) return;
      marks.set(entry.room, { ...mark, isSent: false });
      changed();
    },
    request: changing(request),
    send: changing((message) => request("message", message)),
    cancel: (queued) =>
      refuseOutbox(
        "it was cancelled",
        outbox.filter((entry) => entry.request === queued),
      ),
    refresh() {
      refresh();
      // `since` may have moved past a change without an event.
      for (const history of histories.values()) history.since = history.loadedAt;
    },
    settled: changing(() => new Promise((resolve) => settledWaiters.push(resolve))),
    close: changing(() => {
      if (connected) for (const [room, { id }] of unsentMarks()) socket.emit("read", { room, id }, () => {});
      [isClosed, connected] = [true, false];
      for (const [event, handler] of subscriptions) socket.off(event, handler);
      socket.offAnyOutgoing(onOutgoing);
      for (const timer of summaryTimers.values()) clearTimeout(timer);
      refuseOutbox("the store is closed");
    }),
  };
}
