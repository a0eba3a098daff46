// A stand-in for a client library, driven by one of `profiles.mjs`.
//
// It sends the library's requests and frames, and reconnects only after the endings that the library notices. After any other ending
// it sets `failure` and stays disconnected, so a test fails at once where the library would hang.
import { randomBytes } from "node:crypto";
import { EventEmitter, once } from "node:events";
import { request } from "node:http";
import { buffer } from "node:stream/consumers";
import { gunzipSync } from "node:zlib";
import { CLOSE, TEXT, frame, parse } from "./raw.mjs";
import { secretsIn } from "./secrets.mjs";

const RECONNECT_DELAY_MS = 100;

/// One Engine.IO session. It emits "packet" for each Socket.IO packet, and "end" once, with the name of the ending.
class Connection extends EventEmitter {
  sockets = new Set();
  /// Promise of the last write. Writes are chained, because Engine.IO allows one POST at a time.
  written = Promise.resolve();

  constructor(profile, port, transport) {
    super();
    Object.assign(this, { profile, port, transport });
  }

  async open(connectPacket) {
    if (this.transport === "websocket") {
      this.once("open", () => this.send(connectPacket()));
      return this.dial();
    }
    await this.poll();
    const steps = {
      connect: () => this.send(connectPacket()),
      pong: () => this.send("3"),
      poll: () => {
        this.polling = this.pollUntilPaused();
      },
      probe: async () => {
        await this.dial();
        this.write("2probe");
        await once(this, "probed");
      },
      pause: () => {
        this.paused = true;
        return this.polling;
      },
      upgrade: async () => {
        if (!this.websocket) await this.dial();
        await this.enqueue(() => {
          Object.assign(this, { paused: true, transport: "websocket" });
          this.write("5");
        });
      },
    };
    for (const step of this.profile.steps) if (!this.ended) await steps[step]();
  }

  request(transport, method, extraHeaders) {
    const { profile, port, sid } = this;
    const values = { transport, sid: sid ? `&sid=${sid}` : "", host: `127.0.0.1:${port}` };
    const fill = (template) => template.replace(/\{(\w+)\}/g, (_, name) => values[name]);
    const query = fill((transport === "polling" && profile.pollingQuery) || profile.query);
    const headers = Object.fromEntries(
      Object.entries({ ...profile.headers, ...extraHeaders }).map(([name, value]) => [name, fill(value)]),
    );
    const sent = request({ host: "127.0.0.1", port, method, path: `/socket.io/?${query}`, headers, agent: false });
    return sent.on("socket", (socket) => (this.ended ? socket.destroy() : this.sockets.add(socket)));
  }

