// The programs of src/examples with the commands of their guides, and the component of src/docs/chat/store.md, run as they are printed.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, readdirSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { Backend } from "../harness/backend.mjs";
import { CAN_ALL } from "../harness/chat.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { commandOf, copyExamples } from "../harness/examples.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { POSTGRES, startPostgres } from "../harness/postgres.mjs";
import { during, restartEach } from "../harness/program.mjs";
import { Proxy } from "../harness/proxy.mjs";
import { eventually, sleep } from "../harness/wait.mjs";

/// A team's project, with the packages of the tests.
const project = mkdtempSync(join(tmpdir(), "moim-recipes-"));
after(() => rmSync(project, { recursive: true }));
const file = (name) => join(project, name);
copyExamples(project, "events.mjs", "push.mjs", "archive.mjs", "emitter.mjs", "pictures.mjs");
writeFileSync(file("package.json"), '{ "type": "module" }');
writeFileSync(file("notify.mjs"), "export const notify = (user, { id }) => console.log(user, id);");

const skip =
  POSTGRES || process.env.MOIM_TEST_DEV === "1" ? false : "needs PostgreSQL (Debian: apt install postgresql)";

test(
  "push and archive miss nothing while nodes are restarted and killed",
  { skip },
  withCluster({ settings: CAN_ALL }, async ({ cluster, cleanup }) => {
    const [balancer, db] = [await Haproxy.start(cluster), await startPostgres()];
    cleanup(() => Promise.all([balancer.close(), db.close()]));
    function run(name) {
      const { env, args } = commandOf("extend/recipes.md", `${name}.mjs`, cluster.nodes);
      const program = spawnGuarded(process.execPath, args, {
        cwd: project,
        env: { ...db.env, ...env },
        logFile: file(`${name}.log`),
      });
      const stop = () => (program.kill("SIGKILL"), program.exit);
      cleanup(stop);
      return stop;
    }
    const logOf = (name) => (existsSync(file(`${name}.log`)) ? readFileSync(file(`${name}.log`), "utf8") : "");
    /// All that a program has printed, except its reports about the nodes that this test stops.
    const printed = (name) => logOf(name).replace(/^moim: http:\S+ (failed: .*|responds again)\n/gm, "");
    const archived = async () =>
      (await db.query("select id, message->>'text' as text from messages order by id")).rows.map(({ id, text }) => [
        id,
        text,
      ]);
    const room = "a room/with?signs";
    const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(balancer.url, { user })));
    for (const client of [ada, bob]) await client.ok("join", room);
    bob.close();
    await ada.next("offline");
    const insist = (event, payload) => eventually(event, () => ada.ok(event, payload));
    const say = async (text) => (await insist("message", { room, text, mid: unique("mid") })).id;
    const [, stopArchive] = [run("push"), run("archive")];
    // The archive is stopped before its first message, so it has to have stored its place without one.
    await eventually("the archive has a place", async () => (await db.query("select after from place")).rows[0].after);
    await stopArchive();
    await eventually("push follows the events", async () => (await say("anybody?")) && printed("push"));

    const [sent, expected] = [[], []];
    async function write(n) {
      const [id, text] = [await say("draft"), `it's "${n}"\0\u2028\n\n가\ud83d\\u0000`];
      await eventually("it is pushed before its deletion", () => printed("push").includes(id));
      await insist(n % 3 ? "edit" : "delete", { room, id, text });
      sent.push(`bob ${id}`);
      if (n % 3) expected.push([id, text.toWellFormed().replace("\0", "\ufffd")]);
      await sleep(20);
    }
    const archiveIsRight = async () =>
      isDeepStrictEqual(
        (await archived()).filter(([, text]) => text !== "anybody?"),
        expected,
      );
    for (const n of [0, 1, 2]) await write(n);
    run("archive");
    await eventually("the archive goes on where it was", archiveIsRight);
    await during(
      restartEach({ cluster, balancer }).then(() => cluster.nodes[0].kill9()),
      write,
      10,
    );
    const direct = await insist("message", { to: "bob", text: "anybody?", mid: "direct" });
    await eventually("the archive is right", archiveIsRight);
    await eventually("the direct message is pushed", () => printed("push").includes(direct.id));
    const pushed = printed("push").trim().split("\n");
    assert.deepEqual(pushed.slice(pushed.indexOf(sent[0])), [...sent, `bob ${direct.id}`]);
    assert.equal(printed("archive"), "");
    for (const name of ["push", "archive"]) assert.match(logOf(name), /^moim: http:\S+ failed: /m);

    await db.restart(() =>
      write(1).then(() => eventually("the archive waits", () => printed("archive").includes("Retrying"))),
    );
    await eventually("the archive continues", archiveIsRight);
    await db.query("insert into messages values ('0', '/', 'ended long ago', '{}', 'ada')");
    for (const [path, rest] of [
      [`rooms/${encodeURIComponent(room)}`, 2],
      ["users/ada", 0],
    ]) {
      await http(cluster.nodes[1].admin, `/v1/${path}`, { method: "DELETE" });
      await eventually(`${path} has left the archive`, async () => (await archived()).length === rest);
    }
  }),
);

