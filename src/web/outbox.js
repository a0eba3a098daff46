"use strict";

/// Largest size of a request in bytes. The server would end the connection instead of answering a larger one.
const REQUEST_MAX = 1_000_000;
/// Number of lost connections after which the request that was on its way each time counts as their cause.
const DROPS_MAX = 5;
/// Time without an answer after which the page says that it waits for one.
const SLOW_AFTER = 1500;

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const refusal = (code, message, retry) => ({ ok: /** @type {false} */ (false), error: { code, message, retry } });

/// The server's answer to a request, or one that says that there was none.
///
/// `apply` gets a successful ack in its order among the events. Code after an `await` may run after the handlers of later events,
/// and would undo their changes.
/** @type {Ask} */
function ask(event, payload, apply) {
  return new Promise((resolve) => {
    /** @type {any} */ (socket).timeout(5000).emit(event, payload, (error, ack) => {
      resolve(error ? refusal("no_answer", "the server did not answer", true) : ack);
      if (ack?.ok) apply?.(ack);
    });
  });
}

/// Messages and other changes on their way to the server, in the order in which they were made.
///
/// Each is sent when the one before it was answered, so a message that has to be sent again never comes behind one that was
/// written later. Every try of a message has the same `mid`, so the server stores it once. The queue survives a lost connection
/// and a reload.
class Outbox {
  /// `answered(request, answer)` is called with each final answer, `slow()` when one takes long.
  constructor({ answered, slow }) {
    this.answered = answered;
    this.slow = slow;
    this.requests = kept.get("outbox", []);
    this.isSending = false;
  }

  /**
   * @template {keyof Requests} Event
   * @param {Event} event
   * @param {Requests[Event][0]} payload
   */
  add(event, payload) {
    this.requests.push({ event, payload, drops: 0 });
    kept.set("outbox", this.requests);
    this.send();
  }

  /// True if a join or leave of this room waits.
  has(event, room) {
    return this.requests.some((request) => request.event === event && request.payload === room);
  }

  messagesTo(room) {
    const messages = this.requests.filter(({ event }) => event === "message").map(({ payload }) => payload);
    return messages.filter((message) => (message.to ? message.to === room.with : message.room === room.name));
  }

  /// Sends the waiting requests, as long as there is a connection. Must be called when there is one again.
  async send() {
    if (this.isSending) return;
    this.isSending = true;
    while (this.requests.length > 0 && socket.connected) {
      const [request] = this.requests;
      const answer = await this.#try(request);
      if (answer.ok || !answer.error.retry) {
        this.requests.shift();
        kept.set("outbox", this.requests);
        this.answered(request, answer);
      } else if (socket.connected) {
        this.slow();
        await sleep(500);
      }
    }
    this.isSending = false;
  }

  async #try(request) {
    const { event, payload } = request;
    if (new Blob([JSON.stringify(payload)]).size + 100 > REQUEST_MAX) return refusal("too_large", "it is larger than 1 MB", false);
    const timer = setTimeout(this.slow, SLOW_AFTER);
    const answer = await ask(event, payload);
    clearTimeout(timer);
    if (answer.error?.code === "no_answer" && !socket.connected) request.drops += 1;
    return request.drops < DROPS_MAX ? answer : refusal("too_large", "the connection ended each time it was sent; it may be too long", false);
  }
}
