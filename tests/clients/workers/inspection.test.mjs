// The admin API, the commands and the dashboard in a namespace of workers: lists, emits and disconnects on all nodes.
import test from "node:test";
import assert from "node:assert/strict";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { openDashboard } from "../harness/dashboard.mjs";
import { change } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "./support/harness.mjs";
import { RECONNECTED, RECOVERED } from "./support/moves.mjs";
import { openProject } from "./support/project.mjs";

const MARKUP = "<b>a/b?#";
const LONG_NAME = "z".repeat(300);
const sorted = (list) => list.toSorted();
const idsOf = (clients) => sorted(clients.map(({ id }) => id));

/// All rows of a list, in pages of two.
async function walk(cluster, path, key) {
  const rows = [];
  for (let after = ""; after !== undefined;) {
    const page = await cluster.admin(cluster.nodes[1], `${path}?limit=2${after}`);
    assert.ok(page[key].length <= 2);
    rows.push(...page[key]);
    after = page.next && `&after=${encodeURIComponent(page.next)}`;
  }
  return rows;
}

/// Connects a client that joins these rooms, and waits until its node has them.
async function enter(app, server, rooms, ns = "/") {
  const client = await app.connect(ns, { server, auth: { rooms } });
  Object.assign(client, { node: server.name, worker: await client.request("worker") });
  const listed = async () => (await app.cluster.admin(server, `/v1/sids/${client.id}`)).rooms;
  await eventually("the node has the rooms", async () => (await listed()).length === new Set(rooms.map(String)).size);
  return client;
}

