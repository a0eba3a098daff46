// Finds out what clients can do. No result has an id, a time or a made-up name, so those of two nodes can be compared.
import { CONNECTED } from "./audience.mjs";

const LARGE_TEXT = "x".repeat(8000);
export const OK = "ok";

const deskOf = (client) => `desk-${client.name}`;

/// The ack of a request. A client without a connection gets a refusal with the code `disconnected`.
async function request(client, event, payload) {
  const disconnected = { error: { code: "disconnected" } };
  if (!client.socket.connected) return disconnected;
  return client.request(event, payload).catch((error) => {
    if (client.socket.connected)
      throw new Error(`${client.name} is connected, but gets no ack for "${event}": ${error.message}`);
    return disconnected;
  });
}

/// Sends these requests at once. Returns the code of each refusal, or `OK`, by the same keys.
async function outcomes(client, requests) {
  const outcome = async ([key, [event, payload]]) => [key, (await request(client, event, payload)).error?.code ?? OK];
  return Object.fromEntries(await Promise.all(Object.entries(requests).map(outcome)));
}

/// Lets a client join its rooms and write a note, before the change.
export async function settleIn(client) {
  if (client.ofWorker) return;
  await Promise.all(["lobby", "news", deskOf(client)].map((room) => client.ok("join", room)));
  client.note = await client.ok("message", { room: deskOf(client), text: "a note" });
}

async function readChat(client) {
  const { user, can } = client.last;
  const [{ rooms }, { users }, others] = await Promise.all([
    request(client, "rooms"),
    request(client, "users", { room: "lobby", names: [user] }),
    outcomes(client, { "read the news": ["history", { room: "news" }], receipts: ["receipts", { room: "lobby" }] }),
  ]);
  return {
    user: user === client.readies[0].user ? "as before" : "another",
    can,
    rooms: rooms?.toSorted(),
    info: users?.[0]?.info,
    ...others,
  };
}

const writeChat = (client) =>
  outcomes(client, {
    react: ["react", { room: deskOf(client), id: client.note.id, emoji: "+1" }],
    "write in the lobby": ["message", { room: "lobby", text: client.name }],
    "write in the news": ["message", { room: "news", text: "a rumour" }],
    "join another desk": ["join", `${deskOf(client)}-2`],
    "join the staff": ["join", "staff"],
    "join the board": ["join", "board"],
    "relayed event": ["cursor", { room: deskOf(client) }],
    "forwarded event": ["search", {}],
  });

async function hearChat(client) {
  // A page of history arrives after all earlier events.
  await request(client, "history", { room: "lobby", limit: 1 });
  return {
    heard: client
      .messages("lobby")
      .map(({ text }) => text)
      .toSorted(),
  };
}

async function readWorker(client) {
  const handshakes = await request(client, "handshakes");
  return { addresses: handshakes.error?.code ?? handshakes.map(({ address }) => address).toSorted() };
}

/// All clients finish a round before the next one begins. The last round may end a connection.
const ROUNDS = [
  { chat: readChat, worker: readWorker },
  { chat: writeChat },
  { chat: hearChat },
  {
    chat: (client) => outcomes(client, { "large message": ["message", { room: deskOf(client), text: LARGE_TEXT }] }),
    worker: (client) => outcomes(client, { "large message": ["say", LARGE_TEXT] }),
  },
];

/// What each client can do, by its name.
export async function probeAll(clients) {
  const results = Object.fromEntries(clients.map(({ name, admission }) => [name, { admission }]));
  const admitted = clients.filter(({ admission }) => admission === CONNECTED);
  // The clients of one user share its quotas, so they take turns.
  const users = [...new Set(admitted.map(({ user }) => user))];
  for (const { chat, worker } of ROUNDS) {
    await Promise.all(
      users.map(async (user) => {
        for (const client of admitted.filter((each) => each.user === user)) {
          Object.assign(results[client.name], client.handshake, await (client.ofWorker ? worker : chat)?.(client));
        }
      }),
    );
  }
  return results;
}
