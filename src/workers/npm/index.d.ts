import type { Server, Socket } from "socket.io";

/** `Saved` is the value of `save`, and `S` the type of the program's sockets. */
export interface HandoverOptions<Saved = any, S = Socket<any, any, any, any>> {
  /**
   * Returns what moves besides the id, the rooms and `socket.data`: values of JSON, dates, maps, sets and buffers.
   * `false` makes the client reconnect. It is synchronous, and may be called several times for one socket.
   */
  save?(socket: S): Saved | false;
  /**
   * Gets that value on the new worker, after the middleware and the `connection` handlers. `gap` is true if no worker
   * had the socket for a while. `false` or an exception makes the client reconnect.
   */
  restore?(socket: S, saved: Saved, facts: { gap: boolean }): unknown;
  /** Version of the sockets' state. A client reconnects if its next worker has another one. */
  version?: string | number;
}

/**
 * The `move` option is frozen: use `handover` in new apps. It covers only a worker's graceful shutdown, can be combined
 * with `connectionStateRecovery`, and does not work on Bun. `move/index.js` describes the steps and guarantees of a
 * move.
 *
 * Everything your app knows about a socket must be in its rooms, `data` or plain properties (JSON values, dates, maps,
 * sets and buffers), in a database, or rebuilt by the middleware, the `connection` handlers and the `replay` events.
 * The new worker reruns these with their emits, acks, joins, leaves and `disconnectSockets` muted. **Database writes
 * are repeated**, so guard them with `if (!socket.replaying)`. Otherwise a replayed join could, for example, undo a
 * later kick.
 *
 * List an event in `replay` if it fills a closure or a map, adds listeners, starts or clears a timer, or undoes another
 * `replay` event. List it in `skip` if it only joins a room or sets a plain property. Leave it undeclared if it only
 * emits, leaves a room, or changes a database or plain values in `socket.data`.
 *
 * A client reconnects instead of moving, and the worker and the node log why, if:
 * - an undeclared event joined a room, set or extended a property, added a listener or middleware, or changed the
 *   handshake, the request, `socket.client`, `socket.conn` or a class instance. The worker warns as soon as this
 *   happens;
 * - it sent more than 64 `replay` events, or more than 1 MiB of them;
 * - a handler or ack is still pending after `stopTimeout`, or either worker is lost before the commit;
 * - the new worker refuses or disconnects it, lacks `move`, or differs in `version` or in enabling recovery;
 * - the rerun emits an event that requests an ack. Add that event to `skip` only if you don't need the ack;
 * - a replayed event joins a room in only one of its two runs, or gets a different kind of ack, such as an error;
 * - the rerun fails to recreate a listener, a non-plain property or a `socket.client` property, or joins a new room.
 *
 * The package cannot detect these problems:
 * - State shared between sockets is lost. Clients take each step in their original order, but a user list can still be
 *   reordered.
 * - Variables, private fields, symbol properties, timers and subscriptions from undeclared events are lost, as is work
 *   whose promise a handler does not return. The rerun draws new random values, and restarts its own timers and
 *   subscriptions.
 * - A shared object that only one socket refers to is treated as that socket's own, and gets its old values back.
 * - Late output is not muted. A step ends once it has acked and its promises, `fs` callbacks and timeouts of up to
 *   0.5 s have finished. Output from a database driver's callback is never muted, so use promises or check
 *   `socket.moved`.
 * - The old worker's timers run until it exits. Stop them in `onRelease`, or end your SIGTERM listener with
 *   `process.exit()`.
 */
export interface MoveOptions {
  /**
   * Events that set a socket up, such as a login or a join. The next worker runs them again, with their output muted.
   * A pair matches only the events with that first argument, such as `["create", "authentication"]` for Feathers.
   */
  replay?: (string | [name: string, firstArgument: string])[];
  /** Events that change only a socket's rooms or plain properties. These move by themselves. */
  skip?: string[];
  /** Version of the sockets' state. A client reconnects if its next worker has another one. */
  version?: string | number;
}

export interface Options<Saved = any, S = Socket<any, any, any, any>> {
  /**
   * Moves the sockets to other workers when this one stops, with their ids, rooms and `data`. Without it, their clients
   * reconnect.
   */
  handover?: boolean | HandoverOptions<Saved, S>;
  /** The older way to move sockets, which runs handlers again with their output muted. New programs use `handover`. */
  move?: boolean | MoveOptions;
  /** Admin addresses of the nodes; one is enough. Default: `MOIM_NODES`, or `127.0.0.1:3100`. */
  nodes?: string | string[];
  /** A token with the role `worker`. Default: `MOIM_TOKEN`. */
  token?: string;
  /** Certificates to trust for `https://` addresses. Default: the file in `MOIM_ADMIN_CA`, or those of Node.js. */
  ca?: string | Buffer;
  /** Name in `moim status`. Default: `MOIM_WORKER_NAME`, or the host name and the process id. */
  name?: string;
  /**
   * Name of the program. A cluster refuses a worker that states another name than its other workers. Default:
   * `MOIM_PROGRAM`.
   */
  program?: string;
  /**
   * False leaves the server a plain Socket.IO server that needs no node, as for unit tests. Default: `MOIM_ENABLED`, or
   * true.
   */
  enabled?: boolean;
  /** True for a process that emits, but takes no clients. */
  emitOnly?: boolean;
  /** Milliseconds for which a stop waits for handlers and acks. Default: 8000. */
  stopTimeout?: number;
  /** Signals that stop the worker before the program's own listeners get them. Default: SIGTERM and SIGINT. */
  signals?: NodeJS.Signals[];
  /** Receives the warnings. Default: `console.warn`. */
  warn?: (message: string) => void;
}

/**
 * Makes a Socket.IO server a worker of a moim cluster. Resolves when it is connected to the nodes. It gets clients once
 * its HTTP server listens. Rejects if a node refuses it, or if the cluster serves another program. Keeps trying while
 * no node can be reached.
 */
export function moim<Saved = any, IO extends Server<any, any, any, any> = Server<any, any, any, any>>(
  io: IO,
  options?: Options<Saved, SocketOf<IO>>,
): Promise<void>;

/** The type of a server's sockets. */
type SocketOf<IO> =
  IO extends Server<infer Listen, infer Emit, infer ServerSide, infer Data>
    ? Socket<Listen, Emit, ServerSide, Data>
    : never;

/**
 * True from the time when all live nodes have admitted the worker until it stops. The program's own port reports the
 * same at `GET /socket.io/readyz`.
 */
export function isReady(io: Server<any, any, any, any>): boolean;

/**
 * Gives up the clients of a worker, and resolves when its handlers have finished. The HTTP server stays open, and the
 * program can still emit.
 */
export function stop(io: Server<any, any, any, any>): Promise<void>;

declare module "socket.io" {
  interface Socket {
    /** True if the socket came from another worker, so that its middleware and `connection` handler have run before. */
    readonly moved: boolean;
    /**
     * True while a moved socket is being set up again. The adapter's room events of that time are no joins or leaves of
     * its client.
     */
    readonly replaying: boolean;
    /**
     * Adds a listener that runs in place of the `disconnect` handlers if another worker has the socket. Free its memory
     * and stop its timers there.
     */
    onRelease(listener: () => unknown): this;
  }
}
