// Types of moim's chat events, for `socket.io-client`. Each node serves this file at `/socket.io/moim.d.ts`.
//
//     const socket: ChatSocket = io({ auth: { token } });
//
// `Text` is the type of your messages' `text`, and `Fields` that of your own fields, such as `{ replyTo?: Id }`.

import type { Socket } from "socket.io-client";

/** Id of a message. Ids sort as text, in the order of their messages. */
export type Id = string;
/** Milliseconds since 1970. */
export type Time = number;
/** Name of a user or a room. A whole number counts as its digits. */
export type Name = string | number;
export type Ability = "edit" | "delete" | "react" | "read" | "direct" | "receipts";
/** Number of users for each emoji. */
export type Reactions = Record<string, number>;

/** Your backend's codes: `declare module "./moim" { interface BackendCodes { spam: true } }`. */
export interface BackendCodes {
  refused: true;
}

export type ErrorCode =
  | "bad_request" | "unknown_event" | "room_name" | "unauthorized" | "forbidden" | "blocked" | "not_member" | "not_found"
  | "too_large" | "too_many_rooms" | "too_many_reactions" | "too_many_blocks" | "too_many_sessions" | "mid_reused"
  | "muted" | "disk_full" | "rate_limited" | "unavailable" | keyof BackendCodes;

export interface Refusal {
  ok: false;
  /** `retry` is true if the same event can succeed later. */
  error: { code: ErrorCode; message: string; retry: boolean };
}

/** An ack. The fields of `T` are undefined in a refusal, so an ack can be destructured before `ok` is tested. */
export type Answer<T = unknown> = ({ ok: true; error?: undefined } & T) | (Refusal & { [Field in keyof T]?: undefined });

export type Message<Text = string, Fields = unknown> = Fields & {
  room: string;
  /** `null` for a message of the server. */
  user: string | null;
  text: Text;
  id: Id;
  at: Time;
  mid?: string;
  /** `mine` has the emojis of this client's user. If it is missing, they have not changed. */
  moim?: { edited?: Time; reactions?: Reactions; mine?: string[] };
};

export interface Deleted {
  room: string;
  id: Id;
}

/** An event with the room's new `unread` and `last`. If it lacks them, a later event has them, or else request `rooms` with `names`. */
export interface Summarized<Text = string> extends Partial<Pick<RoomDetails<Text>, "unread" | "last">> {
  room: string;
  id: Id;
}

/** A member has read up to the message `id`. */
export interface Receipt {
  user: string;
  id: Id;
}

export interface Ready {
  user: string;
  sid: string;
  /** The rooms, without direct conversations. */
  rooms: string[];
  recovered: boolean;
  node: string;
  /** Missing as long as a node of the cluster runs a version without abilities. */
  can?: Ability[];
}

/** What others see of a user: set by your backend, or published by the setting `user-info`. */
export type Info = string | Record<string, any>;

/** The user can read a room, but not write there. `until` is `null` if the mute lasts until it is lifted. */
export interface Mute {
  until: Time | null;
}

export interface Profile {
  info?: Info;
  seen?: Time;
}

export interface Member extends Profile {
  user: string;
  online: boolean;
  nodes?: string[];
}

export interface RoomDetails<Text = string> extends Profile {
  room: string;
  /** The other user of a direct conversation; `null` if that user was deleted. */
  with?: string | null;
  online?: boolean;
  /** `text` is left out if it has more than 1 KiB. */
  last: { id: Id; user: string | null; at: Time; text?: Text } | null;
  read: Id | null;
  /** At most 100. */
  unread: number;
  /** The value that your backend has stored with the room. */
  data?: unknown;
  /** Present if new members read only the messages after their join. */
  history?: "joined";
  /** Present while this user is muted. */
  muted?: Mute;
  /** Only in the answer to `session: true`: the position of the join, by which a room without messages is sorted. */
  joined?: Id;
  /** Only in the answer to `session: true`, for a room of which the user is no member. */
  only?: "session";
}

export interface HistoryPage<Text = string, Fields = unknown> {
  messages: Message<Text, Fields>[];
  more: boolean;
  trimmed?: true;
  /** Only in the answer to `position: true`. A value for `since`. */
  position?: Id;
  /** Only in the answer to `around`. */
  newer?: boolean;
  /** Only in the answer to `since`. */
  deleted?: Id[];
  /** Only in the answer to `since`. */
  next?: Id;
  /** Only in the answer to `since`: the room has dropped all messages up to this id. */
  expired?: Id;
  /** Only in the answer to `to`; `null` before the first message. */
  room?: string | null;
}

/** A room, or the direct conversation with a user. */
export type Address = { room: Name } | { to: Name };
export type RoomRequest = Name | { room: Name; only?: "session" };
export type HistoryRequest = Address & { limit?: number; before?: Id; after?: Id; id?: Id; around?: Id; since?: Id | null; position?: boolean };

