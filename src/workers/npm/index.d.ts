import type { Server } from "socket.io";

export interface MoveOptions {
  /**
   * Events that set a socket up, such as a login or a join. The next worker runs them again, with their output muted.
   * A pair matches only the events with that first argument.
   */
  replay?: (string | [name: string, firstArgument: string])[];
  /** Events that change only a socket's rooms or plain properties. These move by themselves. */
  skip?: string[];
  /** Version of the sockets' state. A client reconnects if its next worker has another one. */
  version?: string | number;
}

export interface Options {
  /** Passes the sockets to other workers when this one stops. Without it, their clients reconnect. */
  move?: boolean | MoveOptions;
  /** Admin addresses of the nodes; one is enough. Default: `MOIM_NODES`, or `127.0.0.1:3100`. */
  nodes?: string | string[];
  /** A token with the role `worker`. Default: `MOIM_TOKEN`. */
  token?: string;
  /** Certificates to trust for `https://` addresses. Default: the file in `MOIM_ADMIN_CA`, or those of Node.js. */
  ca?: string | Buffer;
  /** Name in `moim status`. Default: `MOIM_WORKER_NAME`, or the host name and the process id. */
  name?: string;
  /** Name of the program. A cluster refuses a worker that states another name than its other workers. Default: `MOIM_PROGRAM`. */
  program?: string;
  /** False leaves the server a plain Socket.IO server that needs no node, as for unit tests. Default: `MOIM_ENABLED`, or true. */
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
 * Makes a Socket.IO server a worker of a moim cluster. Resolves when it is connected to the nodes. It gets clients once its
 * HTTP server listens. Rejects if a node refuses it, or if the cluster serves another program. Keeps trying while no node can
 * be reached.
 */
export function moim(io: Server<any, any, any, any>, options?: Options): Promise<void>;

/**
 * True from the time when all live nodes have admitted the worker until it stops. The program's own port reports the same at
 * `GET /socket.io/readyz`.
 */
export function isReady(io: Server<any, any, any, any>): boolean;

/**
 * Gives up the clients of a worker, and resolves when its handlers have finished. The HTTP server stays open, and the program
 * can still emit.
 */
export function stop(io: Server<any, any, any, any>): Promise<void>;

declare module "socket.io" {
  interface Socket {
    /** True if the socket came from another worker, so that its middleware and `connection` handler have run before. */
    readonly moved: boolean;
    /** True while the middleware, the `connection` handler and the events of `move.replay` run again. */
    readonly replaying: boolean;
  }
}
