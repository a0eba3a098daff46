// Sends a push notification for each message that a member has not seen. Your function in notify.mjs calls the push service.
// The guide is src/docs/extend/recipes.md in moim's repository.
//
//   MOIM_NODES=10.0.0.1:3100,10.0.0.2:3100,10.0.0.3:3100 MOIM_TOKEN=... node push.mjs
//
// Each event of the feed becomes a job. The cursor and each unfinished job are files in the folder push-state, so a restart
// continues with them. Run only one copy of this program.
import { existsSync, mkdirSync, readFileSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { events, get } from "./events.mjs";
import { notify } from "./notify.mjs";

const PUSHES_PER_ROOM = 20; // pushes of one room that are sent at the same time
const SLOW_PUSH_MS = 1000; // a queue waits this long for a push, and then continues beside it
const PUSH_TIMEOUT_MS = 10_000; // a push that takes longer counts as failed
const FIRST_RETRY_SECONDS = 2; // the pause before a retry doubles each time,
const LAST_RETRY_SECONDS = 1024; // so the retries end after about half an hour
const PARALLEL_RETRIES = 20;
const PARALLEL_LOOKUPS = 8;

/** @typedef {{ ns: string, room: string, id: string, user: string | null, text: unknown }} Message */

/**
 * One notification to send. A push that has failed is also stored as a job of its own, until a retry succeeds.
 * @typedef {{ user: string, message: Message }} Push
 */

/**
 * A job that asks moim which pushes are due, and sends them. It has either `message` or `user`.
 * @typedef {object} LookupJob
 * @property {string} queue jobs of the same queue run in order
 * @property {string} path the admin route that lists the recipients of `message`, or the unread messages of `user`
 * @property {Record<string, string>} query its `after` records how far the job has come
 * @property {Message} [message]
 * @property {string} [user]
 */

// The state on disk

const STATE_FOLDER = new URL("push-state/", import.meta.url);

/** @param {string} name */
function stateFile(name) {
  return new URL(name, STATE_FOLDER);
}

/** @param {string} name */
function load(name) {
  return JSON.parse(readFileSync(stateFile(name), "utf8"));
}

/**
 * Writes a temporary file and renames it, so that a crash of this program never leaves half a file.
 * @param {string} name
 * @param {unknown} value
 */
function save(name, value) {
  writeFileSync(stateFile("new"), JSON.stringify(value));
  renameSync(stateFile("new"), stateFile(name));
}

// Queues

/**
 * The last work of each queue that is busy.
 * @type {Map<string, Promise<unknown>>}
 */
const queues = new Map();

/**
 * Runs `work` after all earlier work of the same queue. Other queues do not wait for it.
 * @template T
 * @param {string} queue
 * @param {() => Promise<T>} work
 * @returns {Promise<T>}
 */
function enqueue(queue, work) {
  const earlier = queues.get(queue) ?? Promise.resolve();
  const done = earlier.then(work).finally(() => {
    if (queues.get(queue) === done) queues.delete(queue);
  });
  queues.set(queue, done);
  return done;
}

/**
 * Returns a function that runs at most `size` pieces of work at a time. It puts the work into `size` queues in turn.
 * @param {string} name
 * @param {number} size
 * @returns {<T>(work: () => Promise<T>) => Promise<T>}
 */
function createPool(name, size) {
  let count = 0;
  return (work) => {
    count += 1;
    return enqueue(`${name} ${count % size}`, work);
  };
}

const inLookupPool = createPool("lookup", PARALLEL_LOOKUPS);
const inRetryPool = createPool("retry", PARALLEL_RETRIES);

// Jobs

/** It begins at the clock, so that the names of new jobs sort after the names from before a restart. */
let lastJobNumber = Date.now() * 1000;

/**
 * Stores a job, and runs it in the background.
 * @param {LookupJob | Push} job
 * @param {Promise<boolean>} [attempt] for a push: its first attempt, which may still be running
 */
function startJob(job, attempt) {
  lastJobNumber += 1;
  const name = `job-${lastJobNumber}`;
  save(name, job);
  runJob(name, job, attempt);
}

/**
 * Nobody awaits a job. So an error in a job, such as a refused token, ends the program, and the job's file stays.
 * @param {string} name
 * @param {LookupJob | Push} job
 * @param {Promise<boolean>} [attempt]
 */
async function runJob(name, job, attempt) {
  if ("queue" in job) await enqueue(job.queue, () => pushAllPages(name, job));
  else await retryPush(job, attempt);
  rmSync(stateFile(name));
}

/**
 * Reads an admin route. Status 404 means that the message is gone, so its body is returned like an empty result.
 * @param {string} path
 * @param {Record<string, string>} query
 * @returns {Promise<any>}
 */
function lookUp(path, query) {
  return inLookupPool(async () => {
    const response = await get(`${path}?${new URLSearchParams(query)}`);
    if (!response.ok && response.status !== 404) throw new Error(await response.text());
    return response.json();
  });
}

/**
 * @param {string} name
 * @param {LookupJob} job
 */
async function pushAllPages(name, job) {
  // The messages for one user go out one by one, so that they arrive in order.
  const batchSize = job.user ? 1 : PUSHES_PER_ROOM;
  do {
    const page = await lookUp(job.path, job.query);
    const due = pushesOf(job, page);
    for (let start = 0; start < due.length; start += batchSize) {
      const batch = due.slice(start, start + batchSize);
      await Promise.all(batch.map(pushOrRetryLater));

      // After a restart, the job continues behind this batch.
      const last = batch[batch.length - 1];
      const after = job.user ? last.message.id : last.user;
      save(name, { ...job, query: { ...job.query, after } });
    }
    job.query.after = page.next;
  } while (job.query.after);
}

/**
 * @param {LookupJob} job
 * @param {{ users?: string[], messages?: Message[] }} page
 * @returns {Push[]}
 */
function pushesOf({ user, message }, { users = [], messages = [] }) {
  if (message) return users.map((recipient) => ({ user: recipient, message }));
  if (user) return messages.map((unread) => ({ user, message: unread }));
  return [];
}

// Pushes

/**
 * A push that fails or is slow becomes a job of its own, so that it does not hold up its queue.
 * @param {Push} push
 */
async function pushOrRetryLater(push) {
  const attempt = attemptPush(push);
  const isDone = await Promise.race([attempt, sleep(SLOW_PUSH_MS, false)]);
  if (!isDone) startJob(push, attempt);
}

/**
 * Resolves to true if the push is done, and to false if it has to be retried.
 * @param {Push} push
 * @returns {Promise<boolean>}
 */
function attemptPush(push) {
  return Promise.race([callNotify(push), sleep(PUSH_TIMEOUT_MS, false)]);
}

/** @param {Push} push */
async function callNotify({ user, message }) {
  try {
    await notify(user, message);
    return true;
  } catch (/** @type {any} */ error) {
    // With these two statuses, a push service says that the subscription is gone. A retry would fail too.
    return error?.statusCode === 404 || error?.statusCode === 410;
  }
}

/**
 * @param {Push} push
 * @param {Promise<boolean>} [firstAttempt] missing after a restart
 */
async function retryPush(push, firstAttempt) {
  if (await firstAttempt) return;
  for (let seconds = FIRST_RETRY_SECONDS; seconds <= LAST_RETRY_SECONDS; seconds *= 2) {
    await sleep(seconds * 1000);
    const isDone = await inRetryPool(() => attemptWithCurrentText(push));
    if (isDone) return;
  }
  console.error(`Giving up on message ${push.message.id} for ${push.user}.`);
}

/**
 * The message may have been edited or deleted since the first attempt, so it is read again.
 * @param {Push} push
 */
async function attemptWithCurrentText({ user, message }) {
  const current = await lookUp(`/v1/rooms/-/messages/${message.id}`, { ns: message.ns, name: message.room });
  const isDeleted = !current.id;
  if (isDeleted) return true;
  return attemptPush({ user, message: { ...message, text: current.text } });
}

// Events
//
// A name goes into the query, with "-" in the path. In the path, `fetch` would resolve a room or a user named "..".

/**
 * A new message goes to the members of its room who are offline.
 * @param {Message} message
 */
function onMessage(message) {
  const { ns, room, id } = message;
  startJob({
    queue: `room ${ns} ${room}`,
    message,
    path: `/v1/rooms/-/messages/${id}/offline`,
    query: { ns, name: room },
  });
}

/**
 * A user who goes offline gets the messages that came while the user was online, and are still unread.
 * @param {{ ns: string, user: string, since: string, until: string }} event
 */
function onOffline({ ns, user, since, until }) {
  startJob({
    queue: `user ${ns} ${user}`,
    user,
    path: "/v1/users/-/unread",
    query: { ns, name: user, after: since, before: until },
  });
}

mkdirSync(STATE_FOLDER, { recursive: true });
for (const name of readdirSync(STATE_FOLDER).sort()) {
  if (name.startsWith("job-")) runJob(name, load(name));
}

const cursor = existsSync(stateFile("cursor")) ? load("cursor") : "";
for await (const { type, data, after } of events("message,offline", cursor)) {
  if (type === "message") onMessage(data);
  if (type === "offline") onOffline(data);
  if (type === "gap") console.error("Events are missing, so some messages are not pushed.");
  // The job is on disk before the cursor moves, so a crash between the two steps loses no push.
  save("cursor", after);
}
