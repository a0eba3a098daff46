"use strict";

// Requests of the page. Changes go through the store's outbox. The page itself asks only for what the store does not keep.

/// Time without an ack after which the page says that it waits for one.
const SLOW_AFTER = 1500;

/// The server's answer to a request, or one that says that there was none.
///
/// `apply` gets a successful ack in its order among the events. Code after an `await` may run after the handlers of later events,
/// and would undo their changes.
/** @type {Ask} */
function ask(event, payload, apply) {
  return new Promise((resolve) => {
    /** @type {any} */ (socket).timeout(5000).emit(event, payload, (error, ack) => {
      resolve(
        error ? { ok: false, error: { code: "no_answer", message: "the server did not respond", retry: true } } : ack,
      );
      if (ack?.ok) apply?.(ack);
    });
  });
}

/// Asks until there is a final answer or the connection is lost. The next `ready` asks again after a loss.
/** @type {Ask} */
async function read(event, payload, apply) {
  const connection = connections;
  for (;;) {
    const answer = await ask(event, payload, apply);
    if (answer.ok || !answer.error.retry || !socket.connected || connection !== connections) return answer;
    await new Promise((resolve) => setTimeout(resolve, 500));
  }
}

/**
 * Queues a change, and tells the user if it is refused.
 * @template {Change} Event
 * @param {Event} event
 * @param {Requests[Event][0]} payload
 */
async function change(event, payload) {
  const ack = await store.request(event, payload);
  if (!ack.ok) {
    if (event === "message" || event === "edit") giveBack(/** @type {any} */ (payload));
    say(explain(event, payload, ack.error));
  }
  return ack;
}

let savedOutbox = null;
let slowTimer;
/// True while the oldest change has waited for longer than `SLOW_AFTER`.
let isSlow = false;

/// Saves the outbox for a reload, and times its oldest request.
function watchOutbox(outbox) {
  if (outbox === savedOutbox) return;
  if (outbox[0] !== savedOutbox?.[0]) {
    clearTimeout(slowTimer);
    isSlow = false;
    if (outbox.length > 0)
      slowTimer = setTimeout(() => {
        isSlow = true;
        drawConnection();
      }, SLOW_AFTER);
  }
  savedOutbox = outbox;
  save("outbox", outbox);
}

/// A refusal as a sentence. The server's words for `forbidden` are meant for programmers.
function explain(event, payload, { code, message }) {
  const room = typeof payload === "string" ? payload : "";
  const isConversation = room.startsWith("moim:");
  const isElsewhere = payload.to ? payload.to !== current?.with : payload.room !== current?.name;
  const where = isElsewhere ? ` to ${payload.to ?? rooms.get(payload.room)?.title ?? payload.room}` : "";
  const what =
    event === "message" ? `Not sent${where}` : `Cannot ${event} ${isConversation ? "this conversation" : room}`.trim();
  if (code !== "forbidden") return `${what}: ${message}`;
  if (event === "join" && isConversation) return `${what}: it has ended, or you have no access to it`;
  return `${what}: you do not have permission to ${event === "message" ? "write here" : "do this"}`;
}

/// Puts a refused text back into the input field, behind the text that was written there since.
function giveBack({ room, to = null, text }) {
  const from = rooms.get(room) ?? (to ? (conversationWith(to) ?? draftConversation(to)) : current);
  if (!from) return;
  const draft = unsentText(from);
  from.draft = draft ? `${draft}\n${text}` : text;
  if (from === current) $("text").value = from.draft;
  list.draw();
}