test(
  "push reaches a locked phone, and survives failures",
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL, "presence.grace": "1s" } },
    async ({
      cluster: {
        folder,
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const [service, pushed] = [await Backend.start(), []];
      cleanup(() => service.close());
      const accept = ({ user, text }) => (pushed.push(`${user} ${text}`), { status: 200 });
      const isPushed = (line) => eventually(line, () => pushed.includes(line));
      service.answer = accept;
      for (const name of ["events.mjs", "push.mjs"]) writeFileSync(join(folder, name), readFileSync(file(name)));
      writeFileSync(
        join(folder, "notify.mjs"),
        `export async function notify(user, { text }) {
    const { ok, status } = await fetch("${service.url}", { method: "POST", body: JSON.stringify({ user, text }) });
    if (!ok) throw Object.assign(new Error("refused"), { statusCode: status });
  }`,
      );
      const run = () =>
        spawnGuarded(process.execPath, [join(folder, "push.mjs")], {
          env: { MOIM_NODES: `http://127.0.0.1:${node.admin}` },
          logFile: join(folder, "push.log"),
        });
      let program = run();
      const kill = () => (program.kill("SIGKILL"), program.exit);
      cleanup(kill);
      await eventually("it follows the events", () => existsSync(join(folder, "push-state/cursor")));
      const ada = await Client.ready(node.url, { user: "ada" });

      await step(
        "what came while the phone was silent is pushed once, also by a program that starts later",
        async () => {
          const radio = await Proxy.start({ target: node.client });
          cleanup(() => radio.close());
          const bob = await Client.ready(`http://127.0.0.1:${radio.port}`, {
            user: "bob",
            reconnection: false,
            transports: ["websocket"],
          });
          await kill();
          await bob.ok("read", await ada.ok("message", { to: "bob", text: "read" }));
          await bob.next("moim:read");
          radio.link().drop();
          await ada.ok("message", { to: "bob", text: "locked" });
          radio.link().cut();
          await eventually("bob is offline", async () => !(await http(node.admin, "/v1/users/bob")).json.online);
          await ada.ok("message", { to: "bob", text: "offline" });
          program = run();
          await Promise.all(["bob locked", "bob offline"].map(isPushed));
          assert.equal(pushed.length, 2);
        },
      );

      await step("a large room delays no direct message, and continues after failures and a restart", async () => {
        const users = Array.from({ length: 900 }, (_, n) => `u${100 + n}`);
        for (const user of ["ada", ...users])
          await http(node.admin, `/v1/users/${user}/join`, { method: "POST", body: { room: ".." } });
        const failures = { u101: { status: 410 }, u102: { status: 500 } };
        service.answer = (push) => failures[push.user] ?? (push.user < "u140" ? accept(push) : undefined);
        await ada.ok("message", { room: "..", text: "news" });
        await eventually("the room is stuck", () => service.questions.some(({ user }) => user === "u159"));
        await ada.ok("message", { to: "bob", text: "direct" });
        await isPushed("bob direct");
        assert.ok(!service.questions.some(({ user }) => user === users.at(-1)));
        failures.bob = { status: 500 };
        const regretted = await ada.ok("message", { to: "bob", text: "regretted" });
        await eventually("its push fails", () => service.questions.some(({ text }) => text === "regretted"));
        await ada.ok("delete", regretted);
        await kill();
        service.answer = accept;
        program = run();
        const due = users.filter((user) => user !== "u101").map((user) => `${user} news`);
        for (const line of due) await isPushed(line);
        await eventually("all jobs are done", () => readdirSync(join(folder, "push-state")).length === 1);
        assert.deepEqual(pushed.filter((line) => /news|regretted/.test(line)).sort(), due);
      });
    },
  ),
);

