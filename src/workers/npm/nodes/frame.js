// Frames on the link to a node: see src/docs/reference/worker-protocol.md in moim's repository.
"use strict";

const LENGTH_BYTES = 4;
const FRAME_BYTES_MAX = 64 << 20;

/** @typedef {{ type: string, [field: string]: any }} Message */
/** @typedef {{ json: string, attachments?: Buffer[] }} Payload */

/** @param {Message} message @param {Payload} [payload] */
function encodeFrame(message, { json, attachments = [] } = { json: "" }) {
  const parts = [JSON.stringify(message), json, ...attachments];
  const length = parts.reduce((sum, part) => sum + LENGTH_BYTES + Buffer.byteLength(part), 0);
  if (length > FRAME_BYTES_MAX) throw new RangeError(`moim: an event is ${length} bytes long, but the limit is 64 MiB`);
  const frame = Buffer.allocUnsafe(LENGTH_BYTES + length);
  let at = frame.writeUInt32BE(length);
  for (const part of parts) {
    const size = typeof part === "string" ? frame.write(part, at + LENGTH_BYTES) : part.copy(frame, at + LENGTH_BYTES);
    at = frame.writeUInt32BE(size, at) + size;
  }
  return frame;
}

/** @param {Buffer} frame @returns {[Message, Payload]} */
function decodeFrame(frame) {
  const parts = [];
  for (let at = 0; at < frame.length;) {
    const end = at + LENGTH_BYTES + frame.readUInt32BE(at);
    parts.push(frame.subarray(at + LENGTH_BYTES, end));
    at = end;
  }
  // Attachments are copied, because the program may keep them, and the chunk holds the events of other clients.
  return [
    JSON.parse(parts[0].toString()),
    { json: parts[1].toString(), attachments: parts.slice(2).map((part) => Buffer.from(part)) },
  ];
}

class FrameReader {
  /** @type {Buffer[]} */
  #chunks = [];
  #missing = LENGTH_BYTES;

  /** The frames that this chunk completes. @param {Buffer} chunk */
  read(chunk) {
    this.#chunks.push(chunk);
    this.#missing -= chunk.length;
    if (this.#missing > 0) return [];
    const frames = [];
    let rest = this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks);
    for (;;) {
      const end = LENGTH_BYTES + (rest.length < LENGTH_BYTES ? 0 : rest.readUInt32BE());
      this.#missing = end - rest.length;
      if (this.#missing > 0) break;
      frames.push(decodeFrame(rest.subarray(LENGTH_BYTES, end)));
      rest = rest.subarray(end);
    }
    this.#chunks = rest.length > 0 ? [rest] : [];
    return frames;
  }
}

exports.encodeFrame = encodeFrame;
exports.FrameReader = FrameReader;