  /// Body of the response to a long-polling request. Any status but 200 is an error.
  async fetch(method, body) {
    const response = await new Promise((resolve, reject) => {
      this.request("polling", method).on("response", resolve).on("error", reject).end(body);
    });
    const bytes = await buffer(response);
    if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}`);
    const gzip = response.headers["content-encoding"] === "gzip" && this.profile.headers["Accept-Encoding"];
    return String(gzip ? gunzipSync(bytes) : bytes);
  }

  async poll() {
    for (const packet of (await this.fetch("GET")).split("\x1e")) this.receive(packet);
  }

  async pollUntilPaused() {
    try {
      while (!this.paused && !this.ended) await this.poll();
    } catch (error) {
      if (this.transport === "polling") this.end(error.message);
    }
  }

  dial() {
    const key = randomBytes(16).toString("base64");
    const headers = {
      Connection: "Upgrade",
      Upgrade: "websocket",
      "Sec-WebSocket-Version": "13",
      "Sec-WebSocket-Key": key,
    };
    return new Promise((resolve, reject) => {
      this.request("websocket", "GET", { ...headers, ...this.profile.websocketHeaders })
        .on("upgrade", (_, socket, head) => resolve(this.readFrames(socket, head)))
        .on("response", ({ statusCode }) => reject(new Error(`status ${statusCode}`)))
        .on("error", reject)
        .end();
    });
  }

  readFrames(socket, head) {
    this.websocket = socket.setNoDelay();
    const end = (ending) => this.end(this.transport === "websocket" ? ending : "failed upgrade");
    let unread = Buffer.alloc(0);
    const read = (data) => {
      unread = Buffer.concat([unread, data]);
      for (let found; (found = parse(unread)); unread = unread.subarray(found.size)) {
        if (found.opcode === CLOSE) end("closeFrame");
        if (found.opcode === TEXT) this.receive(String(found.payload));
      }
    };
    for (const event of ["end", "error"]) socket.on(event, () => end("tcpEnd"));
    socket.on("data", read);
    read(head);
  }

  receive(packet) {
    if (this.ended) return;
    secretsIn(packet);
    if (packet[0] === "0") {
      this.sid = JSON.parse(packet.slice(1)).sid;
      this.emit("open");
    } else if (packet === "1") this.end("closePacket");
    else if (packet === "2") this.send("3");
    else if (packet === "3probe") this.emit("probed");
    else if (packet[0] === "4") this.emit("packet", packet);
  }

  send(packet) {
    return this.enqueue(() => (this.transport === "websocket" ? this.write(packet) : this.fetch("POST", packet)));
  }

  enqueue(write) {
    this.written = this.written.then(() => this.ended || write()).catch((error) => this.end(error.message));
    return this.written;
  }

  write(packet) {
    const fragments = this.profile.fragments(packet);
    fragments.forEach((text, i) =>
      this.websocket.write(frame(text, { first: i === 0, last: i === fragments.length - 1 })),
    );
  }

  end(ending) {
    if (this.ended) return;
    this.ended = true;
    for (const socket of this.sockets) socket.destroy();
    this.emit("end", ending);
  }
}

export class ProfileClient {
  /// Payloads of the `ready` and `message` events, and the names of all endings, in their order.
  readies = [];
  messages = [];
  endings = [];
  /// Reason why the library would not work from here on.
  failure;

  /// `port` and `token` are functions, which are called for each connection.
  constructor(profile, { port, token }) {
    Object.assign(this, { profile, port, token });
    this.connect();
  }

  /// True if the current connection has got its `ready`, and is a WebSocket.
  get connected() {
    return !this.connection.ended && this.isReady && this.connection.transport === "websocket";
  }

  connect() {
    const { profile } = this;
    const isFirstSession = this.readies.length === 0;
    const connection = new Connection(profile, this.port(), profile.transports[isFirstSession ? "first" : "later"]);
    Object.assign(this, { connection, isFirstSession, failure: undefined, hasConnectReply: false, isReady: false });
    connection.on("packet", (packet) => this.receive(packet)).on("end", (ending) => this.onEnd(ending));
    const session = profile.recovers ? { pid: this.pid, offset: this.offset } : {};
    const connectPacket = () =>
      profile.connectPrefix + JSON.stringify({ token: this.token(), ...profile.auth, ...session });
    connection.open(connectPacket).catch((error) => connection.end(error.message));
  }

  receive(packet) {
    if (/^4[14]/.test(packet)) return this.fail(`stops after the packet ${packet}`);
    if (packet.startsWith("40")) {
      this.hasConnectReply = true;
      this.pid = JSON.parse(packet.slice(2)).pid;
      if (this.pid && this.profile.failsOnRecovery) this.fail("fails with a pid and offsets");
    } else if (packet.startsWith("42")) {
      const [event, ...args] = JSON.parse(packet.slice(2));
      if (typeof args.at(-1) === "string") this.offset = args.at(-1);
      if (event === "message") this.messages.push(args[0]);
      if (event === "ready") {
        this.readies.push(args[0]);
        this.isReady = true;
      }
    }
  }

  onEnd(ending) {
    this.endings.push(ending);
    const early = this.connection.sid !== undefined && !this.hasConnectReply;
    for (const name of early ? [ending, "beforeConnectReply"] : [ending]) {
      // Endings that no profile names are failed requests. The stand-in retries those.
      const reaction = this.profile.endings[name] ?? "reconnects";
      if (reaction !== "reconnects") return this.fail(`${reaction} after ${name}`);
    }
    // A failed upgrade leaves a library on long-polling. Only the first session's counts, because a restart may interrupt later ones.
    if (ending === "failed upgrade" && this.isFirstSession) return this.fail("cannot upgrade");
    this.timer = setTimeout(() => this.connect(), RECONNECT_DELAY_MS);
  }

  emit(event, payload) {
    return this.connection.send(`42${JSON.stringify([event, payload])}`);
  }

  fail(reason) {
    this.failure = reason;
    this.close();
  }

  close() {
    clearTimeout(this.timer);
    this.connection.removeAllListeners().end();
  }

  /// Ends the session with a DISCONNECT packet, so that the server does not wait for the client's return.
  async disconnect() {
    await this.connection.send("41");
    this.close();
  }
}
