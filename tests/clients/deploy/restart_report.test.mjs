// The report of `moim rolling-restart` counts the clients that have missed events.
import test from "node:test";
import assert from "node:assert/strict";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { range, withWorkers } from "../workers/support/harness.mjs";

const settings = { namespaces: "/chat", "workers.namespaces": "/workers" };

test(
  "refused replays and the clients of workers without recovery are reported",
  withWorkers({ settings }, async ({ app, cluster }) => {
    await app.start("owner");
    // Each client moves once: from the leader, which is restarted last, to a node that has been restarted before.
    const leader = await cluster.leader();
    const connect = (ns, count) =>
      Promise.all(range(count).map((nth) => app.connect(ns, { server: leader, auth: { user: `user${nth}` } })));
    const [chatting, ofWorker] = [await connect("/chat", 3), await connect("/workers", 4)];
    for (const { socket } of [...chatting, ...ofWorker]) {
      socket.once("disconnect", () => {
        socket.io.uri = cluster.others(leader)[0].url;
        if (socket.nsp === "/chat" && socket !== chatting[0].socket) socket._lastOffset = "of another cluster";
      });
    }

    const report = JSON.parse(await rollingRestart(cluster, "--json"));
    const expected = { moved: 7, recovered: 3, replays_refused: 2, without_recovery: 4 };
    assert.deepEqual(report, { ...report, ...expected });
    for (const [nth, client] of chatting.entries())
      await client.hasHistory("new", "lost", nth === 0 ? "recovered" : "new");
  }),
);