/** Each event that a client sends, with its request and its answer. */
export interface Requests<Text = string, Fields = unknown> {
  join: [RoomRequest, { room: string; count?: number; users?: string[]; data?: unknown; muted?: Mute }];
  /** `mute` is an older name for `silence`. */
  leave: [RoomRequest | { room: Name; only: "session"; silence?: boolean; mute?: boolean }, { room: string }];
  message: [Address & Fields & { text: Text; mid?: string }, { id: Id; at: Time; room?: string | null }];
  edit: [Fields & { room: Name; id: Id; text: Text }, { id: Id; at: Time }];
  delete: [{ room: Name; id: Id }, { id: Id }];
  react: [{ room: Name; id: Id; emoji: string; remove?: boolean }, { id: Id; reactions: Reactions }];
  read: [{ room: Name; id: Id }, { room: string }];
  receipts: [Name | { room: Name }, { receipts: Receipt[] }];
  /** `users` is empty for an old message that keeps only its counts. */
  reactions: [{ room: Name; id: Id }, { id: Id; reactions: { emoji: string; count: number; users: string[] }[] }];
  history: [Name | HistoryRequest, HistoryPage<Text, Fields>];
  rooms: [
    { details: true; limit?: number; before?: Id; names?: Name[]; session?: boolean },
    { rooms: RoomDetails<Text>[]; next?: Id; user?: string; can?: Ability[]; joinTimes?: (Time | null)[] },
  ];
  /** `online` counts the online members of the whole room. Older nodes omit it. */
  users: [
    Name | { room: Name; limit?: number; after?: Name; names?: Name[]; authorsOf?: Id[]; nodes?: boolean },
    { users: Member[]; online?: number; next?: string },
  ];
  block: [{ user: Name; remove?: boolean }, { user: string }];
  blocks: [Record<string, never>, { users: string[] }];
  typing: [Name | { room: Name }, unknown];
  "moim:token": [{ token: string }, { expires: number | null }];
}

export type ClientEvents<Text = string, Fields = unknown> = {
  [Event in keyof Requests]: (
    request: Requests<Text, Fields>[Event][0],
    ack: (answer: Answer<Requests<Text, Fields>[Event][1]>) => void,
  ) => void;
};

export interface ServerEvents<Text = string, Fields = unknown> {
  ready: (ready: Ready) => void;
  message: (message: Message<Text, Fields>) => void;
  joined: (event: { room: string; user: string; id: Id }) => void;
  left: (event: { room: string; user: string; id: Id }) => void;
  online: (event: { room: string; user: string }) => void;
  offline: (event: { room: string; user: string; seen?: Time }) => void;
  typing: (event: { room: string; user: string }) => void;
  "moim:edited": (message: Message<Text, Fields>) => void;
  "moim:deleted": (event: Summarized<Text>) => void;
  /** The room has dropped all messages up to `id`. */
  "moim:expired": (event: Summarized<Text>) => void;
  /** `user`, `emoji` and `removed` are missing if the event stands for several reactions: in a replay, or in a crowded room. */
  "moim:reacted": (event: { room: string; id: Id; reactions: Reactions; mine?: string[]; user?: string; emoji?: string; removed?: boolean }) => void;
  "moim:read": (event: Summarized<Text>) => void;
  "moim:receipt": (event: Receipt & { room: string }) => void;
  /** A conversation has entered or left the user's list. `with` is `null` if the other user is deleted. */
  "moim:conversation": (event: { room: string; with: string | null; listed: boolean }) => void;
  /** `data` is `null` if your backend has deleted it. */
  "moim:room": (event: { room: string; data: unknown; history?: "joined" }) => void;
  /** `muted` is `null` if this user's mute has ended. */
  "moim:muted": (event: { room: string; muted: Mute | null }) => void;
  "moim:profile": (event: { room: string; user: string; info: Info | null }) => void;
  "moim:blocked": (event: { user: string; removed: boolean }) => void;
  /** Some edits or reactions were not replayed: ask `history` with `since`. */
  "moim:missed": (event: { room: string }) => void;
  /** What the client knows of the members may be out of date: ask `users` and `receipts`. */
  "moim:members": (event: { room: string; count: number }) => void;
  "moim:error": (error: { event?: string; code: ErrorCode; message: string }) => void;
  "moim:drain": (event: { within: number }) => void;
  "moim:offset": () => void;
}

/**
 * Calls that `ClientEvents` cannot describe: events without an acknowledgement, and events without a request. `Failure` is the
 * argument that a timeout puts before the answer.
 */
interface ShortCalls<Text, Fields, Failure extends unknown[] = []> {
  emit<Event extends keyof Requests>(event: Event, request: Requests<Text, Fields>[Event][0]): unknown;
  emit(event: "rooms", ack: (...args: [...Failure, Answer<{ rooms: string[] }>]) => void): unknown;
  emit(event: "blocks", ack: (...args: [...Failure, Answer<{ users: string[] }>]) => void): unknown;
  emitWithAck(event: "rooms"): Promise<Answer<{ rooms: string[] }>>;
  emitWithAck(event: "blocks"): Promise<Answer<{ users: string[] }>>;
  readonly volatile: this;
}

type TypedSocket<Text, Fields> = Socket<ServerEvents<Text, Fields>, ClientEvents<Text, Fields>>;

interface TimedCalls<Text, Fields> {
  timeout(ms: number): ShortCalls<Text, Fields, [Error]> & ReturnType<TypedSocket<Text, Fields>["timeout"]>;
}

export type ChatSocket<Text = string, Fields = unknown> = ShortCalls<Text, Fields> & TimedCalls<Text, Fields> & TypedSocket<Text, Fields>;
