// The clients of `app.mjs` and of its port. Each scene returns everything that they saw.
import { createHash } from "node:crypto";
import { Client, closeAll } from "../../harness/client.mjs";
import { Proxy } from "../../harness/proxy.mjs";
import { PATIENCE, eventually, within } from "../../harness/wait.mjs";

const plain = (arg) =>
  Buffer.isBuffer(arg) ? `${arg.length} bytes ${createHash("sha1").update(arg).digest("hex")}` : arg;

export class Player extends Client {
  constructor(url, user, options) {
    super(url, { user, auth: { token: `t-${user}` }, reconnection: false, ...options });
    this.socket.on("connect_error", ({ data }) => this.log.at(-1).args.push(data));
  }

  static async enter(url, user, options) {
    const player = new Player(url, user, options);
    player.socket.on("ask", (_, answer) => answer(user));
    await player.next("welcome");
    return player;
  }

  /// Emits an event, and returns all arguments of its ack, which is in the log too.
  call(event, ...args) {
    return new Promise((resolve, reject) => {
      this.socket.timeout(PATIENCE).emit(event, ...args, (error, ...answer) => {
        if (error) return reject(new Error(`${this.user}: ${event}: ${error.message}`));
        this.log.push({ event: `ack of ${event}`, args: answer });
        resolve(answer);
      });
    });
  }

  gone() {
    return eventually(`${this.user} is disconnected`, () => this.socket.disconnected, { every: 2 });
  }

  async returnTo(url) {
    await this.gone();
    const before = this.events("welcome").length;
    this.manager.uri = url;
    this.socket.connect();
    await eventually(`${this.user} is back`, () => this.events("welcome").length > before, { every: 2 });
  }

  /// The log without moim's own events and offsets, and without the events whose number is left to chance.
  seen() {
    const isArgument = (arg) => typeof arg !== "function" && !(typeof arg === "string" && arg.startsWith("m1."));
    const events = this.log.filter(({ event }) => !/^(moim:.*|ready|cursor)$/.test(event));
    return events.map(({ event, args }) => [event, ...args.filter(isArgument).map(plain)]);
  }
}

/// Returns a function that waits until these players have everything that the events of one of them have caused so far.
function marker() {
  let marks = 0;
  return async (from, ...others) => {
    const mark = ++marks;
    from.socket.emit("mark", mark);
    for (const player of [from, ...others]) await player.next("mark", (n) => n === mark);
  };
}

/// Uses each handler. `urls` are those of three nodes, or three times the same.
export async function tour(urls) {
  const settle = marker();
  const refused = [
    new Player(urls[0], "nobody", { auth: { token: "guess" } }),
    new Player(urls[0], "mallory"),
    new Player(urls[0], "gatecrasher", { ns: "/table/vip", auth: {} }),
  ];
  for (const player of refused) await player.next("connect_error");
  const guests = await Promise.all(
    ["/game", "/table/oak", "/table/vip"].map((ns) => Player.enter(urls[1], ns, { ns })),
  );
  await guests[2].next("champagne");
  const early = new Player(urls[0], "early");
  early.socket.emit("twice");
  await early.next("second");
  early.socket.emit("kick", early.socket.id);
  await early.gone();

  const ada = await Player.enter(urls[0], "ada", { query: { lang: "ko" }, extraHeaders: { cookie: "taste=sweet" } });
  const bob = await Player.enter(urls[1], "bob", { transports: ["polling"] });
  const eve = await Player.enter(urls[2], "eve");
  const all = [ada, bob, eve];
  for (const args of [["e2", "e4"], ["e2"], ["e2", "e4", { urgent: true }]]) await ada.call("move", ...args);
  await ada.call("step", { from: "e2", to: "e4", piece: "pawn" });
  for (const event of ["handshake", "shapes", "ask me", "ask all"]) await ada.call(event);
  for (const event of ["forbidden", "unknown", "to game"]) ada.socket.emit(event, 1, [2]);
  await guests[0].next("news");
  await eventually("a volatile event arrives", () => ada.socket.emit("cursor") && eve.events("cursor").length);
  for (const size of [100, 100_000, 999_000, 999_000, 999_000]) ada.socket.emit("picture", Buffer.alloc(size, "png"));
  await settle(...all);

  for (const player of all) await player.call("join", "oak");
  await eve.call("join", "away");
  await bob.call("team", "red");
  await ada.call("who", "oak");
  for (let n = 0; n < 200; n++) ada.socket.emit("say", "oak", n);
  await ada.call("shout", "oak", "not for those away");
  await ada.call("shout", bob.socket.id, "for bob");
  await settle(...all);
  await ada.call("gather", "oak");
  await ada.call("scatter", "away");
  await bob.call("leave", "oak");
  for (const player of all) await player.call("me");
  for (const room of ["hall", "oak"]) await ada.call("shout", room, room);
  await fetch(`${urls[0]}/announce`);
  await settle(...all);

  await ada.call("join", "watchers");
  ada.socket.emit("kick", "away");
  await ada.next("offline", (user) => user === "eve");
  bob.socket.disconnect();
  await ada.next("offline", (user) => user === "bob");
  const closed = new Promise((resolve) => ada.socket.on("disconnect", (_, details) => resolve(details.context.code)));
  ada.socket.emit("picture", Buffer.alloc(2_000_001));
  ada.log.push({ event: "closed with", args: [await within(PATIENCE, "a packet that is too large", closed)] });
  closeAll();
  return Object.fromEntries([...refused, ...guests, early, ...all].map((player) => [player.user, player.seen()]));
}

