// Types of moim's client store. Each node serves this file at `/socket.io/moim-store.d.mts`. It needs `moim.d.ts` beside it.

import type { Ability, Answer, ChatSocket, Id, Info, Message, Name, Receipt, Refusal, Requests, RoomDetails } from "./moim.js";

/** A room by its name, or the direct conversation with a user, which need not exist yet. */
export type Target = Name | { to: Name };

/** The requests that go through the outbox. */
export type Change = "message" | "edit" | "delete" | "react" | "join" | "leave" | "block";

/** A request without an ack yet. It is plain JSON, so an app can save it, and pass it to `request` after a reload. */
export type QueuedRequest<Text = string, Fields = unknown> = {
  [Event in Change]: { event: Event; payload: Requests<Text, Fields>[Event][0] };
}[Change];

export interface Snapshot<Text = string, Fields = unknown> {
  /** `null` before the first connection. */
  user: string | null;
  can: readonly Ability[];
  connected: boolean;
  /** True once `rooms` has come from the server. */
  loaded: boolean;
  /** The room with the newest message is first. */
  rooms: readonly RoomDetails<Text>[];
  outbox: readonly QueuedRequest<Text, Fields>[];
  /** The refusal of the connection or of the list of rooms, or the reason why the store has to repeat a request. */
  error: Refusal["error"] | null;
}

export interface History<Text = string, Fields = unknown> {
  /** True once the newest page has come. */
  loaded: boolean;
  /** Oldest first. This user's queued edits, reactions and deletions are applied. */
  messages: readonly Message<Text, Fields>[];
  /** This user's messages that the server has not stored yet. */
  pending: readonly (Fields & { text: Text; mid: string })[];
  hasOlder: boolean;
  /** The `info` of the authors of `messages` who have one. Empty unless the store has the `authors` option. */
  authors: ReadonlyMap<string, Info>;
  /** The read marks of the other members. Empty where the server has no receipts. */
  receipts: readonly Receipt[];
  /** The reason why the room cannot be read, such as `not_member`. */
  error: Refusal["error"] | null;
}

/** Resolves to the ack, or to a final refusal. It never rejects. */
type Outcome<Event extends Change> = Promise<Answer<Requests[Event][1]>>;

export interface Store<Text = string, Fields = unknown> {
  /** Calls `listener` after changes. Returns a function that ends this. */
  subscribe: (listener: () => void) => () => void;
  /** Returns the same object until its content changes, as `getHistory` does. */
  getSnapshot: () => Snapshot<Text, Fields>;
  /** The history is empty unless the target is open. */
  getHistory: (target: Target) => History<Text, Fields>;
  /** Keeps a history up to date, until the returned function is called. `preview` joins the room for this session only. */
  open: (target: Target, options?: { preview?: boolean }) => () => void;
  /** Adds the page before the oldest message to an open history. */
  loadOlder: (target: Target) => void;
  /** Drops all but the newest `count` messages from memory. `loadOlder` brings them back. */
  trim: (target: Target, count: number) => void;
  /** Moves the read mark to `id`, or to the newest message. */
  markRead: (target: Target, id?: Id) => void;
  /** Queues a request. Requests about one room are sent in order, and repeated until they have an outcome. */
  request: <Event extends Change>(event: Event, payload: Requests<Text, Fields>[Event][0]) => Outcome<Event>;
  /** Short for `request("message", message)`. */
  send: (message: Requests<Text, Fields>["message"][0]) => Outcome<"message">;
  /** Takes an entry of `outbox` back, and refuses it. An earlier attempt may have taken effect. */
  cancel: (request: QueuedRequest<Text, Fields>) => void;
  /** Requests the list and the changes of all open histories, after a change without an event, such as an import. */
  refresh: () => void;
  /** Resolves when the store is connected and has no request left, or is closed. */
  settled: () => Promise<void>;
  /** Removes the store from its socket, which stays connected. Queued requests are refused. */
  close: () => void;
}

/** Makes a store for a socket, which may be connected already. `pageSize` is 50 messages by default, and `authors` fills `History.authors`. */
export function createStore<Text = string, Fields = unknown>(
  socket: ChatSocket<Text, Fields>,
  options?: { pageSize?: number; authors?: boolean },
): Store<Text, Fields>;
