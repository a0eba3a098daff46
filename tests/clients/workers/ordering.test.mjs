// What a worker did before it signalled another process is in effect for that process, as with the Redis adapter.
import test from "node:test";
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { range, withWorkers } from "./support/harness.mjs";

/// A signal overtakes everything on a link with this delay.
const LINK_DELAY_MS = 20;
const MODES = [
  ["without recovery", undefined],
  ["with recovery", {}],
];

const call = async ({ url }, ...action) => (await fetch(url, { method: "POST", body: JSON.stringify(action) })).json();

/// The nodes stop waiting for a process that the machine has stalled, and the order is then not promised.
const isStalled = (cluster) => cluster.nodes.some((node) => node.log().includes("no longer wait"));

function assertUnlessStalled(t, cluster, actual, expected) {
  if (isStalled(cluster)) t.diagnostic("a worker was stalled");
  else assert.deepEqual(actual, expected);
}

for (const [mode, recovery] of MODES) {
  test(
    `${mode}, a join, a leave or a change of data is in effect before a signal arrives`,
    withWorkers({ nodes: 1 }, async ({ app, cluster, step, cleanup }) => {
      const [node] = cluster.nodes;
      const proxy = await Proxy.start({ target: node.admin });
      cleanup(() => proxy.close());
      const owner = await app.start("ordering", { recovery, env: { MOIM_NODES: `127.0.0.1:${proxy.port}` } });
      const client = await app.connect();
      client.socket.on("question", (value, ack) => ack(value));
      const peer = await app.start("ordering", { recovery });
      const emitter = await app.spawn("ordering", { options: { emitOnly: true } });
      await emitter.logged("listening");
      proxy.link().delay(LINK_DELAY_MS);

      const senders = {
        "another worker": (room, value) => call(peer, "emit", room, value),
        "an emitter": (room, value) => call(emitter, "emit", room, value),
        "/v1/emit": (room, value) =>
          http(node.admin, "/v1/emit", { method: "POST", body: { rooms: [room], event: "report", args: [value] } }),
      };
      for (const [name, send] of Object.entries(senders)) {
        await step(`for an emit by ${name}`, async (t) => {
          client.events = [];
          for (const change of ["join", "leave", "join", "leave"]) {
            await call(owner, change, client.id, name);
            await send(name, `after a ${change}`);
            // The next change must not overtake this emit.
            const ends = client.values("report").filter((value) => value === "end").length;
            await send(client.id, "end");
            await client.until(
              "the end",
              () => client.values("report").filter((value) => value === "end").length > ends,
            );
          }
          const round = ["after a join", "end", "end"];
          assertUnlessStalled(t, cluster, client.values("report"), [...round, ...round]);
        });
      }

      for (const [name, program] of [
        ["another worker", peer],
        ["an emitter", emitter],
      ]) {
        await step(`for a query by ${name}`, async (t) => {
          const room = `asked by ${name}`;
          const results = [];
          await call(owner, "join", client.id, room);
          results.push(await call(program, "emitWithAck", room, "acked"));
          await call(owner, "setData", client.id, name);
          results.push(await call(program, "fetch", room));
          await call(owner, "leave", client.id, room);
          results.push(await call(program, "fetch", room));
          assertUnlessStalled(t, cluster, results, [["acked"], [name], []]);
        });
      }

      await step("for socketsJoin, while both workers call it", async (t) => {
        // The node dates a worker's calls by the fastest reading of its clock, so it needs some without the delay.
        proxy.link().heal();
        for (const reading of range(20)) {
          await call(owner, "emit", "everybody", reading);
          await client.until("the emit", () => client.values("report").includes(reading));
        }
        proxy.link().delay(LINK_DELAY_MS);

        client.events = [];
        const rooms = range(4).map((n) => `invited ${n}`);
        await Promise.all(
          rooms.map(async (room) => {
            await call(owner, "invite", "nobody", "nothing");
            await call(owner, "join", client.id, room);
            await call(peer, "invite", room, `after ${room}`);
          }),
        );
        await client.until("all invitations", () => client.events.length === rooms.length || isStalled(cluster));
        await call(owner, "leave", client.id, rooms[0]);
        await call(peer, "invite", rooms[0], "after a leave");
        await call(peer, "emit", client.id, "end");
        await client.until("the end", () => client.values("report").includes("end"));
        assertUnlessStalled(t, cluster, client.values("report").sort(), [
          ...rooms.map((room) => `after ${room}`),
          "end",
        ]);
      });

      await step("for the admin API", async (t) => {
        await call(owner, "join", client.id, "listed");
        assertUnlessStalled(t, cluster, (await http(node.admin, "/v1/rooms/listed")).json.sockets, 1);
      });

      await step("a query does not see the caller's later call", async () => {
        assert.equal(await call(peer, "fetchAndClear", "everybody"), 1);
      });

      await step("a worker's joins and leaves stay in order with its own calls and emits", async () => {
        client.events = [];
        await call(owner, "emitAroundChanges", client.id);
        await client.until("the end", () => client.values("report").includes("end"));
        assert.deepEqual(client.values("report"), ["before the leave", "end"]);
      });

      await step("a frozen worker holds up neither emits nor queries", async () => {
        owner.child.kill("SIGSTOP");
        await call(peer, "emit", client.id, "past the frozen worker");
        await client.until("the event", () => client.values("report").includes("past the frozen worker"));
        assert.equal((await call(peer, "fetch", client.id)).length, 1);
        await node.logged(/no longer wait/);
        assert.deepEqual(client.history, ["new"]);
      });
    }),
  );

  test(
    `${mode}, simultaneous joins leave no client with a stale list or unannounced`,
    withWorkers({ nodes: 3 }, async ({ app, cluster, step }) => {
      await Promise.all(range(2).map(() => app.start("ordering", { recovery })));
      const clients = await app.connectToAllNodes();
      async function inEachRoom(event) {
        const rooms = range(40).map((n) => `${event} ${n}`);
        for (const client of clients) client.events = [];
        for (const room of rooms) await Promise.all(clients.map((client) => client.request(event, room)));
        for (const client of clients) client.socket.emit("done");
        for (const client of clients) await client.received("done", clients.length);
        return rooms;
      }

      await step("the last size that each client hears is right", async (t) => {
        const rooms = await inEachRoom("enter");
        const stale = rooms.filter((room) => clients.some((client) => client.values(room).at(-1) !== clients.length));
        assertUnlessStalled(t, cluster, stale, []);
      });

      await step("of two clients, at least one hears of the other", async (t) => {
        const rooms = await inEachRoom("announce");
        const heard = (room) => clients.reduce((sum, client) => sum + client.values(room).length, 0);
        const pairs = (clients.length * (clients.length - 1)) / 2;
        assertUnlessStalled(
          t,
          cluster,
          rooms.filter((room) => heard(room) < pairs),
          [],
        );
      });
    }),
  );
}