for (const recovery of [undefined, { skipMiddlewares: false }]) {
  test(
    `operators see and reach the sockets of workers, ${recovery ? "with" : "without"} recovery`,
    withWorkers({ nodes: 3 }, async ({ app, cluster, step }) => {
      const [first, second, third] = cluster.nodes;
      const workers = [await app.start("rooms", { recovery }), await app.start("rooms", { recovery })];
      const get = (path) => cluster.admin(first, path);
      const post = (path, body) => http(first.admin, path, { method: "POST", body });
      const ada = await enter(app, first, ["lobby", 7, "7"]);
      const bob = await enter(app, second, ["lobby", 7, LONG_NAME, `${LONG_NAME}z`]);
      const eve = await enter(app, third, ["lobby", MARKUP]);
      const dan = await enter(app, third, []);
      const doc = await enter(app, second, ["lobby"], "/doc/1");
      const clients = [ada, bob, eve, dan];
      const rooms = {
        7: [ada, bob],
        [MARKUP]: [eve],
        lobby: [ada, bob, eve],
        [LONG_NAME]: [bob],
        [`${LONG_NAME}z`]: [bob],
      };
      const mapOf = (entries, value) => Object.fromEntries(entries.map(([key, each]) => [key, value(each)]));
      const byId = clients.map((client) => [client.id, client]);
      const rowsOf = (some) =>
        idsOf(some)
          .map((id) => some.find((it) => it.id === id))
          .map(({ id, node, worker }) => [id, node, worker]);
      const locations = (sids) => sids.map(({ sid, node, worker }) => [sid, node, worker]);

      await step("every node has the whole state", async () => {
        for (const node of cluster.nodes) {
          const { sids, rooms: listed, sockets, unreachable } = await cluster.admin(node, "/v1/state");
          assert.deepEqual(listed, mapOf(Object.entries(rooms), idsOf));
          assert.deepEqual(
            sids,
            mapOf(byId, (client) => Object.keys(rooms).filter((room) => rooms[room].includes(client))),
          );
          assert.deepEqual([sockets, unreachable], [mapOf(byId, ({ node, worker }) => ({ node, worker })), []]);
        }
        assert.deepEqual((await get("/v1/state?ns=/doc/1")).rooms, { lobby: [doc.id] });
      });

      await step("the lists page, and filter", async () => {
        assert.deepEqual(locations(await walk(cluster, "/v1/sids", "sids")), rowsOf(clients));
        assert.deepEqual(locations(await walk(cluster, "/v1/rooms/lobby", "sids")), rowsOf(rooms.lobby));
        assert.deepEqual(
          (await walk(cluster, "/v1/rooms", "rooms")).map(({ room, sids }) => [room, sids]),
          Object.entries(rooms).map(([room, members]) => [room, members.length]),
        );
        assert.deepEqual(locations((await get(`/v1/sids?node=${third.name}`)).sids), rowsOf([eve, dan]));
        assert.deepEqual(
          (await get("/v1/rooms?prefix=lo")).rooms.map(({ room }) => room),
          ["lobby"],
        );
        assert.deepEqual(
          [(await get("/v1/rooms/7?limit=1")).sockets, (await get(`/v1/rooms/${LONG_NAME}`)).sockets],
          [2, 1],
        );
        for (const path of ["/v1/rooms/nowhere", "/v1/sids/0123456789abcdef"])
          assert.equal((await http(first.admin, path)).status, 404);
        const counts = ({ namespaces, next }) => [
          namespaces.map(({ ns, rooms, sockets }) => [ns, rooms, sockets]),
          next,
        ];
        assert.deepEqual(counts(await get("/v1/namespaces?limit=1")), [[["/", 5, 4]], "/"]);
        assert.deepEqual(counts(await get("/v1/namespaces?after=/")), [[["/doc/1", 1, 1]], undefined]);
      });

      await step("the commands list them, and the status counts their events", async () => {
        const run = (...args) => moim([...args, ...adminOf(first)]);
        const row = new RegExp(`${eve.id} +${eve.worker} +${third.name} +connected`);
        assert.match(await run("room", "list"), /^lobby +3 +3 /m);
        assert.match(await run("room", "show", "lobby"), /^lobby has 3 sockets/m);
        assert.match(await run("room", "show", "lobby"), row);
        assert.match(await run("socket", "list"), row);
        assert.match(await run("socket", "show", eve.id), /^lobby +\/$/m);
        const events = async () =>
          (await get("/v1/cluster")).nodes.reduce((sum, node) => sum + node.service.events.accepted, 0);
        await eventually("the status has the five events", async () => (await events()) === 5);
      });

      await step(
        "an emit reaches each selected socket once, and is written to the log only with recovery",
        async () => {
          const { position } = await get("/v1/cluster?consistency=linearizable");
          const emits = [
            [{ rooms: ["lobby", 7], sids: [ada.id] }, [ada, bob, eve]],
            [{ rooms: [7], except: { sids: [ada.id] } }, [bob]],
            [{ rooms: [dan.id] }, [dan]],
            [{ all: true, except: { rooms: ["lobby"] }, volatile: true }, [dan]],
            [{ rooms: ["nowhere"] }, []],
            [{ ns: "/doc/1", rooms: ["lobby"] }, [doc]],
            [{ all: true }, clients],
          ];
          for (const [index, [selection, receivers]] of emits.entries()) {
            const { json } = await post("/v1/emit", { ...selection, event: "message", args: [index, "text"] });
            assert.deepEqual(json, { ok: true, sockets: receivers.length, unreachable: [] });
          }
          for (const client of [...clients, doc]) {
            const expected = emits.flatMap(([, receivers], index) =>
              receivers.includes(client) ? [["message", index, "text"]] : [],
            );
            await client.received("message", expected.length);
            // With recovery, a stored event ends in its offset.
            assert.deepEqual(
              client.events.map((event) => (recovery ? event.slice(0, 3) : event)),
              expected,
            );
          }
          assert.equal((await get("/v1/cluster?consistency=linearizable")).position !== position, Boolean(recovery));
          for (const wrong of [
            { users: ["ada"] },
            { all: true, event: "disconnect" },
            { all: true, event: "moim:offset" },
            {},
          ])
            assert.equal((await post("/v1/emit", { event: "notice", ...wrong })).status, 400);
        },
      );

      await step("a socket whose connection is cut comes back, and a disconnected one does not", async () => {
        assert.equal((await post(`/v1/sids/${bob.id}/disconnect`, { reconnect: true })).status, 200);
        await bob.hasHistory(...(recovery ? RECOVERED : RECONNECTED));
        await first.logged(/moim::audit.*\/disconnect.*reconnect: true/);
        await moim(["socket", "disconnect", bob.id, ...adminOf(first)]);
        await bob.hasHistory(...(recovery ? RECOVERED : RECONNECTED), "io server disconnect");
        await eventually("its worker runs the handler", () =>
          workers.some((worker) => worker.lines(`ended ${bob.id}`).includes("server namespace disconnect")),
        );
        await eventually("it is gone", async () => (await http(first.admin, `/v1/sids/${bob.id}`)).status === 404);
        assert.equal((await post(`/v1/sids/${bob.id}/disconnect`)).status, 404);
        assert.deepEqual((await post(`/v1/users/${dan.id}/disconnect`)).json, { ok: true, sessions: 1 });
        await dan.hasHistory("new", "io server disconnect");
      });

      if (recovery) {
        await step("a client that is away is listed as such, and cannot recover once it is disconnected", async () => {
          await ada.drop();
          await eventually("it is away", async () => !(await get(`/v1/sids/${ada.id}`)).attached);
          assert.deepEqual((await get(`/v1/sids/${ada.id}`)).rooms, ["7", "lobby"]);
          assert.equal((await get("/v1/sids")).sids.find(({ sid }) => sid === ada.id).attached, false);
          assert.equal((await post(`/v1/sids/${ada.id}/disconnect`)).status, 200);
          await ada.reconnect();
          await ada.hasHistory(...RECONNECTED);
        });
        return;
      }

      await step("a node that does not respond is named", async () => {
        const silent = (await cluster.leader()) === third ? second : third;
        const ns = silent === third ? "/" : "/doc/1";
        await silent.freeze();
        const paths = ["/v1/state", "/v1/rooms", "/v1/rooms/nowhere", "/v1/sids"].map((path) => `${path}?ns=${ns}`);
        const [listing, emitted, missing, ...responses] = await Promise.all([
          moim(["socket", "list", ...adminOf(first)]),
          post("/v1/emit", { all: true, event: "notice" }),
          http(first.admin, `/v1/sids/${(silent === third ? eve : doc).id}`),
          ...[...paths, "/v1/namespaces"].map(get),
        ]);
        for (const { unreachable } of [emitted.json, ...responses]) assert.deepEqual(unreachable, [silent.name]);
        for (const text of [listing, missing.text]) assert.match(text, new RegExp(`did not respond: ${silent.name}`));
        await silent.kill9();
        assert.deepEqual((await get("/v1/state")).unreachable, [silent.name]);
        silent.start();
        await cluster.ready(silent);
        await silent.term();
        await eventually("a node that has shut down has no sockets to miss", async () => {
          return (await get("/v1/state")).unreachable.length === 0;
        });
      });
    }),
  );
}

