// A backend's edits over admin HTTP, the mark on their events, and the assistant of src/docs/extend/recipes.md.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { createStore } from "../../../src/chat/moim-store.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { commandOf, copyExamples } from "../harness/examples.mjs";
import { http } from "../harness/http.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { withBackend } from "../harness/signed_backend.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";

const room = "lobby";

test(
  "edits of a backend",
  withBackend({}, async ({ cluster, backend, step }) => {
    const [first, second] = cluster.nodes;
    const post = (path, body) => http(first.admin, `/v1/rooms/${room}/messages${path}`, { method: "POST", body });
    async function compact() {
      await eventually(
        "the webhook has all events",
        async () => (await http(first.admin, "/v1/cluster")).json.chat.webhook.events === 0,
      );
      await moim(["compact", ...adminOf(first)]);
    }
    const ada = await Client.ready(first.url, { user: "ada" });
    await ada.ok("join", room);

    await step("an edit keeps the author and the reactions, and each refusal has its cause", async () => {
      const { id } = await ada.ok("message", { room, text: "own", replyTo: "x" });
      await ada.ok("react", { room, id, emoji: "👍" });
      const {
        json: { at },
      } = await post(`/${id}`, { text: "edited", fields: { state: 1 }, revision: 2 });
      const [{ user, text, state, replyTo, moim: metadata }] = await ada.next("moim:edited");
      assert.deepEqual(
        [user, text, state, replyTo, metadata],
        ["ada", "edited", 1, undefined, { edited: at, reactions: { "👍": 1 } }],
      );
      for (const [path, body, status, code] of [
        [id, { text: "late", revision: 1 }, 409, "stale_revision"],
        [id, { text: "x".repeat(100_000) }, 413, "too_large"],
        [id, { text: "", fields: { moim: {} } }, 400, "bad_request"],
        [(await ada.next("joined"))[0].id, { text: "" }, 404, "not_found"],
      ]) {
        const response = await post(`/${path}`, body);
        assert.deepEqual([response.status, response.json.error.code], [status, code]);
      }
      await ada.ok("delete", { room, id });
    });

    await step("the webhook and the feed tell these changes from the user's own, also after a compaction", async () => {
      const {
        json: { id },
      } = await post("", { user: "ada", text: "posted" });
      await ada.ok("edit", { room, id, text: "own edit" });
      await compact();
      const { text: feed } = await http(second.admin, "/v1/events?follow=false&type=message");
      assert.match(feed, /"text":"own edit".*"by":"operator"/);
      assert.doesNotMatch(feed, /posted/);
      await http(first.admin, `/v1/rooms/${room}/messages/${id}`, { method: "DELETE" });
      await eventually("both deletions", () => backend.dataOf("deleted").length === 2);
      const origins = ["message", "edited", "deleted"].map((type) =>
        backend.dataOf(type).map((data) => data.moim?.by ?? "client"),
      );
      assert.deepEqual(origins, [
        ["client", "operator"],
        ["operator", "client"],
        ["client", "operator"],
      ]);
    });

    copyExamples(cluster.folder, "assistant.mjs", "events.mjs");
    const { env, args } = commandOf("extend/recipes.md", "answer.mjs", cluster.nodes);
    Object.assign(process.env, env);
    const { streamAnswer } = await import(join(cluster.folder, "assistant.mjs"));
    /// Opens the room in a store. Returns a function that waits until the newest message has a text and a state.
    function watch({ socket }) {
      const store = createStore(socket);
      store.open(room);
      const newest = () => store.getHistory(room).messages.at(-1);
      return (text, state) => eventually(`${state}: ${text}`, () => newest().text === text && newest().state === state);
    }
    const shows = watch(ada);

    await step("the guide's program writes its answer", async () => {
      writeFileSync(join(cluster.folder, "answer.mjs"), codeTitled(["extend/recipes.md"], "answer.mjs"));
      await promisify(execFile)(process.execPath, args, { cwd: cluster.folder, env, timeout: PATIENCE });
      await shows("This answer grows while it is written.", "done");
    });

    await step("a compaction leaves only the answer's last edit in the feed", async () => {
      await compact();
      const edits = await moim(["events", "--type", "edited", ...adminOf(second)]);
      assert.match(
        edits,
        /^\S+ +edited +assistant \(by an operator\) in lobby: This answer grows while it is written\.\s*$/,
      );
    });

    await step(
      "an answer is whole after a reload, and after a kill of the node of both its writer and its reader",
      async () => {
        async function* chunks() {
          yield "one";
          await shows("one", "writing");
          await first.kill9();
          yield " two";
          await watch(await Client.ready(second.url, { user: "ada" }))("one two", "writing");
          first.start();
          yield " three";
        }
        await streamAnswer({ room, user: "bot" }, chunks());
        await shows("one two three", "done");
      },
    );

    await step("an answer that is too long ends as failed, with what was stored", async () => {
      async function* chunks() {
        yield "short";
        await shows("short", "writing");
        yield "x".repeat(100_000);
      }
      await assert.rejects(streamAnswer({ room, user: "bot" }, chunks()), /too_large/);
      await shows("short", "failed");
    });
  }),
);
