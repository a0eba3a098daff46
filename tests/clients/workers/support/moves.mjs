// What the tests of `handover` and of `move` share with their programs.
import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { http } from "../../harness/http.mjs";
import { eventually } from "../../harness/wait.mjs";

export const RECONNECTED = ["new", "lost", "new"];
export const RECOVERED = ["new", "lost", "recovered"];

/// Logs the calls of a socket's `disconnect` and `onRelease` listeners. A socket that has recovered is left out, because it has
/// the id of the one whose move has failed.
export function logEndings(socket, { hasOnRelease = true } = {}) {
  if (socket.recovered && !socket.moved) return;
  socket.on("disconnect", () => console.log("ended", socket.id, "disconnect"));
  if (hasOnRelease) socket.onRelease(() => console.log("ended", socket.id, "onRelease"));
}

/// The calls that `logEndings` has logged for a socket, when there are at least `count`.
export function endings(worker, id, count = 0) {
  const calls = () => worker.lines(`ended ${id}`);
  return eventually(
    `${worker.name} ends the socket ${id}`,
    () => (calls().length >= count || !worker.child.running) && calls(),
  );
}

/// Checks that a worker has run these listeners of a socket, and no others.
export async function assertEndings(worker, id, expected) {
  assert.deepEqual(await endings(worker, id, expected.length), expected, `the listeners on ${worker.name}`);
}

/// Logs the adapter's events for these rooms, with the value of `replaying` for a join or a leave.
export function logRoomEvents(nsp, rooms) {
  for (const event of ["create-room", "join-room", "leave-room", "delete-room"]) {
    nsp.adapter.on(
      event,
      (room, id) =>
        rooms.includes(room) && console.log("room", room, id ? `${event} ${nsp.sockets.get(id)?.replaying}` : event),
    );
  }
}

/// Passes each change of an outside feed to the sockets of a namespace, with `local` and with a subscription for each socket.
/// `GET /feed/NUMBER` is a change.
export function addFeed(nsp) {
  const feed = new EventEmitter().on("change", (number) => nsp.local.emit("local", number));
  nsp.server.httpServer.on("request", ({ url }, response) => {
    if (!url.startsWith("/feed/")) return;
    feed.emit("change", Number(url.slice("/feed/".length)));
    response.end();
  });
  nsp.on("connection", (socket) => {
    const forward = (number) => socket.emit("subscribed", number);
    const unsubscribe = () => feed.off("change", forward);
    feed.on("change", forward);
    socket.on("disconnect", unsubscribe).onRelease(unsubscribe);
  });
}

/// Stops `old` while the feed of `addFeed` changes, and checks that the client misses nothing. The middleware of `next` must log
/// "paused", and wait for the flag with the worker's name.
export async function checkFeedThroughStop(app, client, old, next) {
  const sent = [];
  async function change() {
    const path = `/feed/${sent.length}`;
    // The old worker is first, because it must not be behind. It may have exited.
    await http(old.config.port, path).catch(() => {});
    await http(next.config.port, path);
    sent.push(sent.length);
  }
  const changeUntil = (what, probe) => eventually(what, () => change().then(probe), { every: 1 });
  await change();
  old.child.kill("SIGTERM");
  await changeUntil("the move has begun", () => next.log().includes("paused"));
  await change();
  app.setFlag(next.name);
  await changeUntil("the old worker has exited", () => !old.child.running);
  await change();
  for (const event of ["local", "subscribed"]) {
    await client.until(`the last change as "${event}"`, () => client.values(event).includes(sent.at(-1)));
    assert.deepEqual(
      [...new Set(client.values(event))].sort((a, b) => a - b),
      sent,
      event,
    );
  }
  assert.deepEqual(
    [client.history, await app.stopOf(old)],
    [["new"], { moved: 1, moved_with_gap: 0, reconnected: {} }],
  );
}
