// Reads moim's event feed and its other admin routes, and continues on the next node when a node fails.
// The other examples import this file. The guide is src/docs/extend/webhook.md in moim's repository.
//
//   MOIM_NODES   the admin addresses of the nodes, such as 10.0.0.1:3100,10.0.0.2:3100 or https://moim-1:3100
//   MOIM_TOKEN   an admin token, if the nodes have `admin-tokens-file`
import { setTimeout as sleep } from "node:timers/promises";

/** An idle stream repeats its cursor every 10 seconds. A longer silence means that the node is frozen or unreachable. */
const TIMEOUT_MS = 15_000;
const RETRY_DELAY_MS = 100;

/**
 * @typedef {object} FeedEvent
 * @property {string | undefined} type such as "message". An event without a type only carries the cursor.
 * @property {any} data the fields of the event, which depend on its type
 * @property {string} after the cursor to store once this event is handled
 */

/** The base URLs of the admin ports. Requests go to the first node, and a node that fails moves to the end. */
export const nodes = parseNodes(process.env.MOIM_NODES ?? "");

/** @type {Record<string, string>} */
export const headers = process.env.MOIM_TOKEN ? { authorization: `Bearer ${process.env.MOIM_TOKEN}` } : {};

/**
 * The last failure of each node that is failing. With it, a long outage is one line in the log, and not ten lines a second.
 * @type {Map<string, string>}
 */
const failures = new Map();

/**
 * Sends a GET request, and retries on the next node until a node responds with a status below 500.
 * The caller must check the status: 401 and 404 are returned, because every node would respond the same.
 * @param {string} path such as "/v1/rooms"
 * @returns {Promise<Response>}
 */
export function get(path) {
  return requestWithRetries(path, { headers });
}

/**
 * Sends a POST request with the retries of `get`, so the request must be idempotent. Returns its response, or throws its refusal.
 * @param {string} path
 * @param {unknown} body
 * @returns {Promise<any>}
 */
export async function post(path, body) {
  const request = {
    method: "POST",
    headers: { ...headers, "content-type": "application/json" },
    body: JSON.stringify(body),
  };
  const response = await requestWithRetries(path, request);
  if (!response.ok) throw new Error(`moim refuses POST ${path}: status ${response.status} ${await response.text()}`);
  return response.json();
}

/**
 * @param {string} path
 * @param {RequestInit} request
 */
async function requestWithRetries(path, request) {
  while (true) {
    const node = nodes[0];
    try {
      const response = await fetch(node + path, { ...request, signal: AbortSignal.timeout(TIMEOUT_MS) });
      // Read the body here, so that a connection that breaks in the middle of the body is retried too.
      const body = await response.text();
      if (body && response.status < 500) {
        reportSuccess(node);
        return new Response(body, response);
      }
      reportFailure(node, `status ${response.status} ${body}`);
    } catch (error) {
      reportFailure(node, describe(error));
    }
    await switchFrom(node);
  }
}

/**
 * Yields the events of the cluster in order, without end. Throws if a node refuses the request, for example for its token.
 * @param {string} types the types to read, separated by commas
 * @param {string} [after] the cursor of the last event that was handled. Without a cursor, the feed begins at the present.
 * @returns {AsyncGenerator<FeedEvent>}
 */
export async function* events(types, after = "") {
  while (true) {
    const node = nodes[0];
    // One change can cause several events, and only the last of them has an id. If the connection breaks between them, the
    // next node sends all of them again. So they are held back until the id has arrived, and no event is yielded twice.
    const heldBack = [];
    for await (const block of readBlocks(node, `/v1/events?type=${types}&after=${after}`)) {
      const { id, event, data } = parseBlock(block);
      after = id ?? after;
      heldBack.push({ type: event, data: data && JSON.parse(data), after });
      if (id) yield* heldBack.splice(0);
    }
    await switchFrom(node);
  }
}

/**
 * Yields the text of each server-sent event of one connection, and returns when the connection fails or ends.
 * @param {string} node
 * @param {string} path
 * @returns {AsyncGenerator<string>}
 */
