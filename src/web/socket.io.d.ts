/** The global that `socket.io.min.js` makes. */
declare const io: typeof import("socket.io-client").io;

/** The chat's events as the page uses them: a text may be any JSON, and a message may be a reply. */
type Requests = import("../chat/moim").Requests<unknown, { replyTo?: string }>;
type ChatSocket = import("../chat/moim").ChatSocket<unknown, { replyTo?: string }>;
type Ask = <Event extends keyof Requests>(
  event: Event,
  request: Requests[Event][0],
  apply?: (ack: Requests[Event][1]) => void,
) => Promise<import("../chat/moim").Answer<Requests[Event][1]>>;
