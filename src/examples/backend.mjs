// A backend for moim. It masks a word, keeps everybody but ada out of the room "staff", and lets users search their own
// messages. backend.py is the same program in Python. The guide is src/docs/extend/backend.md in moim's repository.
//
//   npm install standardwebhooks
//   (umask 077; set -C; moim token secret > backend.secret)
//   node backend.mjs                      # listens on HOST and PORT, or else on 127.0.0.1:4000
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { buffer } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";

const RUDE_WORD = "darn";

/** @typedef {{ id: string, ns: string, user: string | null, text: unknown }} Message */

/**
 * The search index: messages by their id. A real backend keeps the index and `lastEventId` in its database.
 * @type {Map<string, Message>}
 */
const messages = new Map();
let lastEventId = "";

/**
 * @param {string} code
 * @param {string} message
 */
function refuse(code, message) {
  return { ok: false, error: { code, message } };
}

/**
 * Allows, refuses or changes an event of a client, before moim stores it.
 * @param {{ event: string, user: string, room: string | null, text?: string, fields?: object, mid?: unknown, emoji?: string }} request
 */
function check({ event, user, room, text, fields, mid, emoji }) {
  if (event === "join" && room === "staff" && user !== "ada") return refuse("staff_only", "ask ada");

  // Members see more than the text: a client chooses the other fields, the mid and the emoji too.
  if (JSON.stringify([fields, mid, emoji]).includes(RUDE_WORD)) return refuse("rude", "be friendly");

  // A join and a reaction have no text.
  if (text === undefined) return { ok: true };
  return { ok: true, text: text.replaceAll(RUDE_WORD, "****") };
}

/**
 * Handles the forwarded event "search". The result is the client's ack.
 * @param {{ ns: string, user: string, args: unknown[] }} request
 */
function search({ ns, user, args: [word] }) {
  // moim checks neither rights nor arguments of a forwarded event, so this function checks both.
  if (typeof word !== "string") return { ok: true, found: [] };
  const found = [];
  for (const message of messages.values()) {
    const isOwn = message.ns === ns && message.user === user;
    if (isOwn && typeof message.text === "string" && message.text.includes(word)) found.push(message.text);
  }
  return { ok: true, found };
}

/**
 * Applies a batch of the webhook to the search index. A real index also handles "room_deleted" and "user_deleted".
 * @param {{ events: { id: string, type: string, data: Message }[] }} request
 */
function updateIndex({ events }) {
  for (const { id, type, data } of events) {
    // An event can come twice. Ids only grow, and sort as text.
    if (id <= lastEventId) continue;
    if (type === "message" || type === "edited") messages.set(data.id, data);
    if (type === "deleted") messages.delete(data.id);
    lastEventId = id;
  }
}

/**
 * The handler for each `type` of request.
 * @type {Record<string, (request: any) => object | void>}
 */
const handlers = { check, forward: search, events: updateIndex };

const signatures = new Webhook(readFileSync("backend.secret", "utf8").trim());

/**
 * Resolves to the JSON of a request, or to null if moim has not signed the request.
 * @param {import("node:http").IncomingMessage} request
 * @returns {Promise<any>}
 */
async function readSignedBody(request) {
  try {
    // The signature covers the exact bytes, so the library needs the body before any parser has read it.
    const bytes = await buffer(request);
    return signatures.verify(bytes, /** @type {Record<string, string>} */ (request.headers));
  } catch {
    return null;
  }
}

const server = createServer(async (request, response) => {
  const body = await readSignedBody(request);
  if (!body) {
    response.writeHead(401).end();
    return;
  }
  const result = handlers[body.type](body);
  response.end(JSON.stringify(result));
});
server.listen(Number(process.env.PORT ?? 4000), process.env.HOST ?? "127.0.0.1");
