// The graceful stop of the Node.js servers that moim is compared with.
import { sleep } from "../harness/wait.mjs";

/** moim's default `drain.window`. */
export const DRAIN_WINDOW_MS = 10_000;

/**
 * Closes the clients of a socket.io server one by one over `windowMs`. Each recovery reads the Redis stream up to its end, so a crowd
 * that returns at once under load would take many seconds to recover.
 */
export async function closeGradually(io, windowMs = DRAIN_WINDOW_MS) {
  const sockets = [...io.sockets.sockets.values()];
  const began = performance.now();
  for (const [nth, socket] of sockets.entries()) {
    const earlyMs = began + (windowMs * nth) / sockets.length - performance.now();
    if (earlyMs > 0) await sleep(earlyMs);
    // Unlike `socket.disconnect()`, this stores the session and makes the client reconnect.
    socket.conn.close();
  }
}