test(
  "the emitter reaches rooms, users and sockets on all nodes, with exceptions",
  withCluster({ settings: { namespaces: "/,/group-chat" } }, async ({ cluster }) => {
    process.env.MOIM_NODES = cluster.nodes.map(({ admin }) => `http://127.0.0.1:${admin}`).join();
    const io = new (await import(file("emitter.mjs"))).Emitter();
    const clients = await Promise.all(
      ["ada", "bob", "cy"].map((user, n) => Client.ready(cluster.nodes[n].url, { user })),
    );
    for (const client of clients.slice(0, 2)) await client.ok("join", "lobby");
    const emitters = [
      io.to("lobby").except("user:bob "),
      io.except("lobby"),
      io.in(["lobby", "user:cy"]).except(`sid:${clients[0].socket.id}`),
      io.to([]),
      io.of("group-chat").volatile,
      io,
    ];
    for (const [n, emitter] of emitters.entries()) await emitter.emit("notice", n);
    for (const client of clients) await client.next("notice", (n) => n === 5);
    assert.deepEqual(
      clients.map(({ log }) => log.filter(({ event }) => event === "notice").map(({ args }) => args[0])),
      [
        [0, 5],
        [2, 5],
        [1, 2, 5],
      ],
    );
  }),
);

test(
  "a picture by its link, and a component in a private room",
  withCluster(
    { nodes: 1, settings: { "rights.rooms": "lobby", "text-type": "any" } },
    async ({
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const [ada, bob] = await Promise.all(["ada", "bob"].map((user) => Client.ready(node.url, { user })));

      await step("a picture is uploaded, and only addresses of the storage are shown", async () => {
        const { sendPicture, pictureOf } = await import(file("pictures.mjs"));
        const storage = await Backend.start();
        cleanup(() => storage.close());
        for (const client of [ada, bob]) await client.ok("join", "lobby");
        const picture = Object.assign(new Blob(['{"pixels":3}']), { name: "cat.png" });
        assert.equal((await sendPicture(ada.socket, "lobby", picture, `${storage.url}/cat.png?signature=1`)).ok, true);
        assert.deepEqual(storage.questions, [{ path: "/who/cat.png?signature=1", method: "PUT", pixels: 3 }]);
        const shown = (message) => pictureOf(message, `${storage.url}/`);
        assert.equal(shown((await bob.next("message"))[0]), `${storage.url}/cat.png`);
        for (const picture of [undefined, 7, "javascript:alert(1)", `${storage.url}/../other`])
          assert.equal(shown({ picture }), null);
      });

      await step("the served types check the component and the README's client, and find a wrong event", async () => {
        for (const name of ["moim.d.ts", "moim-client.d.mts", "moim-client.mjs", "moim-store.d.mts", "moim-store.mjs"])
          writeFileSync(file(name), (await http(node.client, `/socket.io/${name}`)).text);
        for (const name of ["room.tsx", "login.ts"]) writeFileSync(file(name), codeTitled(["chat/store.md"], name));
        writeFileSync(file("readme.ts"), codeTitled(["../../README.md"], "client.js"));
        writeFileSync(
          file("wrong.ts"),
          `
      import { io } from "socket.io-client";
      import type { ChatSocket } from "./moim";
      import type { Socket } from "socket.io-client";
      import { createSocket, send } from "./moim-client.mjs";
      import { createStore } from "./moim-store.mjs";
      const socket: ChatSocket = io();
      const own = createSocket(io, "https://chat.example", { token: async () => null, path: "/ws" });
      (await send(own, "history", { room: "lobby" })).messages[0].text.trim();
      (await send(own, "rooms")).rooms[0].trim();
      // @ts-expect-error
      send(own, "message", { room: "lobby" });
      send(own, "handledInRust", 1);
      send(createSocket<Socket>(io), "message", "for a worker");
      createStore(io()).getHistory({ to: "bob" }).messages[0].text.trim();
      // @ts-expect-error
      createStore(socket).request("react", { room: "lobby", id: "000000000mk" });
      const list = await socket.emitWithAck("rooms", { details: true });
      if (list.ok) list.rooms[0].unread.toFixed();
      socket.emit("message", { to: "bob", text: "hello" });
      const { ok, rooms } = await socket.timeout(5000).emitWithAck("rooms");
      if (ok) rooms[0].trim();
      // @ts-expect-error
      rooms[0].trim();
      socket.timeout(5000).emit("blocks", (error, { users }) => error.message + users?.length);
      socket.timeout(5000).emit("join", "lobby", (error, { room }) => error.message + room);
      // @ts-expect-error
      socket.emit("react", { room: "lobby", id: "000000000mk" });
      // @ts-expect-error
      socket.on("moim:edited", ({ emoji }) => emoji);`,
        );
        const options = ["--strict", "--jsx", "react-jsx", "--target", "es2022", "--module", "preserve"];
        const { status, stdout } = spawnSync(
          file("node_modules/.bin/tsc"),
          [...options, "room.tsx", "login.ts", "readme.ts", "wrong.ts"],
          { cwd: project, encoding: "utf8" },
        );
        assert.deepEqual([status, stdout], [0, ""]);
      });

      await step("the component works in strict mode, and its tab still gets the room after the unmount", async () => {
        const { window } = new (await import("jsdom")).JSDOM("<main></main>");
        for (const name of ["window", "document", "navigator"]) globalThis[name] ??= window[name];
        const [{ StrictMode, createElement }, { createRoot }, { Room }] = await Promise.all([
          import("react"),
          import("react-dom/client"),
          import(file("room.js")),
        ]);
        for (const { user } of [ada, bob])
          await http(node.admin, `/v1/users/${user}/join`, { method: "POST", body: { room: "private" } });
        const [phone, main] = [await Client.ready(node.url, { user: "ada" }), window.document.querySelector("main")];
        const store = (await import(file("moim-store.mjs"))).createStore(ada.socket);
        const lines = [];
        async function say(text) {
          await bob.ok("message", { room: "private", text });
          lines.push(`bob: ${typeof text === "string" ? text : JSON.stringify(text)}`);
          await phone.next("message", (message) => isDeepStrictEqual(message.text, text));
        }
        const showsAll = () =>
          eventually(lines.join(), () =>
            isDeepStrictEqual(
              [...main.querySelectorAll("li")].map((item) => item.textContent),
              lines,
            ),
          );
        for (const mount of [1, 2]) {
          await say(`before ${mount}`);
          const root = createRoot(main);
          root.render(createElement(StrictMode, null, createElement(Room, { store, room: "private" })));
          await showsAll();
          await say({ during: mount });
          await showsAll();
          await http(node.admin, `/v1/rooms/private/messages/${phone.messages("private").at(-1).id}`, {
            method: "DELETE",
          });
          lines.pop();
          await showsAll();
          root.unmount();
          await store.settled();
          await say(`after ${mount}`);
          await ada.next("message", ({ text }) => text === `after ${mount}`);
        }
        const leaves = () => ada.rawSent.filter((packet) => packet.includes('"leave"')).length;
        assert.equal(leaves(), 0, "the component opens no preview, which would bring a removed member back");
        store.open("private", { preview: true })();
        const closePreview = store.open("private", { preview: true });
        await store.settled();
        closePreview();
        await store.settled();
        assert.equal(leaves(), 1, "reopening a preview at once, as strict mode does, costs no request");
        await say("after the preview");
        await ada.next("message", ({ text }) => text === "after the preview");
        assert.ok(
          window.document.hidden && store.getSnapshot().rooms.every(({ room, read }) => room !== "private" || !read),
          "a hidden tab marks nothing",
        );
        assert.deepEqual(ada.events("moim:error"), []);
      });

      await step(
        "the component does not bring a removed member back, after a recovery or in a new session",
        async () => {
          const [{ StrictMode, createElement }, { createRoot }, { Room }] = await Promise.all([
            import("react"),
            import("react-dom/client"),
            import(file("room.js")),
          ]);
          const dan = await Client.ready(node.url, { user: "dan" });
          const store = (await import(file("moim-store.mjs"))).createStore(dan.socket);
          const main = globalThis.document.createElement("main");
          const root = createRoot(main);
          await store.request("join", "lobby");
          await store.send({ room: "lobby", text: "as a member" });
          root.render(createElement(StrictMode, null, createElement(Room, { store, room: "lobby" })));
          await eventually("the room", () => main.textContent.includes("as a member"));
          await http(node.admin, "/v1/users/dan/leave", { method: "POST", body: { room: "lobby" } });
          await eventually("the removal", () => main.textContent === "join the room first");
          for (const reconnect of [() => dan.dropTransport(), () => dan.socket.disconnect().connect()]) {
            reconnect();
            await dan.waitReady(dan.readies.length + 1);
            await store.settled();
            assert.deepEqual([store.getSnapshot().rooms, main.textContent], [[], "join the room first"]);
          }
          root.unmount();
        },
      );

      await step("a logout closes the store, and the next login sees nothing of the former user", async () => {
        const { logIn } = await import(file("login.js"));
        const former = logIn(node.url, { auth: { user: "ada" } });
        cleanup(former.logOut);
        await former.store.settled();
        assert.ok(former.store.getSnapshot().rooms.some(({ room }) => room === "private"));
        former.logOut();
        assert.match((await former.store.send({ room: "private", text: "too late" })).error.message, /closed/);

        const { store, logOut } = logIn(node.url, { auth: { user: "cy" } });
        cleanup(logOut);
        assert.deepEqual(store.getSnapshot().rooms, []);
        assert.ok((await store.request("join", "lobby")).ok);
        assert.equal(store.getSnapshot().user, "cy");
      });
    },
  ),
);
