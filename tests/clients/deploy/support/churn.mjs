// Clients that are refused or do not return although the cluster is healthy. None of them may stop a deploy.
import { unique } from "../../harness/client.mjs";

/// Default of `jwt.leeway`.
const LEEWAY_SECONDS = 30;
const BAD_EVENTS = [
  ["message", { room: "not-joined", text: "hello" }],
  ["message", 7],
  ["join", {}],
  ["no-such-event", {}],
  ["message", { room: "not-joined", text: "x".repeat(70_000) }],
];

/// Claims of a token that the nodes accept for so many more seconds.
const acceptedFor = (seconds) => ({ exp: Math.floor(Date.now() / 1000) - LEEWAY_SECONDS + seconds });

/// Options of clients that a healthy node refuses, by the cause under which it counts them.
export function refusedClients({ key, foreignKey }) {
  return {
    issuer: { auth: { token: key.sign("stranger", { iss: "https://other.example" }) } },
    signature: { auth: { token: foreignKey.sign("stranger") } },
    expired: { auth: { token: key.sign("stranger", acceptedFor(-3600)) } },
    origin: { extraHeaders: { origin: "https://other.example" }, reconnection: false },
    path: { path: "/other", reconnection: false },
  };
}

/// Sends events that a healthy node refuses, and resolves to their acks.
export const sendBadEvents = (client) =>
  Promise.allSettled(BAD_EVENTS.map(([event, payload]) => client.request(event, payload, { timeout: 5000 })));

/// Ends a client without a DISCONNECT packet, as a closed tab does.
function closeTab(client) {
  client.manager.reconnection(false);
  client.dropTransport();
  client.close();
}

/// Settings with which a sleeping phone misses a ping during a deploy.
export const SHORT_PINGS = { "ping.interval": "1s", "ping.timeout": "4s" };

/// Stops reading from the connection, and leaves it open.
function fallAsleep({ manager }) {
  manager.reconnection(false);
  manager.engine.transport.off("packet");
  clearTimeout(manager.engine._pingTimeoutTimer);
}

export function addChurn(traffic) {
  const { services } = traffic;
  // Tabs, of which those on a draining node close just when they are told to move.
  const closeOnDrain = (client) => client.socket.once("moim:drain", () => closeTab(client));
  traffic.arrivals({ intervalMs: 700, stayMs: 4000, onReady: closeOnDrain, leave: closeTab });
  // Pages that never renew their token, which has expired when they reconnect.
  const shortToken = () => ({ auth: { token: services.key.sign(unique("user"), acceptedFor(3)) } });
  traffic.arrivals({ intervalMs: 1100, stayMs: 8000, options: shortToken });
  // Bots that never reconnect.
  traffic.arrivals({ intervalMs: 1300, stayMs: 10_000, options: () => ({ reconnection: false }) });
  // Phones that are locked.
  traffic.arrivals({ intervalMs: 500, stayMs: 8000, onReady: fallAsleep });
  // Users who insist on a room that is closed to them.
  const narrowToken = () => ({ auth: { token: services.key.sign(unique("user"), { rooms: ["lobby"] }) } });
  const joinClosedRoom = ({ socket }) => [1, 2, 3].forEach(() => socket.emit("join", "staff"));
  traffic.arrivals({ intervalMs: 600, stayMs: 1000, options: narrowToken, onReady: joinClosedRoom });
  // A stranger with bad tokens, and with an account from which it sends bad events.
  const badClient = (nth) =>
    [...Object.values(refusedClients(services)), { auth: { token: "garbage" } }, { auth: {} }][nth % 7];
  traffic.arrivals({ intervalMs: 300, stayMs: 1000, options: badClient });
  traffic.arrivals({ intervalMs: 900, stayMs: 1000, onReady: sendBadEvents });
}
