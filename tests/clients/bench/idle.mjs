// One process of `idle_crowd.mjs`: idle clients that speak just enough Socket.IO to join a room, answer pings and recover.
import { connect } from "node:net";
import { sleep } from "../harness/wait.mjs";

const { first, end, ports, homes, from, rate, delay } = JSON.parse(process.argv[2]);
const counts = { connected: 0, disconnects: 0, recovered: 0, not_recovered: 0, failed_attempts: 0 };
const connections = new Map(ports.map((port) => [port, 0]));
process.on("message", () => process.send(counts));
process.on("disconnect", () => process.exit());

const HANDSHAKE =
  "GET /socket.io/?EIO=4&transport=websocket HTTP/1.1\r\nHost: moim\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n" +
  "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13\r\n\r\n";

/// A text frame of fewer than 65,536 bytes. Its mask is zero.
function frame(text) {
  const length = text.length < 126 ? [0x80 | text.length] : [0xfe, text.length >> 8, text.length & 0xff];
  return Buffer.concat([Buffer.from([0x81, ...length, 0, 0, 0, 0]), Buffer.from(text)]);
}

/// Calls `hear` with each whole frame of `bytes`, and returns the rest.
function frames(bytes, hear) {
  while (bytes.length >= 2) {
    const start = bytes[1] === 126 ? 4 : 2;
    const stop = bytes.length < start ? Infinity : start + (start === 4 ? bytes.readUInt16BE(2) : bytes[1]);
    if (bytes.length < stop) break;
    hear(bytes[0] === 0x81 ? bytes.toString("utf8", start, stop) : "close");
    bytes = bytes.subarray(stop);
  }
  // A copy, so that an idle client does not hold the buffer of its last read.
  return Buffer.from(bytes);
}

/// Source ports are counted up, because the kernel's search for a free one takes longer than the node's whole work.
let lastPort = 0;
const nextPort = () => 10_000 + (lastPort++ % 55_000);

/// The port with the fewest connections, as a balancer chooses it.
const leastBusyBesides = (last) =>
  ports.filter((port) => port !== last).sort((a, b) => connections.get(a) - connections.get(b))[0] ?? last;

/// Connects a client to its next node, and again whenever the connection ends.
function attempt(client) {
  const socket = connect({
    host: "127.0.0.1",
    port: client.port,
    localAddress: from,
    localPort: nextPort(),
    noDelay: true,
  });
  connections.set(client.port, connections.get(client.port) + 1);
  let [rest, isIn] = [undefined, false];
  const enter = () => ([isIn, counts.connected] = [true, counts.connected + 1]);
  const hear = (packet) => {
    if (packet === "close") socket.destroy();
    else if (packet === "2") socket.write(frame("3"));
    else if (packet.startsWith("0")) socket.write(frame(`40${JSON.stringify(client.auth)}`));
    else if (packet.startsWith("40")) client.auth.pid = JSON.parse(packet.slice(2)).pid;
    else if (packet.startsWith("431")) packet.includes('"ok":true') ? enter() : socket.destroy();
    else if (packet.startsWith("42")) {
      const [name, body, offset] = JSON.parse(packet.slice(2));
      client.auth.offset = offset ?? client.auth.offset;
      if (name !== "ready") return;
      if (client.wasIn) counts[body.recovered ? "recovered" : "not_recovered"] += 1;
      if (body.rooms.length > 0) enter();
      else socket.write(frame(`421["join","${client.room}"]`));
    }
  };
  socket.write(HANDSHAKE);
  socket.on("data", (data) => {
    if (!rest && !data.includes("HTTP/1.1 101")) return socket.destroy();
    rest = frames(rest ? Buffer.concat([rest, data]) : data.subarray(data.indexOf("\r\n\r\n") + 4), hear);
  });
  socket.on("error", () => {}); // the connection is closed after it
  socket.on("close", () => {
    if (isIn) Object.assign(counts, { connected: counts.connected - 1, disconnects: counts.disconnects + 1 });
    else if (rest) counts.failed_attempts += 1;
    client.wasIn ||= isIn;
    connections.set(client.port, connections.get(client.port) - 1);
    setTimeout(
      () => attempt(Object.assign(client, { port: leastBusyBesides(client.port) })),
      delay * (0.5 + (client.number % 1000) / 1000),
    );
  });
}

for (let [number, begun] = [first, performance.now()]; number < end; number++) {
  const early = begun + ((number - first) * 1000) / rate - performance.now();
  if (early > 0) await sleep(early);
  attempt({
    number,
    port: homes[number % homes.length],
    room: `room-${Math.floor(number / 10)}`,
    auth: { user: `user-${number}` },
  });
}
