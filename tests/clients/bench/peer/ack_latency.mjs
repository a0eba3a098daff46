// Measures the ack of a message in round trips between the nodes. The divisor is the nominal round trip, so the figure includes
// the time of disks, processors and the proxy.
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { io } from "socket.io-client";
import { PATIENCE, sleep, within } from "../../harness/wait.mjs";
import { median } from "../common.mjs";

/// Messages a second of the load, which all three nodes send.
const LOAD_RATE = 1000;
/// Seconds by which the load outlasts the probes, at both ends.
const LOAD_MARGIN = 1;

/// Calls `request` for some seconds, and returns its median time in ms. The pause lets the nodes finish the previous request. It is
/// random, because a request that follows an ack at a fixed distance always meets the same phase of a batch.
async function medianLatency(request, seconds, roundTrip) {
  const [times, end] = [[], performance.now() + seconds * 1000];
  while (performance.now() < end) {
    const start = performance.now();
    await request();
    times.push(performance.now() - start);
    await sleep((1 + 2 * Math.random()) * Math.max(roundTrip, 10));
  }
  return median(times);
}

/// Returns the time in ms that one byte takes through the proxy and back.
async function measureLink(stack) {
  const echo = createServer((socket) => socket.on("error", () => {}).pipe(socket)).listen(0, "127.0.0.1");
  await once(echo, "listening");
  const socket = connect(await stack.delayed(echo.address().port), "127.0.0.1");
  try {
    return await medianLatency(() => socket.write("x") && once(socket, "data"), 0.5, 0);
  } finally {
    socket.destroy();
    echo.close();
  }
}

/// Returns the median ack of a new client of `url` in a room of its own, in round trips.
async function probe(url, seconds, roundTrip) {
  const room = `probe-${crypto.randomUUID()}`;
  const socket = io(url, { auth: { user: room }, transports: ["websocket"], forceNew: true, reconnection: false });
  const request = async (event, payload) => {
    const ack = await socket.timeout(PATIENCE).emitWithAck(event, payload);
    if (!ack.ok) throw new Error(`${event} was refused: ${JSON.stringify(ack)}`);
  };
  try {
    await within(PATIENCE, "the probe is ready", once(socket, "ready"));
    await request("join", room);
    return (
      (await medianLatency(() => request("message", { room, text: "x".repeat(100) }), seconds, roundTrip)) / roundTrip
    );
  } finally {
    socket.disconnect();
  }
}

export async function measureAcks(stack, seconds) {
  const {
    roundTrip,
    cluster,
    urls: [leader, follower],
  } = stack;
  const link = await measureLink(stack);
  const [load, loaded] = await Promise.all([
    stack.bench(`fanout --sockets 9 --rate ${LOAD_RATE} --seconds ${seconds + 2 * LOAD_MARGIN}`),
    sleep(LOAD_MARGIN * 1000).then(() => Promise.all([leader, follower].map((url) => probe(url, seconds, roundTrip)))),
  ]);
  const lone = [await probe(leader, seconds / 2, roundTrip), await probe(follower, seconds / 2, roundTrip)];
  if (cluster && (await cluster.leader()).url !== leader) throw new Error("the leader changed during the run");
  return {
    "measured round trip, ms": link,
    "lone ack at the leader, p50, round trips": lone[0],
    "lone ack at a follower, p50, round trips": lone[1],
    "ack under load at the leader, p50, round trips": loaded[0],
    "ack under load at a follower, p50, round trips": loaded[1],
    "delivery of the load, p99, ms": load.p99_ms,
    "missing deliveries": load.missing || undefined,
  };
}
