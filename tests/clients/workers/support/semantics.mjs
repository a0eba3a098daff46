// What a program can observe of its listeners, its values and its connections. Each kind has a namespace: `serve` runs in the
// program, and `observe` in the test, once against plain socket.io and once against a worker.
import { AsyncLocalStorage } from "node:async_hooks";
import { EventEmitter, captureRejectionSymbol } from "node:events";

const fail = async (message) => {
  await null;
  throw new Error(message);
};

/// As MongoDB's ObjectId.
class Id {
  #text;
  constructor(text) {
    this.#text = text;
  }
  toJSON() {
    return this.#text;
  }
}

export const rejections = {
  serve(nsp) {
    const reports = [];
    process.on("unhandledRejection", ({ message }) => reports.push(`unhandled ${message}`));
    nsp.use((socket, next) => {
      // A socket reads this default when it is made, so it holds for the next one.
      EventEmitter.captureRejections = !EventEmitter.captureRejections;
      next();
    });
    nsp.on("connection", (socket) => {
      socket[captureRejectionSymbol] = ({ message }, event, value) =>
        reports.push(`captured ${message} of ${event} ${value}`);
      socket.on("async", async () => await fail("async"));
      socket.once("once", async () => await fail("once"));
      socket.on("returned", () => fail("returned"));
      socket.on("caught", () => {
        const promise = fail("caught");
        promise.catch(({ message }) => reports.push(`own catch ${message}`));
        return promise;
      });
      socket.on("reports", (ack) => setImmediate(() => ack(reports.splice(0).sort())));
    });
  },
  async observe(connect) {
    const seen = [];
    for (const client of [await connect(), await connect()]) {
      for (const event of ["async", "once", "once", "returned", "caught"]) client.socket.emit(event, 7);
      seen.push(await client.request("reports"));
    }
    return seen;
  },
  expected: [
    ["own catch caught", "unhandled async", "unhandled once", "unhandled returned"],
    [
      "captured async of async 7",
      "captured caught of caught 7",
      "captured once of once 7",
      "captured returned of returned 7",
      "own catch caught",
    ],
  ],
};

export const contexts = {
  serve(nsp) {
    const storage = new AsyncLocalStorage();
    nsp.on("connection", (socket) => {
      const { user } = socket.handshake.auth;
      const enter = () => user && storage.enterWith(user);
      socket.use((_event, next) => next(void enter()));
      socket.on("who", async (ack) => ack((await null) ?? storage.getStore() ?? "nobody"));
      socket.on("ask", (ack) => nsp.timeout(60_000).emit("question", () => ack(void enter())));
      socket.on("disconnect", enter);
    });
  },
  async observe(connect) {
    const [admin, guest] = [await connect({ auth: { user: "admin" } }), await connect()];
    for (const client of [admin, guest])
      client.socket.on("question", (...args) => args.find((it) => typeof it === "function")());
    const rounds = Array.from({ length: 50 }, () => Promise.all([admin.request("who"), guest.request("who")]));
    const seen = new Set((await Promise.all(rounds)).map(String));
    await admin.request("ask");
    admin.socket.close();
    return [...seen, await guest.request("who")];
  },
  expected: ["admin,nobody", "nobody"],
};

export const values = {
  serve(nsp) {
    const [room, first, second] = [new Id("65f0"), new Map(), new Map()];
    nsp.on("connection", (socket) => {
      if (!socket.recovered) {
        const until = new Date(4e12);
        Object.assign(socket.data, {
          room,
          until,
          blocked: new Set(["eve"]),
          nested: [{ room, until, names: new Map([[1, /a/]]) }],
          format() {},
        });
        socket.join([room, 2n ** 64n + 1n, first]);
      }
      socket.emit("welcome");
      socket.on("data", (ack) => {
        const {
          until,
          blocked,
          nested: [inner],
        } = socket.data;
        ack([
          socket.data.room,
          until.getTime(),
          blocked.has("eve"),
          inner.room,
          inner.until.getTime(),
          inner.names.get(1).test("a"),
        ]);
      });
      socket.on("count", (ack) => ack(nsp.sockets.size));
      socket.on("leave", (ack) => ack(socket.leave(room)));
      socket.on("send", (ack) => {
        const targets = { constant: room, data: socket.data.room, big: 2n ** 64n + 1n, near: 2n ** 64n, second };
        for (const [name, target] of Object.entries(targets)) nsp.to(target).emit("heard", name);
        ack();
      });
    });
  },
  async observe(connect) {
    const [client, witness] = [await connect(), await connect()];
    await client.received("welcome");
    const look = async () => {
      client.events.length = 0;
      await client.request("send");
      return [await client.request("data"), client.values("heard")];
    };
    const seen = [await look()];
    for (const leaves of [false, true]) {
      await client.drop();
      // Plain socket.io recovers a session rightly only once it has noticed the disconnect.
      await witness.until("the program has noticed the disconnect", async () => (await witness.request("count")) === 1);
      await client.reconnect();
      if (leaves) await client.request("leave");
      seen.push(await look());
    }
    return [[...client.history], ...seen];
  },
  expected: [
    ["new", "lost", "recovered", "lost", "recovered"],
    ...[["constant", "data", "big"], ["constant", "data", "big"], ["big"]].map((heard) => [
      ["65f0", 4e12, true, "65f0", 4e12, true],
      heard,
    ]),
  ],
};

export const connections = {
  serve(nsp) {
    const { engine } = nsp.server;
    const refusals = [];
    engine.opts.allowRequest = (request, done) => done("no", !request._query.refuse);
    engine.on("connection_error", ({ code, message, context }) => refusals.push([code, message, context]));
    nsp.on("connection", (socket) => {
      const { server, id } = socket.conn;
      socket.on("look", (ack) =>
        ack([
          server === engine,
          server.clients[id] === socket.conn,
          server.clientsCount === Object.keys(server.clients).length,
          refusals,
        ]),
      );
    });
  },
  async observe(connect, create) {
    await create({ query: { refuse: 1 }, reconnection: false }).refused();
    return (await connect()).request("look");
  },
  expected: [true, true, true, [[4, "Forbidden", { message: "no" }]]],
};
