// Later exports of the same chat add each message once, and imported rooms are listed by time.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { PATIENCE, eventually, within } from "../harness/wait.mjs";

/// A release that imports without comparing ids.
const RELEASE = "a7cd9a8";
const AT = 1512085950000;
const settings = { can: "edit,delete", "history.size": 4000, "history.ttl": "36500d" };

const lines = (room, messages) =>
  messages.map((message) => JSON.stringify({ room, user: "ada", text: "ok", at: AT, ...message })).join("\n");
const run = async (node, room, messages, ...flags) =>
  (await moim(["import", ...flags, ...adminOf(node)], { input: lines(room, messages) })).replace(/\s+/g, " ");
const post = (node, room, messages, resume) =>
  http(node.admin, "/v1/import", { method: "POST", body: { rooms: [{ room, messages }], resume } });
const texts = async (node, room) =>
  (await http(node.admin, `/v1/rooms/${room}/messages`)).json.messages.flatMap(({ text }) => text ?? []);
const names = ({ rooms }) => rooms.map(({ room }) => room);

test(
  "ids of imported messages",
  withCluster({ nodes: 1, settings }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;

    await step("an id identifies its message after changes in the old chat and in moim", async () => {
      const first = [..."abcd"].map((text, id) => ({ id, text }));
      assert.doesNotMatch(await run(node, "lobby", first), /warning/);
      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", "lobby");
      const {
        messages: [a, b],
      } = await ada.ok("history", "lobby");
      await ada.ok("edit", { room: "lobby", id: a.id, text: "edited" });
      await ada.ok("delete", { room: "lobby", id: b.id });
      const later = [
        { id: "0", text: "A" },
        { ...first[1], user: "eve" },
        { ...first[2], at: AT + 9 },
        first[3],
        { id: 4, text: "d" },
      ];
      assert.match(
        await run(node, "lobby", later),
        /Imported 1 message .* skipped 4 .*warning: skipped 3 messages .*\(id 0, 1, 2\)/,
      );
      for (const file of [first, later])
        await run(
          node,
          "lobby",
          file.map((line) => ({ ...line, id: undefined })),
        );
      assert.deepEqual(await texts(node, "lobby"), ["edited", "c", "d", "d"]);
      assert.match(await run(node, "other", first), /Imported 4 messages/);
    });

    await step(
      "different lines with one id are all imported, also from different batches, and a copy is not",
      async () => {
        const file = Array.from({ length: 1500 }, (_, id) => ({ id, at: AT + id }));
        file.push({ id: 0, at: AT + 1500 }, file[7]);
        assert.match(await run(node, "shared", file), /Imported 1501 messages.*same id, such as line 1 and line 1501/);
        assert.match(await run(node, "shared", file), /Imported 0 messages/);
      },
    );

    await step("lines with one id that differ only in a field are all imported", async () => {
      for (const summary of [/Imported 2 messages/, /Imported 0 messages/]) {
        assert.match(
          await run(
            node,
            "joined",
            [
              { id: 1, file: "a" },
              { id: 1, file: "b" },
            ],
            "--keep=file",
          ),
          summary,
        );
      }
    });

    await step("a line's original_id is not its id", async () => {
      await run(node, "forwards", [{ original_id: 5, text: "a" }], "--keep=original_id");
      await run(
        node,
        "forwards",
        [
          { id: 5, text: "b" },
          { id: 6, original_id: 5, text: "b" },
        ],
        "--keep=original_id",
      );
      await run(node, "forwards", [{ id: 7, original_id: 5, text: "c" }], "--keep=original_id");
      assert.deepEqual(await texts(node, "forwards"), [..."abbc"]);
    });

    await step("a known content under a new id is skipped if the line has its old id, and else reported", async () => {
      assert.doesNotMatch(await run(node, "renumbered", [{ _id: "a" }, { _id: "b" }]), /warning/);
      assert.match(
        await run(
          node,
          "renumbered",
          [
            { id: 1, _id: "a" },
            { id: 2, _id: "b" },
          ],
          "--keep=_id",
        ),
        /Imported 0 messages/,
      );
      assert.match(
        await run(node, "renumbered", [{ id: 3 }, { id: 4 }]),
        /warning: imported 2 messages .* under another id/,
      );
    });

    await step("the route takes ids, and names those of changed messages", async () => {
      const messages = [
        [1, "a"],
        [2, "a"],
        ["1", "b"],
        ["", "c"],
        ["", "d"],
      ].map(([id, text]) => ({ id, text, at: AT }));
      assert.deepEqual((await post(node, "posted", messages)).json, {
        ok: true,
        imported: 4,
        skipped: 1,
        out_of_order: 0,
        changed: ["1"],
        possible_duplicates: 1,
      });
      assert.deepEqual(await texts(node, "posted"), [..."aacd"]);
    });
  }),
);

