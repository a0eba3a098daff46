// moim's client module: connects a stock Socket.IO socket, keeps its token fresh, and sends requests safely.
// Each node serves this file at `/socket.io/moim-client.mjs`, and `moim-client.d.mts` describes its functions.

/** @import { Socket } from "socket.io-client" */
/** @import { GetToken, Options } from "./moim-client.mjs" */
/** @typedef {{ queue: Promise<void>, connectedAt: number, isChat?: boolean, isReady?: boolean, user?: string }} Sender */

/** The second "websocket" lets a client that has fallen back to polling upgrade again. */
const WEBSOCKET_FIRST = { transports: ["websocket", "polling", "websocket"], tryAllTransports: true };
const RESPONSE_TIMEOUT_MS = 10_000;
/** Well within `mid.window`, so that the server recognises every retry. */
const SEND_TIMEOUT_MS = 60_000;
/** Number of lost connections after which the request that was in flight each time counts as their cause. */
const DROPS_MAX = 5;
/** The chat sends `ready` right after a connect. A namespace that has not done so in this time is a worker's. */
const READY_TIMEOUT_MS = 1000;
/** A longer timer would fire at once. */
const TIMER_MAX_MS = 2 ** 31 - 1;
/** The chat's requests. Repeating one has no further effect. */
const IDEMPOTENT =
  /^(message|edit|delete|react(ions)?|read|receipts|join|leave|history|rooms|users|blocks?|moim:token)$/;

/** @type {WeakMap<Socket, Sender>} */
const senders = new WeakMap();

const backoffMs = (failures = 0) => Math.min(500 * 2 ** failures, 4000) * (0.75 + Math.random() / 2);
const unavailable = (message = "") => Object.assign(new Error(message), { code: "unavailable", retry: true });

/** @type {<T>(promise: Promise<T>, ms: number) => Promise<T>} */
const withTimeout = (promise, ms) =>
  new Promise((resolve, reject) => {
    const timer = setTimeout(() => reject(unavailable("the request timed out")), ms);
    promise.then(resolve, reject).then(() => clearTimeout(timer));
  });

/** Waits for this time, or until the connection's state changes. @type {(socket: Socket, ms: number) => Promise<void>} */
const pause = (socket, ms) =>
  new Promise((resolve) => {
    const resume = () => {
      clearTimeout(timer);
      socket.off("connect", resume).off("ready", resume).io.off("close", resume);
      resolve();
    };
    const timer = setTimeout(resume, ms);
    socket.on("connect", resume).on("ready", resume).io.on("close", resume);
  });

/** @type {(io: (url: any, options: object) => Socket, url?: string | Options, options?: Options) => Socket} */
export function createSocket(io, url, { token, ...options } = {}) {
  if (typeof url === "object") return createSocket(io, undefined, url);
  // The manager's settings change below, so no other socket may share it.
  const socket = io(url, { ...WEBSOCKET_FIRST, reconnectionDelay: 50, ...options, forceNew: true });
  if (!options.transports) pollAfterTimeout(socket);
  reconnectAtOnceAfterDrain(socket);
  if (token !== undefined) keepTokenFresh(socket, typeof token === "function" ? token : () => token);

  /** @type {Sender} */ const sender = { queue: Promise.resolve(), connectedAt: 0 };
  senders.set(socket, sender);
  socket.on("connect", () => (sender.connectedAt = Date.now()));
  socket.io.on("close", () => Object.assign(sender, { isReady: false, user: socket.active ? sender.user : undefined }));
  // An app's `socket.off("ready")` does not remove a catch-all listener. A worker may have a `ready` event of its own.
  socket.onAny((event, ready) => {
    if (event === "ready" && ready?.sid === socket.id && "recovered" in ready)
      Object.assign(sender, { isChat: true, isReady: true, user: ready.user });
  });
  return socket;
}

