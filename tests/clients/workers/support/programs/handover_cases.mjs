// Each `kind` in a handshake is one case of the section "When a client reconnects" in the reference of `handover`.
//
//   isNext   true for the worker that gets the clients
import { logEndings } from "../moves.mjs";
import { config, createIo, serve } from "../runtime.mjs";

class User {}

const never = () => new Promise(() => {});
const fail = () => {
  throw new Error("no database");
};
let saves = 0;
const table = { round: 1 };
const share = (socket) => (socket.table = table);
const addUser = (socket) => (socket.data.user = Object.assign(new User(), { rights: ["read", "write"] }));
const addDate = (socket) => (socket.user = { until: new Date(0) });
const enterOwnRoom = (socket) => socket.join("one session");

/// `first` runs for a new socket, and `login` at that event. `middleware` and `connection` run only for a moved socket.
const KINDS = {
  "save declines": { save: () => false },
  "save throws": { save: fail },
  "save returns a promise": { save: () => Promise.resolve(1) },
  "save returns an instance": { save: () => ({ cart: { owner: new User() } }) },
  "data is an instance": { login: (socket) => (socket.data = new User()) },
  "state of 5 MiB": { save: () => "x".repeat(5 << 20) },
  "state of 3 MiB": { save: () => "x".repeat(3 << 20), restore: (_socket, saved) => saved.length === 3 << 20 },
  "state changes": { save: () => ++saves },
  "middleware refuses": { middleware: () => new Error("token expired") },
  "middleware ends other sessions": {
    first: enterOwnRoom,
    middleware: () => void io.in("one session").disconnectSockets(true),
  },
  "engine ends other sessions": { first: (socket) => socket.join("one connection") },
  "middleware hangs": { middleware: never },
  "middleware changes data": {
    login: (socket) => (socket.data.role = "guest"),
    middleware: (socket) => void (socket.data.role = "admin"),
  },
  "middleware joins": { middleware: (socket) => void socket.join("lobby") },
  "middleware joins with socketsJoin": { middleware: (socket) => void io.in(socket.id).socketsJoin("lobby") },
  "handler disconnects": { connection: (socket) => socket.disconnect() },
  "handler hangs": { connection: never },
  "handler changes data": {
    login: (socket) => (socket.data.score = 7),
    connection: (socket) => (socket.data.score = 0),
  },
  "handler sets a deleted key": {
    first: (socket) => (socket.data.trial = true),
    login: (socket) => delete socket.data.trial,
    connection: (socket) => (socket.data.trial = true),
  },
  "handler joins": {
    first: (socket) => socket.join("lobby"),
    login: (socket) => socket.leave("lobby"),
    connection: (socket) => socket.join("lobby"),
  },
  "handler repeats itself": { first: enter, connection: enter },
  "restore declines": { restore: () => false },
  "restore declines without onRelease": { restore: () => false, hasOnRelease: false },
  "restore throws": { restore: async () => fail() },
  "restore disconnects": { restore: (socket) => void socket.disconnect() },
  "restore hangs": { restore: never },
  "restore changes the state": { login: (socket) => (socket.data.score = 7), restore: enter },
  "restore repeats the login": { login: logIn, restore: logIn },
  "listener comes late": { login: listen, restore: (socket) => void setTimeout(listen, 50, socket) },
  "listener is lost": { login: listen },
  "second listener is lost": { login: (socket) => socket.on("worker", () => {}) },
  "onAny is lost": { login: (socket) => socket.onAny(() => {}) },
  "use is lost": { login: (socket) => socket.use((_event, next) => next()) },
  "property is lost": { login: (socket) => (socket.user = "ada") },
  "client is lost": { login: (socket) => (socket.client.user = "ada") },
  "conn is lost": { login: (socket) => (socket.conn.user = "ada") },
  "request is lost": { login: (socket) => (socket.request.user = "ada") },
  "handshake is lost": { login: (socket) => (socket.handshake.user = "ada") },
  "instance is lost": { login: (socket) => (socket.data.user = new User()) },
  "value is outdated": {
    first: (socket) => (socket.role = "admin"),
    login: (socket) => (socket.role = "guest"),
    connection: (socket) => (socket.role = "admin"),
  },
  "field is outdated": {
    first: (socket) => (socket.user = { role: "admin" }),
    login: (socket) => (socket.user.role = "guest"),
    connection: (socket) => (socket.user = { role: "admin" }),
  },
  "field of an instance is outdated": {
    first: addUser,
    login: (socket) => socket.data.user.rights.pop(),
    connection: addUser,
  },
  "date is outdated": { first: addDate, login: (socket) => socket.user.until.setTime(1), connection: addDate },
  "index 0 is lost": { login: (socket) => (socket.player = 0) },
  "shared object has changed": { first: share, login: () => table.round++, connection: share },
  "shared object has changed too": { first: share, connection: share },
  "empty properties are lost": {
    login: (socket) => Object.assign(socket, { isMuted: false, tabs: [], seen: new Set() }),
  },
};

function enter(socket) {
  socket.data.score = 0;
  socket.join("lobby");
}

function listen(socket) {
  socket.on("news", () => {});
}

function logIn(socket) {
  socket.user = socket.client.user = "ada";
  socket.data.user = new User();
  listen(socket);
}

/// The engine cannot tell a moved client, so the next worker treats only the first request of each kind as one.
const seen = new Set();
const isMoved = ({ headers }, kind) =>
  config.isNext && headers.kind === kind && !seen.has(kind) && Boolean(seen.add(kind));
const kindOf = (socket) => KINDS[socket.handshake.auth.kind] ?? {};

const io = createIo({ allowRequest: (request, done) => done(null, !isMoved(request, "allowRequest refuses")) });
io.engine.use((request, _response, next) =>
  next(void (isMoved(request, "engine ends other sessions") && io.in("one connection").disconnectSockets(true))),
);
io.engine.use(
  (request, _response, next) =>
    isMoved(request, "engine hangs") ||
    next(isMoved(request, "engine refuses") ? new Error("session expired") : undefined),
);

for (const name of config.isNext ? ["/", "/second"] : ["/", "/second", "/removed"]) {
  io.of(name).use(async (socket, next) => next(socket.moved ? await kindOf(socket).middleware?.(socket) : undefined));
  io.of(name).on("connection", (socket) => {
    const kind = kindOf(socket);
    logEndings(socket, kind);
    socket.on("worker", (ack) => ack(config.name));
    socket.on("login", (ack) => {
      kind.login?.(socket);
      ack();
    });
    socket.on("hang", never);
    socket.on("ask", () => socket.emit("ignored", () => {}));
    // The signal comes from here, because a worker forgets an ack that has been missing for a long time.
    socket.on("stop without ack", () => process.kill(process.pid, "SIGTERM"));
    return (socket.moved ? kind.connection : kind.first)?.(socket);
  });
}
await serve(io, {
  handover: {
    save: (socket) => kindOf(socket).save?.(),
    restore: (socket, saved) => kindOf(socket).restore?.(socket, saved),
    version: config.version,
  },
});
