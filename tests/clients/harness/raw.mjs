// A WebSocket client that can misbehave: it can stop reading, or send half a frame.
import { randomBytes } from "node:crypto";
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { secretsIn } from "./secrets.mjs";
import { eventually } from "./wait.mjs";

const CONTINUATION = 0;
export const TEXT = 1;
export const CLOSE = 8;

function sized(length) {
  if (length < 126) return Buffer.from([0x80 | length]);
  const size = Buffer.alloc(length < 65_536 ? 3 : 9);
  size[0] = 0x80 | (length < 65_536 ? 126 : 127);
  size.writeUIntBE(length, size.length - (length < 65_536 ? 2 : 4), length < 65_536 ? 2 : 4);
  return size;
}

/// A masked text frame. `first` and `last` give its position in a fragmented message.
export function frame(text, { first = true, last = true } = {}) {
  const payload = Buffer.from(text);
  const mask = randomBytes(4);
  const firstByte = (last ? 0x80 : 0) | (first ? TEXT : CONTINUATION);
  return Buffer.concat([Buffer.from([firstByte]), sized(payload.length), mask, payload.map((byte, i) => byte ^ mask[i % 4])]);
}

/// Parses one frame at the start of `buffer` as `{ opcode, payload, size }`. Null if it is not complete yet.
export function parse(buffer) {
  if (buffer.length < 2) return null;
  let length = buffer[1] & 0x7f;
  let start = 2;
  if (length === 126) {
    if (buffer.length < 4) return null;
    length = buffer.readUInt16BE(2);
    start = 4;
  } else if (length === 127) {
    if (buffer.length < 10) return null;
    length = Number(buffer.readBigUInt64BE(2));
    start = 10;
  }
  const size = start + length;
  return buffer.length < size ? null : { opcode: buffer[0] & 0x0f, payload: buffer.subarray(start, size), size };
}

export class Raw {
  /// Opens an Engine.IO session over WebSocket, without a CONNECT.
  static async open(port, options) {
    const raw = Raw.dial(port, "");
    const open = () => raw.packets.some((packet) => packet.startsWith("0{"));
    try {
      await eventually("OPEN", () => open() || raw.closed, { every: 5, ...options });
      if (!open()) throw new Error("refused");
    } catch (error) {
      raw.destroy();
      throw error;
    }
    return raw;
  }

  /// A session that began with long-polling goes on over a WebSocket.
  static async upgrade(port, sid) {
    const raw = Raw.dial(port, `&sid=${sid}`);
    raw.send("2probe");
    await raw.next((packet) => packet === "3probe");
    raw.send("5");
    return raw;
  }

  static dial(port, query) {
    const raw = new Raw();
    Object.assign(raw, { packets: [], closed: false, rest: Buffer.alloc(0), upgraded: false });
    raw.socket = connect({ port, host: "127.0.0.1", noDelay: true });
    raw.socket.on("error", () => {});
    raw.socket.on("close", () => (raw.closed = true));
    raw.socket.on("data", (data) => raw.read(data));
    raw.socket.write(
      `GET /socket.io/?EIO=4&transport=websocket${query} HTTP/1.1\r\n` + "Host: 127.0.0.1\r\nUpgrade: websocket\r\n" +
        `Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${randomBytes(16).toString("base64")}\r\n\r\n`,
    );
    return raw;
  }

  read(data) {
    this.rest = Buffer.concat([this.rest, data]);
    if (!this.upgraded) {
      const end = this.rest.indexOf("\r\n\r\n");
      if (end < 0) return;
      if (!this.rest.subarray(0, end).toString().startsWith("HTTP/1.1 101")) return this.socket.destroy();
      this.upgraded = true;
      this.rest = this.rest.subarray(end + 4);
    }
    for (let found; (found = parse(this.rest)); this.rest = this.rest.subarray(found.size)) {
      if (found.opcode === CLOSE) this.socket.end();
      if (found.opcode !== TEXT) continue;
      const packet = found.payload.toString();
      if (packet === "2") this.send("3"); // Engine.IO's ping
      else {
        this.packets.push(packet);
        if (/^4?0/.test(packet)) secretsIn(packet);
      }
    }
  }

  send(packet) {
    if (!this.socket.destroyed) this.socket.write(frame(packet));
  }

  /// Sends CONNECT to the main namespace and returns `{ sid, pid }`.
  async connect(auth) {
    this.send(`40${JSON.stringify(auth)}`);
    return JSON.parse((await this.next((packet) => packet.startsWith("40{"))).slice(2));
  }

  next(where, options) {
    return eventually("a packet", () => this.packets.find(where), { every: 5, ...options });
  }

  /// Arguments of each event of this name so far.
  events(name) {
    const all = this.packets.filter((packet) => packet.startsWith("42")).map((packet) => JSON.parse(packet.slice(2)));
    return all.filter(([event]) => event === name).map(([, ...args]) => args);
  }

  /// True once the server has read everything that was sent. Linux lists what is under way: both ends of a connection with
  /// their ports, and how much is to be sent and to be read.
  isRead() {
    const port = (number) => `:${number.toString(16).toUpperCase().padStart(4, "0")}`;
    const { localPort, remotePort, writableLength } = this.socket;
    const rows = readFileSync("/proc/net/tcp", "utf8").split("\n").map((line) => line.trim().split(/\s+/));
    const queues = (from, to) => rows.find(([, local, remote]) => local?.endsWith(port(from)) && remote.endsWith(port(to)))[4].split(":").map((size) => parseInt(size, 16));
    return writableLength === 0 && queues(localPort, remotePort)[0] === 0 && queues(remotePort, localPort)[1] === 0;
  }

  stall() {
    this.socket.pause();
  }

  go() {
    this.socket.resume();
  }

  destroy() {
    this.socket.destroy();
  }
}
