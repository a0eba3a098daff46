// Keeps every message in PostgreSQL, with its latest edit, and removes the messages that were deleted in moim.
// The guide is src/docs/extend/recipes.md in moim's repository.
//
//   npm install pg
//   MOIM_NODES=10.0.0.1:3100,10.0.0.2:3100,10.0.0.3:3100 MOIM_TOKEN=... PGHOST=... node archive.mjs
import { setTimeout as sleep } from "node:timers/promises";
import pg from "pg";
import { events } from "./events.mjs";

const EVENT_TYPES = "message,edited,deleted,room_deleted,user_deleted";
const RETRY_DELAY_MS = 1000;

// `pg` reads PGHOST, PGUSER, PGPASSWORD, PGDATABASE and the like.
const database = new pg.Pool({ connectionTimeoutMillis: 10_000, query_timeout: 60_000 });
// Without a listener, an idle connection that breaks would end the program. The next query opens another connection.
database.on("error", () => {});

/**
 * Runs a statement, and retries it until it succeeds. So the program waits while the database is down, and skips no event.
 * @param {string} sql
 * @param {...unknown} values
 */
async function query(sql, ...values) {
  while (true) {
    try {
      const result = await database.query(sql, values);
      return result.rows;
    } catch (/** @type {any} */ error) {
      console.error(`PostgreSQL: ${error.message}. Retrying.`);
      await sleep(RETRY_DELAY_MS);
    }
  }
}

async function createTables() {
  await query("create table if not exists messages (id text primary key, ns text, room text, message json)");
  // A separate statement, so that an existing table without this column gets it too.
  await query("alter table messages add column if not exists author text");
  // The only row of this table holds the cursor of the event feed.
  await query("create table if not exists place as select '' as after");
}

/**
 * The message as JSON. PostgreSQL cannot query JSON that has a NUL or half of an emoji, so both become U+FFFD.
 * @param {unknown} message
 */
function toStorableJson(message) {
  // JSON.stringify writes these characters as \u0000 and as \ud800 to \udfff. The last alternative consumes every other
  // escape, so that an escaped backslash with the letters "u0000" behind it stays as it is.
  const escapes = /\\(u0000|ud[89a-f]..|.)/g;
  return JSON.stringify(message).replace(escapes, (escape) => (escape.length > 2 ? "\ufffd" : escape));
}

/**
 * Stores a new message, or replaces a message with its edit.
 * @param {{ id: string, ns: string, room: string, user: string | null }} message
 */
async function storeMessage(message) {
  const { id, ns, room, user } = message;
  const sql = "insert into messages values ($1, $2, $3, $4, $5) on conflict (id) do update set message = $4";
  await query(sql, id, ns, room, toStorableJson(message), user);
}

/**
 * Each statement is idempotent, because an event comes again if the program stops before it has stored the cursor.
 * @param {import("./events.mjs").FeedEvent} event
 */
async function applyEvent({ type, data }) {
  switch (type) {
    case "message":
    case "edited":
      await storeMessage(data);
      break;
    case "deleted":
      await query("delete from messages where (id, ns, room) = ($1, $2, $3)", data.id, data.ns, data.room);
      break;
    case "room_deleted":
      await query("delete from messages where (ns, room) = ($1, $2)", data.ns, data.room);
      break;
    case "user_deleted":
      await query("delete from messages where author = $1", data.user);
      break;
    case "gap":
      console.error("Events are missing. Read GET /v1/rooms/{room}/messages for what the rooms still keep.");
      break;
  }
}

await createTables();
const [{ after: cursor }] = await query("select after from place");
for await (const event of events(EVENT_TYPES, cursor)) {
  await applyEvent(event);
  await query("update place set after = $1", event.after);
}
