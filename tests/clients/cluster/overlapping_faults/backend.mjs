// The rules of the backend's check, its failures, and what only the webhook promises.
import { ALLOW, refusal } from "../../harness/signed_backend.mjs";

export const isRefused = (text) => text?.startsWith("refuse");
export const checkedText = (text) => (text?.startsWith("change") ? text.toUpperCase() : text);

export class Backend {
  /// The types of requests that fail now: "check" and "events".
  failing = new Set();

  constructor(server, random) {
    this.server = server;
    // An undefined response resets the connection.
    const unlessFailing = (respond) => (request) =>
      this.failing.has(request.type) ? random.pick([[500, {}], undefined]) : respond(request);
    server.check = unlessFailing(({ text }) =>
      isRefused(text) ? refusal("unwanted") : [200, { ok: true, text: checkedText(text) }],
    );
    server.events = unlessFailing(() => ALLOW);
  }

  /// The webhook's events, without repetitions.
  get events() {
    return this.server.delivered;
  }

  /// Checks that an id always stands for the same event, and that each change has its own event, which a compaction does not remove.
  check(messages) {
    const byId = new Map(this.events.map((event) => [event.id, JSON.stringify(event)]));
    const sent = this.server.requests.flatMap(({ events }) => events ?? []);
    const received = new Set(this.events.map(({ type, data }) => `${type} ${data.id}`));
    const due = messages.flatMap(({ id, isEdited, isDeleted }) => [
      `message ${id}`,
      isEdited && `edited ${id}`,
      isDeleted && `deleted ${id}`,
    ]);
    return [
      ...due.filter((event) => event && !received.has(event)).map((event) => `the webhook lacks ${event}`),
      ...sent
        .filter((event) => event.id <= this.events.at(-1).id && byId.get(event.id) !== JSON.stringify(event))
        .map(({ id }) => `the webhook got ${id} out of order, or with two contents`),
    ];
  }
}