/** `tryAllTransports` does not cover a WebSocket whose frames a proxy holds back. @param {Socket} socket */
function pollAfterTimeout({ io: manager }) {
  let hasTimedOut = false;
  const startWithWebSocket = () => {
    hasTimedOut = false;
    Object.assign(manager.opts, WEBSOCKET_FIRST);
  };
  manager.on("error", ({ message }) => {
    hasTimedOut ||= message === "timeout";
    if (hasTimedOut) manager.opts.transports = ["polling", "websocket"];
  });
  manager.on("open", () => {
    if (manager.engine.transport.name === "websocket") return startWithWebSocket();
    // Polling works here, so a later failure must not lead back to the WebSocket that hangs.
    if (hasTimedOut) manager.opts.tryAllTransports = false;
    manager.engine.once("upgrade", startWithWebSocket);
  });
}

/** A draining node paces its closes, so its clients need no delay to spread their return. @param {Socket} socket */
function reconnectAtOnceAfterDrain(socket) {
  const manager = socket.io;
  /** @type {unknown} */ let drainedEngine;
  socket.onAny((event) => event === "moim:drain" && (drainedEngine = manager.engine));
  manager.on("close", (reason) => {
    // An app that closes the connection itself needs the delay, in which the node handles its last emits.
    if (manager.engine !== drainedEngine || reason === "forced close") return;
    // The manager schedules its first attempt right after this event. Later attempts back off as usual.
    const delay = manager.reconnectionDelay();
    manager.reconnectionDelay(0);
    Promise.resolve().then(() => manager.reconnectionDelay(delay));
  });
}

