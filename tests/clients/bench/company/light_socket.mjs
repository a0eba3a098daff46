// The part of a socket.io-client socket that the client store uses, over a plain TCP connection. It reconnects and recovers as the library
// does with the recommended options. A wave of logins causes millions of presence events, so it skips those without parsing them.
import { EventEmitter } from "node:events";
import { connect } from "node:net";
import { CLOSE, frame } from "../../harness/raw.mjs";
import { WEBSOCKET_HEADERS } from "../../harness/stock_crowd_transports.mjs";
import { RECOMMENDED_OPTIONS } from "../common.mjs";

// Defaults of socket.io-client.
const OPEN_TIMEOUT_MS = 20_000;
const BACKOFF_MAX_MS = 5000;

const END_OF_HEADERS = "\r\n\r\n";
const UPGRADE = ["GET /socket.io/?EIO=4&transport=websocket HTTP/1.1", "Host: 127.0.0.1", ...WEBSOCKET_HEADERS];
const [EVENT, ONLINE, OFFLINE, MEMBERS] = ['42["', '42["online"', '42["offline"', '42["moim:members"'].map((text) =>
  Buffer.from(text),
);
const [QUOTE, SPACE] = Buffer.from('" ');
const NO_BYTES = Buffer.alloc(0);
const readBuffer = Buffer.alloc(1 << 18);

function hasPrefix(bytes, start, prefix) {
  for (let nth = prefix.length - 1; nth >= 0; nth--) if (bytes[start + nth] !== prefix[nth]) return false;
  return true;
}

/** Besides the server's events, it emits `disconnect`, and `ack` with the name of the request and its ack, or none after a timeout. */
export class LightSocket extends EventEmitter {
  connected = false;
  recovered = false;
  /** False once it no longer reconnects. */
  active = true;
  route;
  presenceEvents = 0;
  #options;
  #tcp;
  #unread;
  #isUpgraded;
  #timer;
  #failedAttempts = 0;
  #session = {};
  #pending = new Map();
  #nextId = 0;

  /** `moim:members` is emitted only for `openRoom`, because the store ignores it for other rooms. */
  constructor({ routing, user, openRoom }) {
    super();
    this.#options = { routing, user, quotedRoom: JSON.stringify(openRoom) };
    this.#open();
  }

  onAnyOutgoing() {}

  timeout(ms) {
    return { emit: (event, payload, callback) => this.#request({ event, payload, ms }, callback) };
  }

  /** Ends the session. */
  disconnect() {
    this.active = false;
    clearTimeout(this.#timer);
    if (this.connected) this.#tcp.end(frame("41"));
    else this.#tcp.destroy();
  }

  /** Drops the connection as a network failure would, and stays away until `resume`. */
  suspend() {
    this.active = false;
    this.#tcp.destroy();
  }

  resume() {
    this.active = true;
    this.#open();
  }

  #request({ event, payload, ms }, callback) {
    const id = this.#nextId++;
    const finish = (error, ack) => {
      clearTimeout(timer);
      this.#pending.delete(id);
      callback(error, ack);
      if (this.connected) this.emit("ack", event, ack);
    };
    const timer = setTimeout(() => finish(new Error("timed out")), ms);
    this.#pending.set(id, finish);
    this.#send(`42${id}${JSON.stringify([event, payload])}`);
  }

  #send(packet) {
    this.#tcp.write(frame(packet));
  }

  #open() {
    this.route = this.#options.routing.pick();
    this.#unread = NO_BYTES;
    this.#isUpgraded = false;
    const onread = { buffer: readBuffer, callback: (length) => this.#read(readBuffer.subarray(0, length)) };
    this.#tcp = connect({ host: "127.0.0.1", port: this.route.port, noDelay: true, onread });
    // A "close" event follows every error.
    this.#tcp.on("error", () => {}).on("close", () => this.#onClose());
    this.#tcp.write(UPGRADE.join("\r\n") + END_OF_HEADERS);
    this.#timer = setTimeout(() => this.#tcp.destroy(), OPEN_TIMEOUT_MS);
  }

