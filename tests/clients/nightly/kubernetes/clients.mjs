// Stock clients with signed tokens.
import assert from "node:assert/strict";
import { Client, unique } from "../../harness/client.mjs";
import { numberOf } from "../../harness/ledger.mjs";
import { Load } from "../../harness/load.mjs";
import { token } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";
import { readFile } from "./operator.mjs";
import { SERVICE_URL } from "./services.mjs";

/// The library's defaults, which the harness otherwise shortens.
const RECONNECTION = { reconnectionDelay: 1000, reconnectionDelayMax: 5000 };

function auth(user) {
  const claims = { sub: user, iss: "login", rooms: ["*"], exp: Math.floor(Date.now() / 1000) + 3600 };
  return { token: token(readFile("jwt.secret").trim(), claims) };
}

/// A new user, through the Service.
export const connect = () => Client.ready(SERVICE_URL, { auth: auth(unique("user")) });

/// Connects 24 clients through the Service, which chat until `finishChat`.
export function startChat(options) {
  return Load.start({
    urls: [SERVICE_URL],
    clients: 24,
    rooms: 8,
    rate: 6,
    auth,
    options: { ...RECONNECTION, ...options },
  });
}

/// Waits until each client has the ack of a message that it sends from now on.
export async function everyoneIsServed({ members, ledger }) {
  const earlier = new Map(members.map(({ name, n }) => [name, n]));
  await eventually(
    "every client is served",
    () => {
      const acks = [...ledger.acked.values()].filter(({ name, text }) => numberOf(text) > earlier.get(name));
      assert.equal(new Set(acks.map(({ name }) => name)).size, members.length);
      return true;
    },
    { every: 250 },
  );
}

/// Checks that every client kept its session, and got each message once and in order. Returns figures for the report.
export async function finishChat(chat) {
  await everyoneIsServed(chat);
  assert.deepEqual(await chat.finish(), []);
  const { acked, unknown, retried } = chat.ledger;
  const longestWaitMs = Math.round(Math.max(...chat.members.map(({ longestWait }) => longestWait)));
  return { messages: acked.size, resent: unknown + retried, longestWaitMs };
}

/// Lets a new user connect each second, send one message and leave, until the sandbox ends.
export function startVisitors(options) {
  setInterval(() => {
    const client = new Client(SERVICE_URL, { auth: auth(unique("visitor")), reconnection: false, ...options });
    const send = () =>
      client.socket.emit("message", { room: "lobby", text: "a line from a visitor" }, () => client.close());
    client.socket.once("ready", () => client.socket.emit("join", "lobby", send));
  }, 1000);
}