/** Returns `null` if the login has ended, and throws if a retry may succeed. @type {(getToken: GetToken) => Promise<string | null>} */
async function readToken(getToken) {
  /** @type {any} */ let result = await getToken();
  if (result === null || result === undefined || result.status === 401 || result.status === 403) return null;
  if (result.ok === false) throw new Error(`status ${result.status}`);
  if (typeof result.text === "function") result = (await result.text()).trim();
  if (typeof result === "string" && /^[{"]/.test(result)) result = JSON.parse(result);
  const token = result.token ?? result;
  if (typeof token !== "string" || !/^(Bearer )?[^\s<]+$/.test(token)) throw new Error("the response is not a token");
  return token;
}

/** Returns the time a second before a JWT expires. Any other token is used only once. @param {string} token */
function usableUntil(token) {
  try {
    return JSON.parse(atob(token.split(".")[1].replace(/-/g, "+").replace(/_/g, "/"))).exp * 1000 - 1000;
  } catch {
    return 0;
  }
}

/** @type {(socket: Socket, getToken: GetToken) => void} */
function keepTokenFresh(socket, getToken) {
  const { auth, io: manager } = socket;
  /** @type {ReturnType<typeof setTimeout> | undefined} */ let renewalTimer;
  let token = "";
  let renewAt = 0;
  let isTokenReused = false;
  let failures = 0;
  let retryAt = 0;

  /** @type {(message: string, reason: string) => void} */
  function reportConnectError(message, reason) {
    const error = Object.assign(new Error(message), { data: { reason } });
    for (const listener of [...socket.listeners("connect_error")]) listener.call(socket, error);
  }

  /** Replaces the token. Returns false if the connection or the login ends first. */
  async function fetchToken() {
    const { engine } = manager;
    isTokenReused = false;
    for (;;) {
      while (engine.readyState === "open" && Date.now() < retryAt) await pause(socket, retryAt - Date.now());
      if (engine.readyState !== "open") return false;
      const result = await withTimeout(readToken(getToken), RESPONSE_TIMEOUT_MS).catch((failure) => ({ failure }));
      if (typeof result === "string") failures = 0;
      else retryAt = Date.now() + backoffMs(failures++);
      if (engine.readyState !== "open") return false;
      if (typeof result === "string") {
        token = result;
        renewAt = Date.now() + Math.min((usableUntil(token) - Date.now()) * 0.75, TIMER_MAX_MS);
        return true;
      }
      if (result === null) {
        socket.disconnect();
        reportConnectError("unauthorized", "the login has ended");
        return false;
      }
      if (!socket.connected) reportConnectError("no token", String(result.failure));
    }
  }

  function scheduleRenewal() {
    if (usableUntil(token) > Date.now()) renewalTimer = setTimeout(renew, Math.max(renewAt - Date.now(), 500));
  }

  async function renew() {
    if (!(await fetchToken())) return;
    scheduleRenewal();
    // If this fails, the chat closes the connection when the old token expires, and the next one uses the new token.
    if (senders.get(socket)?.isChat) send(socket, "moim:token", { token }).catch(() => {});
  }

  socket.auth = async (connect) => {
    isTokenReused = usableUntil(token) > Date.now();
    if (!isTokenReused && !(await fetchToken())) return;
    scheduleRenewal();
    if (typeof auth === "function") auth((data) => connect({ ...data, token }));
    else connect({ ...auth, token });
  };
  // An app may send a token with other rights itself, which a reconnect must not undo.
  socket.onAnyOutgoing((event, payload) => event === "moim:token" && (token = payload?.token));
  // A reused token may have been revoked, so only the refusal of a new one is final.
  socket.on("connect_error", () => isTokenReused && !socket.active && socket.connect());
  manager.on("close", () => {
    clearTimeout(renewalTimer);
    // The next `connect()` may be for another user.
    if (!socket.active) token = "";
  });
}

/** @type {(socket: Socket, event: string, payload?: any, options?: { timeout?: number }) => Promise<any>} */
export async function send(socket, event, payload, { timeout = SEND_TIMEOUT_MS } = {}) {
  const sender = senders.get(socket);
  if (!sender) throw new TypeError("send needs a socket from createSocket");
  if (payload?.constructor === Object) payload = { ...payload };
  const needsMid = event === "message" && typeof payload === "object" && !payload?.mid;
  // A `mid` is no secret. `crypto.randomUUID` is missing on plain HTTP pages.
  const mid = [Date.now(), Math.random(), Math.random()].map((part) => part.toString(36)).join("");
  const deadline = Date.now() + Math.min(timeout, TIMER_MAX_MS);
  const timeLeft = (limit = Infinity) => Math.min(limit, deadline - Date.now());
  let { user } = sender;

  const earlier = sender.queue;
  let startNext = () => {};
  sender.queue = new Promise((resolve) => (startNext = () => resolve(earlier)));
  try {
    await withTimeout(earlier, timeLeft());
    let error = unavailable("the request timed out");
    for (let refusals = 0, drops = 0; drops < DROPS_MAX && timeLeft() > 0;) {
      if (!socket.active) throw unavailable("the socket is closed, and will not reconnect");
      const readyDueIn = sender.isChat ? 0 : sender.connectedAt + READY_TIMEOUT_MS - Date.now();
      const isConnected = sender.isChat ? sender.isReady : socket.connected;
      // Only the chat's messages get a `mid`, so a message waits until the kind of namespace is known.
      if (!isConnected || (needsMid && readyDueIn > 0)) {
        await pause(socket, timeLeft(isConnected ? readyDueIn : Infinity));
        continue;
      }
      if ((user ??= sender.user) !== sender.user) throw unavailable("the socket has reconnected as another user");

      // A worker, a backend or a Rust handler may have acted on an event although it failed.
      const mayRepeat = IDEMPOTENT.test(event) && (sender.isChat || readyDueIn > 0);
      // The connection keeps the order of requests that are sent only once.
      if (!mayRepeat) startNext();
      const args = payload === undefined ? [] : [needsMid && sender.isChat ? { ...payload, mid } : payload];
      const [isLost, ack] = await new Promise((resolve) => {
        const timed = socket.timeout(timeLeft(mayRepeat ? RESPONSE_TIMEOUT_MS : Infinity));
        timed.emit(event, ...args, (/** @type {unknown[]} */ ...response) => resolve(response));
      });
      if (!isLost && ack?.ok !== false) return ack;

      user ??= sender.user;
      const { message = "the request was refused", code, retry } = ack?.error ?? {};
      error = isLost
        ? unavailable("no ack arrived, so the request may have taken effect")
        : Object.assign(new Error(message), { code, retry, ack });
      if (!error.retry || !mayRepeat || !sender.isChat) break;
      if (!socket.connected) drops += 1;
      else if (!isLost) await pause(socket, timeLeft(backoffMs(refusals++)));
    }
    throw error;
  } finally {
    startNext();
  }
}
