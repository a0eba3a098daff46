// The counters behind the deploy and company tables of scripts/bench.sh, against servers that make known mistakes.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { Server } from "socket.io";
import { AuditedCrowd } from "../bench/audited_crowd.mjs";
import { Crowd } from "../bench/company/crowd.mjs";
import { medianAndRange } from "../bench/page/markdown.mjs";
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
  const crowd = new AuditedCrowd({ url: `http://127.0.0.1:${http.address().port}`, clients: CLIENTS });
  t.after(() => {
    crowd.close();
    return io.close();
  });
  await crowd.join();
  async function measure(event) {
    crowd.startMeasuring(100);
    await event();
    const { missed, duplicates, disconnected, kept } = await crowd.stopMeasuring();
    return { missed, duplicates, disconnected, kept };
  }

  mistakes.push("skip the sender", "repeat", "skip the sender");
  const mistaken = await measure(() => eventually("the mistakes", () => mistakes.length === 0));
  assert.deepEqual(mistaken, { missed: 2, duplicates: CLIENTS, disconnected: 0, kept: 0 });

  const { disconnected, kept } = await measure(() => {
    const [socket] = io.sockets.sockets.values();
    socket.conn.close();
    return once(io, "connection");
  });
  assert.deepEqual({ disconnected, kept }, { disconnected: 1, kept: 0 });

  const undisturbed = await measure(() => {});
  assert.deepEqual(undisturbed, { missed: 0, duplicates: 0, disconnected: 0, kept: 0 }, "each measurement starts anew");
});

test("a time is the median of its runs, with their range", () => {
  assert.equal(medianAndRange([81, 217, 77, 9.5, 1330]), "81 (9.5–1,330)");
  assert.equal(medianAndRange([undefined, 81]), "81");
  assert.equal(medianAndRange([undefined]), "n/a");
});

test("the company's crowd retries a refusal, and counts missed deliveries and stray disconnects", async (t) => {
  const http = createServer().listen(0, "127.0.0.1");
  const io = new Server(http);
  let refusals = 1;
  io.on("connection", (socket) => {
    const { user } = socket.handshake.auth;
    const room = user === "user-0" ? "room-0" : "room-1";
    socket.on("rooms", (_, ack) => {
      if (refusals-- > 0) ack({ ok: false, error: { code: "unavailable", retry: true } });
      else ack({ ok: true, rooms: [{ room, last: null, read: null, unread: 1 }] });
    });
    socket.on("history", (_, ack) => ack({ ok: true, messages: [], more: false }));
    // Nobody receives the message.
    socket.on("message", (_, ack) => ack({ ok: true, id: "00000000001" }));
    socket.emit("ready", { user, recovered: false });
  });
  await once(http, "listening");
  const crowd = new Crowd({ ports: [http.address().port], users: 2, roomsPerUser: 1 });
  t.after(() => {
    crowd.stopSending();
    crowd.logOut();
    return io.close();
  });

  crowd.arrive();
  await eventually(
    "both have loaded, and a message",
    () => crowd.progress().settled === 2 && crowd.progress().acked > 0,
  );
  const { acked, undelivered } = crowd.audit();
  assert.equal(undelivered, acked.length);

  const [socket] = io.sockets.sockets.values();
  socket.conn.close();
  const [again] = await once(io, "connection");
  await new Promise((resolve) => again.once("rooms", resolve));
  const expected = { timeouts: 0, refusals: 1, reconnects: 1, lostSessions: 1, strayDisconnects: 1, presenceEvents: 0 };
  assert.deepEqual(crowd.takeCounts(), expected);
});