test(
  "beside the chat, the dashboard and the emitter example reach the sockets of workers",
  withWorkers({ nodes: 1, settings: { "workers.namespaces": "/app" } }, async (context) => {
    const { app, cluster, step, cleanup } = context;
    const [node] = cluster.nodes;
    await app.start("rooms");
    const client = await enter(app, node, ["user:7", MARKUP], "/app");

    await step("the chat's responses have no field of workers, and its sessions belong to their users", async () => {
      const { socket } = await Client.ready(node.url, { user: "ada" });
      assert.deepEqual(Object.keys(await cluster.admin(node, "/v1/state")), [
        "applied",
        "consistency",
        "sids",
        "rooms",
        "members",
      ]);
      assert.equal((await http(node.admin, `/v1/sids/${socket.id}/disconnect`, { method: "POST" })).status, 409);
    });

    await step("the emitter takes every name for a room or a socket id", async () => {
      const code = `import { Emitter } from ${JSON.stringify(new URL("../../../src/examples/emitter.mjs", import.meta.url))};
        const io = new Emitter({ workers: true }).of("app");
        await io.to("user:7").except(${JSON.stringify(client.id)}).emit("notice", "not for you");
        await io.to("user:7").emit("notice", "hello");`;
      await openProject(context)("emitter", code);
      assert.deepEqual(await client.received("notice"), ["hello"]);
    });

    if (!CHROMIUM) return;
    await step("the dashboard leads from its header to a socket, and disconnects it", async () => {
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const { page, errors, shows } = await openDashboard(browser, `127.0.0.1:${node.admin}`);
      await shows("#chat-rooms", /^rooms2$/);
      await shows("#chat-sockets", /^sockets2$/);
      await page.selectOption("#namespace", "/app");
      await page.locator("header").getByRole("link", { name: "Sessions" }).click();
      await shows("#found", new RegExp(`${client.id}${client.worker}${node.name}connected`));
      await page.locator("header").getByRole("link", { name: "Rooms" }).click();
      await page.getByRole("link", { name: MARKUP, exact: true }).waitFor();
      assert.ok(
        await page.$eval("#found td", (cell) => cell.getBoundingClientRect().bottom < globalThis.innerHeight),
        "in view",
      );
      await page.getByRole("link", { name: MARKUP, exact: true }).click();
      await page.getByRole("link", { name: client.id }).click();
      await shows("#found", /user:7/);
      assert.deepEqual(errors, []);
      await page.getByRole("button", { name: "Disconnect…" }).click();
      await page.click("#confirm-do");
      await client.hasHistory("new", "io server disconnect");
    });
  }),
);

test(
  "a worker's client recovers the emits that it missed, also from while no worker ran",
  withWorkers({ nodes: 3 }, async ({ app, cluster }) => {
    const [first, second] = cluster.nodes;
    const emit = (body, value) => change(second, "/v1/emit", { ...body, event: "notice", args: [value] });
    const config = { recovery: { skipMiddlewares: false } };
    const worker = await app.start("rooms", config);
    const ada = await enter(app, first, ["lobby", 7]);
    await emit({ rooms: ["lobby"] }, "live");
    await ada.received("notice");

    await ada.drop();
    await emit({ rooms: ["lobby", 7] }, "rooms");
    await emit({ sids: [ada.id] }, "sid");
    await emit({ rooms: ["lobby"], except: { sids: [ada.id] } }, "excluded");
    await emit({ rooms: ["lobby"], volatile: true }, "volatile");
    await worker.term();
    await emit({ all: true }, "without a worker");
    await app.start("rooms", config);
    await ada.reconnect();
    assert.equal(ada.socket.recovered, true);
    assert.deepEqual(await ada.received("notice", 4), ["live", "rooms", "sid", "without a worker"]);
  }),
);
