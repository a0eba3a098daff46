// Lightweight transports for socket.io-client, so that a crowd's own CPU time does not dominate a benchmark.
//
// They replace only Node.js's HTTP client and the `ws` package, with plain TCP sockets. The handshake, upgrade, backoff, retries and
// recovery remain the library's. Like its own transports under Node.js, they open a connection for each request. They support neither
// TLS nor binary packets.
import { randomBytes } from "node:crypto";
import { connect } from "node:net";
import { Fetch, WebSocket } from "socket.io-client";
import { CLOSE, TEXT, frame, parse } from "./raw.mjs";

const END_OF_HEADERS = "\r\n\r\n";
export const WEBSOCKET_HEADERS = [
  "Connection: Upgrade",
  "Upgrade: websocket",
  "Sec-WebSocket-Version: 13",
  `Sec-WebSocket-Key: ${randomBytes(16).toString("base64")}`,
];
/** A masked frame without a payload. */
const CLOSE_FRAME = Buffer.from([0x80 | CLOSE, 0x80, 0, 0, 0, 0]);
const readBuffer = Buffer.alloc(65_536);

/** Sends a request on a new connection, and returns the socket. `onBytes` gets all bytes so far, and returns those to keep. */
function sendRequest({ method, uri, headers, body = "" }, onBytes) {
  const { host, hostname, port, pathname, search } = new URL(uri);
  let unread = Buffer.alloc(0);
  const callback = (length) => {
    unread = onBytes(Buffer.concat([unread, readBuffer.subarray(0, length)]));
  };
  const socket = connect({ host: hostname, port, noDelay: true, onread: { buffer: readBuffer, callback } });
  const head = [`${method} ${pathname}${search} HTTP/1.1`, `Host: ${host}`, ...headers].join("\r\n");
  socket.write(head + END_OF_HEADERS + body);
  // A "close" event follows every error.
  return socket.on("error", () => {});
}

/** Returns undefined until the headers are complete. */
function parseResponse(bytes) {
  const end = bytes.indexOf(END_OF_HEADERS);
  if (end < 0) return undefined;
  const head = bytes.toString("latin1", 0, end);
  return {
    status: Number(head.split(" ", 2)[1]),
    contentLength: Number(head.match(/^content-length: (\d+)/im)?.[1]),
    body: bytes.subarray(end + END_OF_HEADERS.length),
  };
}

class LightPolling extends Fetch {
  doPoll() {
    this.#request({ method: "GET", headers: [] }, (text) => this.onData(text));
  }

  doWrite(body, onWritten) {
    const headers = ["Content-Type: text/plain;charset=UTF-8", `Content-Length: ${Buffer.byteLength(body)}`];
    this.#request({ method: "POST", headers, body }, onWritten);
  }

  #request({ method, headers, body }, onSuccess) {
    let hasSucceeded = false;
    const request = { method, uri: this.uri(), headers: [...headers, "Connection: close"], body };
    const socket = sendRequest(request, (bytes) => {
      const response = parseResponse(bytes);
      hasSucceeded = response?.status === 200 && response.body.length === response.contentLength;
      if (hasSucceeded) onSuccess(String(response.body));
      return bytes;
    });
    socket.on("close", () => hasSucceeded || this.onError("polling error"));
  }
}

class LightWebSocket extends WebSocket {
  #tcp;
  #isUpgraded = false;

  doOpen() {
    const request = { method: "GET", uri: this.uri(), headers: WEBSOCKET_HEADERS };
    this.#tcp = sendRequest(request, (bytes) =>
      this.#isUpgraded ? this.#readFrames(bytes) : this.#readResponse(bytes),
    );
    this.#tcp.on("close", () => (this.#isUpgraded ? this.onClose() : this.onError("websocket error")));
  }

  doWrite(_packet, text) {
    this.#tcp.write(frame(text));
  }

  doClose() {
    if (!this.#isUpgraded) this.#tcp.destroy();
    else if (this.#tcp.writable) this.#tcp.end(CLOSE_FRAME);
  }

  #readResponse(bytes) {
    const response = parseResponse(bytes);
    if (!response) return bytes;
    if (response.status !== 101) {
      this.#tcp.destroy();
      return bytes;
    }
    this.#isUpgraded = true;
    this.onOpen();
    return this.#readFrames(response.body);
  }

  #readFrames(bytes) {
    let unread = bytes;
    for (let found; (found = parse(unread)); unread = unread.subarray(found.size)) {
      if (found.opcode === TEXT) this.onData(String(found.payload));
      if (found.opcode === CLOSE) this.doClose();
    }
    return unread;
  }
}

export const LIGHT_TRANSPORTS = { polling: LightPolling, websocket: LightWebSocket };
