/** The global that `socket.io.min.js` makes. */
declare const io: typeof import("socket.io-client").io;
/** The globals that `chat_page.rs` makes of the client module and the client store. */
declare const createSocket: typeof import("../chat/moim-client.mjs").createSocket;
declare const createStore: typeof import("../chat/moim-store.mjs").createStore;

/** The chat's events as the page uses them: a text may be any JSON, and a message may be a reply. */
type Requests = import("../chat/moim").Requests<unknown, { replyTo?: string }>;
type ChatSocket = import("../chat/moim").ChatSocket<unknown, { replyTo?: string }>;
type Change = import("../chat/moim-store.mjs").Change;
type Ask = <Event extends keyof Requests>(
  event: Event,
  request: Requests[Event][0],
  apply?: (ack: Requests[Event][1]) => void,
) => Promise<import("../chat/moim").Answer<Requests[Event][1]>>;
