// The counters behind the deploy table of scripts/bench.sh, against a server that makes known mistakes.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { Server } from "socket.io";
import { AuditedCrowd } from "../bench/audited_crowd.mjs";
import { eventually } from "../harness/wait.mjs";

const CLIENTS = 5;

test("the crowd counts missed deliveries, duplicates and lost sessions", async (t) => {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http);
  const mistakes = [];
  io.on("connection", (socket) => {
    socket.on("join", (_, ack) => ack({ ok: true }));
    socket.on("message", (message, ack) => {
      const mistake = mistakes.shift();
      (mistake === "skip the sender" ? socket.broadcast : io).emit("message", message);
      if (mistake === "repeat") io.emit("message", message);
      ack({ ok: true });
    });
  });
  await once(http, "listening");
  const crowd = new AuditedCrowd(`http://127.0.0.1:${http.address().port}`, CLIENTS);
  t.after(() => {
    crowd.close();
    return io.close();
  });
  await crowd.join();

  mistakes.push("skip the sender", "repeat", "skip the sender");
  const { missed, duplicates } = await crowd.measure(100, () =>
    eventually("the mistakes", () => mistakes.length === 0),
  );
  assert.deepEqual({ missed, duplicates }, { missed: 2, duplicates: CLIENTS });

  const { disconnected, kept } = await crowd.measure(100, () => {
    const [socket] = io.sockets.sockets.values();
    socket.conn.close();
    return once(io, "connection");
  });
  assert.deepEqual({ disconnected, kept }, { disconnected: 1, kept: 0 });
});