async function* readBlocks(node, path) {
  const connection = new AbortController();

  /**
   * Waits for the node, and resolves to null if the node fails. Only these waits have a timeout, so the caller may take as
   * long as it needs for an event.
   * @template T
   * @param {Promise<T>} promise
   */
  async function waitForNode(promise) {
    const timer = setTimeout(() => connection.abort(new Error(`silent for ${TIMEOUT_MS / 1000} seconds`)), TIMEOUT_MS);
    try {
      return await promise;
    } catch (error) {
      reportFailure(node, describe(error));
      return null;
    } finally {
      clearTimeout(timer);
    }
  }

  try {
    const response = await waitForNode(fetch(node + path, { headers, signal: connection.signal }));
    if (!response) return;
    if (!response.ok || !response.body) {
      const reason = `status ${response.status} ${(await waitForNode(response.text())) ?? ""}`;
      // A retry cannot mend a wrong token or an unknown type.
      if (response.status < 500) throw new Error(`${node} refuses the request: ${reason}`);
      reportFailure(node, reason);
      return;
    }
    reportSuccess(node);

    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let incomplete = "";
    while (true) {
      const chunk = await waitForNode(reader.read());
      if (!chunk) return;
      if (chunk.done) {
        reportFailure(node, "the node has ended the stream");
        return;
      }
      // An empty line ends an event. The text after the last empty line is the beginning of the next event.
      const blocks = (incomplete + chunk.value).split("\n\n");
      incomplete = blocks.pop() ?? "";
      yield* blocks;
    }
  } finally {
    connection.abort();
  }
}

/**
 * Parses the lines of a server-sent event, such as "event: message".
 * @param {string} block
 * @returns {{ id?: string, event?: string, data?: string }}
 */
function parseBlock(block) {
  /** @type {Record<string, string>} */
  const fields = {};
  for (const line of block.split("\n")) {
    const colon = line.indexOf(": ");
    if (colon > 0) fields[line.slice(0, colon)] = line.slice(colon + 2);
  }
  return fields;
}

/**
 * Moves a node that has failed to the end of the list, and pauses before the next attempt.
 * @param {string} node
 */
async function switchFrom(node) {
  // Another request may have moved the node already.
  if (nodes[0] === node) {
    nodes.shift();
    nodes.push(node);
  }
  await sleep(RETRY_DELAY_MS);
}

/**
 * @param {string} node
 * @param {string} reason
 */
function reportFailure(node, reason) {
  if (failures.get(node) === reason) return;
  failures.set(node, reason);
  console.error(`moim: ${node} failed: ${reason.trim()}`);
}

/** @param {string} node */
function reportSuccess(node) {
  if (failures.delete(node)) console.error(`moim: ${node} responds again`);
}

/**
 * The reason for a failed request. The error of `fetch` says only "fetch failed", and has the reason in `cause`.
 * @param {any} error
 * @returns {string}
 */
function describe(error) {
  return error.cause?.message || error.cause?.code || error.message;
}

/**
 * Turns the value of MOIM_NODES into base URLs. An address is a URL, HOST:PORT, or a port of this machine.
 * @param {string} list
 * @returns {string[]}
 */
function parseNodes(list) {
  const urls = [];
  for (const entry of list.split(",")) {
    const address = entry.trim().replace(/\/+$/, "");
    if (address === "") continue;
    if (/^https?:\/\//i.test(address)) urls.push(address);
    else if (/^\d+$/.test(address)) urls.push(`http://127.0.0.1:${address}`);
    else if (/^[^/]+:\d+$/.test(address)) urls.push(`http://${address}`);
    else throw new Error(`MOIM_NODES: "${address}" is not an admin address such as 10.0.0.1:3100`);
  }
  if (urls.length === 0)
    throw new Error("Set MOIM_NODES to the admin addresses of the nodes, such as 10.0.0.1:3100,10.0.0.2:3100");
  return urls;
}