/// A client that follows Socket.IO's guide, and joins nothing again when it is recovered. `interrupt` ends its connection to
/// `from` as soon as it has its last ack, and it returns to `to`.
export async function comeback({ from, to, interrupt, transports = ["websocket"] }) {
  const settle = marker();
  const [ada, bob] = [await Player.enter(from, "ada", { transports }), await Player.enter(to, "bob")];
  const [id, isAda] = [ada.socket.id, (user) => user === "ada"];
  await bob.call("join", "watchers");
  for (const room of ["elm", "ash"]) await ada.call("join", room);
  await bob.call("gather", "elm");
  await bob.call("shout", "elm", "before");
  await settle(bob, ada);
  await Promise.all([ada.call("leave", "ash"), ada.call("team", "red"), ada.call("join", "oak")]);
  await interrupt(ada, () => bob.next("offline", isAda));
  for (const room of ["oak", "ash", "hall"]) await bob.call("shout", room, `missed in ${room}`);
  await bob.call("shout", id, "missed by id");
  bob.socket.emit("picture", Buffer.from("missed"));
  await settle(bob);
  await ada.returnTo(to);
  const me = await ada.call("me");
  for (const room of ["oak", "ash", "hall"]) await bob.call("shout", room, `after in ${room}`);
  await settle(bob, ada);
  // Each event has one argument. Node.js adds an offset to all of them.
  const events = ada
    .seen()
    .filter(([event]) => event !== "mark")
    .map(([event, first]) => `${event}: ${first}`);
  const saw = { recovered: ada.socket.recovered, sameId: ada.socket.id === id, me, events };
  // The room of watchers has to be quiet for the next scene.
  const before = bob.events("offline", isAda).length;
  ada.close();
  await eventually("ada has left", () => bob.events("offline", isAda).length > before);
  bob.close();
  return saw;
}

/// Thirty phones change their network, and the server hears nothing of their old connections' end. Returns how many of them
/// the app has in its own list afterwards.
export async function phones(url) {
  const network = await Proxy.start({ target: Number(new URL(url).port) });
  try {
    const all = await Promise.all(
      Array.from({ length: 30 }, (_, n) => Player.enter(`http://127.0.0.1:${network.port}`, `phone${n}`)),
    );
    network.link().hold();
    for (const phone of all) phone.dropTransport();
    await Promise.all(all.map((phone) => phone.returnTo(url)));
    const online = await Promise.all(all.map((phone) => phone.call("online")));
    return online.filter(([isListed]) => isListed).length;
  } finally {
    closeAll();
    await network.close();
  }
}