test(
  "rooms are listed by the time of their last message",
  withCluster({ nodes: 1, settings }, async ({ cluster, cleanup }) => {
    const [node] = cluster.nodes;
    const ada = await Client.ready(node.url, { user: "ada" });
    for (const room of ["live", "empty"]) await ada.ok("join", room);
    const { at } = await ada.ok("message", { room: "live", text: "hi" });
    for (const [room, time] of Object.entries({ ahead: at + 1_800_000, b: AT + 1, a: AT + 2, old: AT, tie: AT + 1 })) {
      await run(node, room, [{ at: time }]);
      await ada.ok("join", room);
    }
    const expected = ["ahead", "live", "empty", "a", "tie", "b", "old"];
    for (const limit of [1, 2, 3, 7]) {
      const pages = [];
      do pages.push(await ada.ok("rooms", { details: true, limit, before: pages.at(-1)?.next }));
      while (pages.at(-1).next);
      assert.deepEqual(pages.flatMap(names), expected);
    }
    assert.match(JSON.stringify(await ada.request("rooms", { details: true, before: "a.b" })), /before is not the/);

    const store = createStore(ada.socket);
    cleanup(() => store.close());
    await within(PATIENCE, "the store is settled", store.settled());
    assert.deepEqual(names(store.getSnapshot()), expected);
    await ada.ok("message", { room: "old", text: "again" });
    await eventually("the room moves up", () => names(store.getSnapshot())[1] === "old");
  }),
);

test(
  "what a release has imported is not doubled",
  { skip: skipWithoutRelease(RELEASE) },
  withCluster({ start: false, settings }, async ({ cluster }) => {
    const old = unpack(RELEASE, cluster.folder);
    for (const each of cluster.nodes) Object.assign(each, { bin: old }).start();
    await cluster.allReady();
    const [node, ...others] = cluster.nodes;
    const runReleased = (room, messages) =>
      execFileSync(old, ["import", ...adminOf(node)], { input: lines(room, messages), stdio: "pipe" });
    const upgrade = (each) => cluster.restart(Object.assign(each, { bin: BIN }));

    // The backfill of this room takes two requests.
    const long = Array.from({ length: 3500 }, (_, id) => ({ id, at: AT + id }));
    runReleased("long", long);
    runReleased("slack", [{ at: undefined, ts: "1512085950.000216" }]);
    const equal = (first) => Array.from({ length: 40 }, (_, nth) => ({ id: first + nth, key: `k${nth}` }));
    runReleased("equal", equal(0));
    runReleased("deleted", [{ id: 1 }, { id: 2, text: "kept" }]);
    const ada = await Client.ready(node.url, { user: "ada" });
    for (const room of ["deleted", "long", "slack"]) await ada.ok("join", room);
    await ada.ok("delete", { room: "deleted", id: (await ada.ok("history", "deleted")).messages[0].id });
    assert.match(await run(node, "mixed", [{ id: 1, text: "a" }]), /Imported 1 message.*ids are not compared/);
    await upgrade(node);
    assert.match(await run(node, "mixed", [{ id: 2, text: "b" }]), /Imported 1 message.*ids are not compared/);
    assert.equal((await post(node, "mixed", [{ id: 9, text: "refused", at: AT }])).status, 409);
    await cluster.stateHashes();
    for (const other of others) await upgrade(other);

    const renamed = long.map((line) => ({ ...line, user: "eve", at: line.at + 1 }));
    assert.match(
      await run(node, "long", [...renamed, { ...long.at(-1), id: "new" }]),
      /Imported 1 message .*reading the ids.*skipped 3500 messages whose/,
    );
    assert.match(await run(node, "slack", [{ id: "1512085950.000216", text: "edited" }]), /Imported 0 messages/);
    for (const text of ["ok", "edited"])
      assert.match(await run(node, "deleted", [{ id: 1, text }]), /Imported 0 messages/);
    assert.match(await run(node, "equal", equal(0), "--map=id=key", "--keep=id"), /Imported 0 messages/);
    assert.match(await run(node, "equal", equal(100), "--keep=key"), /Imported 40 messages/);
    // The cursor of another room must not make this room skip its ids.
    const resume = { ns: "/", room: "long", after: Number.MAX_SAFE_INTEGER };
    assert.equal((await post(node, "mixed", [{ id: 1, text: "edited", at: AT }], resume)).json.imported, 0);
    await run(node, "mixed", [{ id: 1 }, { id: 2 }, { id: 3, text: "c" }]);
    runReleased("mixed", [
      { id: 3, text: "c" },
      { id: 4, text: "d" },
    ]);
    await run(node, "mixed", [{ id: 4 }]);
    assert.deepEqual(await texts(node, "mixed"), [..."abcd"]);
    runReleased("slack", [{ at: AT + 1 }]);
    const again = await Client.ready(node.url, { user: "ada" });
    assert.deepEqual(names(await again.ok("rooms", { details: true })), ["long", "slack", "deleted"]);
    await cluster.stateHashes();
  }),
);