  #onClose() {
    clearTimeout(this.#timer);
    if (this.connected) {
      this.connected = false;
      this.emit("disconnect", "transport close");
    }
    for (const finish of this.#pending.values()) finish(new Error("disconnected"));
    if (!this.active) return;
    const backoffMs = RECOMMENDED_OPTIONS.reconnectionDelay * 2 ** this.#failedAttempts++ * (0.5 + Math.random());
    this.#timer = setTimeout(() => this.#open(), Math.min(backoffMs, BACKOFF_MAX_MS));
  }

  #read(chunk) {
    const bytes = this.#unread.length > 0 ? Buffer.concat([this.#unread, chunk]) : chunk;
    const consumed = this.#isUpgraded ? this.#readFrames(bytes, 0) : this.#readResponse(bytes);
    this.#unread = consumed < bytes.length ? Buffer.from(bytes.subarray(consumed)) : NO_BYTES;
  }

  /** Returns the number of bytes that it has consumed. */
  #readResponse(bytes) {
    const end = bytes.indexOf(END_OF_HEADERS);
    if (end < 0) return 0;
    this.#isUpgraded = bytes.latin1Slice(0, end).startsWith("HTTP/1.1 101");
    if (this.#isUpgraded) return this.#readFrames(bytes, end + END_OF_HEADERS.length);
    this.#tcp.destroy();
    return bytes.length;
  }

  /** Returns the end of the last complete frame. It allocates nothing for a frame that it skips, unlike `parse` of the harness. */
  #readFrames(bytes, from) {
    let at = from;
    let offsetEnd = 0;
    while (at + 2 <= bytes.length) {
      let length = bytes[at + 1];
      let start = at + 2;
      if (length >= 126) {
        start += length === 126 ? 2 : 8;
        if (start > bytes.length) break;
        length = length === 126 ? bytes.readUInt16BE(start - 2) : bytes.readUInt32BE(start - 4);
      }
      const end = start + length;
      if (end > bytes.length) break;
      if ((bytes[at] & 0x0f) === CLOSE) {
        this.#tcp.destroy();
      } else if (hasPrefix(bytes, start, EVENT)) {
        // The offset is a string after the last argument.
        let last = end - 2;
        while (bytes[last] === SPACE) last -= 1;
        if (bytes[last] === QUOTE) offsetEnd = last;
        this.#onEvent(bytes, start, end);
      } else {
        this.#onPacket(bytes.utf8Slice(start, end));
      }
      at = end;
    }
    if (offsetEnd > 0) this.#session.offset = bytes.latin1Slice(bytes.lastIndexOf(QUOTE, offsetEnd - 1) + 1, offsetEnd);
    return at;
  }

  #onEvent(bytes, start, end) {
    const isMembers = hasPrefix(bytes, start, MEMBERS);
    if (isMembers || hasPrefix(bytes, start, ONLINE) || hasPrefix(bytes, start, OFFLINE)) {
      this.presenceEvents += 1;
      if (!isMembers || !bytes.latin1Slice(start, end).includes(this.#options.quotedRoom)) return;
    }
    const [event, payload] = JSON.parse(bytes.utf8Slice(start + 2, end));
    this.emit(event, payload);
  }

  #onPacket(packet) {
    if (packet.startsWith("43")) {
      const body = packet.indexOf("[");
      this.#pending.get(Number(packet.slice(2, body)))?.(null, JSON.parse(packet.slice(body))[0]);
    } else if (packet === "2") {
      this.#send("3");
    } else if (packet.startsWith("0")) {
      // The library's timeout and backoff end here, before the server has responded to CONNECT.
      clearTimeout(this.#timer);
      this.#failedAttempts = 0;
      this.#send(`40${JSON.stringify({ user: this.#options.user, ...this.#session })}`);
    } else if (packet.startsWith("40")) {
      const { pid } = JSON.parse(packet.slice(2));
      this.recovered = pid !== undefined && pid === this.#session.pid;
      this.#session.pid = pid;
      this.connected = true;
    } else if (/^(1|41|44)/.test(packet)) {
      // The library does not return after DISCONNECT or CONNECT_ERROR.
      this.active &&= packet === "1";
      this.#tcp.destroy();
    }
  }
}
