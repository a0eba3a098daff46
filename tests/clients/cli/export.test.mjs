// `moim export` with its selections and files, and the import of an export where something is in the way.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { CAN_ALL, detailsOf, updated } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, Cluster, withCluster } from "../harness/cluster.mjs";
import { change, exported, importInto } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";
import { releases, sampleOf, skipWithoutRelease, unpack } from "../harness/releases.mjs";

const DAY = 86_400_000;
const settings = { ...CAN_ALL, namespaces: "/,/group-chat", "history.size": 5000, "history.ttl": "100d" };
const connect = (node, ...users) => Promise.all(users.map((user) => Client.ready(node.url, { user })));
const say = async (client, room, text) => ({ room, id: (await client.ok("message", { room, text })).id });
const textsOf = async (client, request) => (await client.ok("history", request)).messages.map(({ text }) => text);
const jsonLines = (lines) => lines.map((line) => JSON.stringify(line)).join("\n");
/// The records of an export, each in a few words.
const inWords = ({ lines }) =>
  lines
    .slice(1, -1)
    .map(({ type, room, users, user, text, emoji, blocked }) =>
      [type, users ?? (room?.startsWith("moim:") ? "" : room), user, text, emoji, blocked].filter(Boolean).join(" "),
    );

/// A test with a source node, and a function that starts a further cluster and resolves to its first node.
const withSource = (body, options) =>
  withCluster({ nodes: 1, settings, ...options }, (context) =>
    body({
      ...context,
      source: context.cluster.nodes[0],
      async another(more) {
        const cluster = await Cluster.start({ nodes: 1, settings, ...more });
        context.cleanup(() => cluster.destroy());
        return cluster.nodes[0];
      },
    }),
  );

test(
  "selections and files",
  withSource(async ({ cluster, source, step, another }) => {
    const [ada, bob, eve] = await connect(source, "adé", "bob", "eve");
    for (const client of [ada, bob, eve]) await Promise.all(["hr", "lobby"].map((room) => client.ok("join", room)));
    const [own, replaced, others] = [
      await say(ada, "hr", "mine"),
      await say(ada, "hr", "draft"),
      await say(bob, "lobby", "his"),
    ];
    await ada.ok("react", { ...others, emoji: "a" });
    await ada.ok("leave", "hr");
    await bob.ok("react", { ...own, emoji: "secret" });
    await change(source, `/v1/rooms/hr/messages/${replaced.id}`, { text: "secret" });
    await change(source, "/v1/rooms/hr/data", { data: "secret" });
    await change(source, "/v1/rooms/lobby/messages?ns=/group-chat", { text: "secret" });
    await bob.ok("message", { to: "adé", text: "direct" });
    const { room: withEve } = await bob.ok("message", { to: "eve", text: "secret" });
    for (const [client, user] of [
      [ada, "cy"],
      [bob, "adé"],
      [bob, "eve"],
    ])
      await client.ok("block", { user });
    for (const client of [ada, bob]) await client.ok("read", others).then(() => detailsOf(client, "lobby"));
    for (const user of ["eve", "stranger"]) await change(source, `/v1/users/${user}/ban`, {});

    await step("the export of a user has its own data and its conversations, and nothing else", async () => {
      const ofAda = await exported(source, "--user", "adé".normalize("NFD"));
      assert.deepEqual(inWords(ofAda), [
        "room hr",
        "message hr adé mine",
        "message hr adé",
        "room lobby",
        "reaction lobby adé a",
        "member lobby adé",
        "room adé,bob",
        "message bob direct",
        "member adé",
        "read lobby adé",
        "block adé cy",
      ]);
      assert.doesNotMatch(ofAda.text + (await exported(source, "--user", "eve")).text, /secret/);
      assert.match(
        await moim(["export", ofAda.file, "--user", "adé", ...adminOf(source)]),
        /The text of 1 message is null/,
      );
      const target = await another();
      assert.match(await importInto(target, ofAda.text), /3 messages.*leaves out 1 reaction/s);
      assert.match(await importInto(target, (await exported(source)).text, { code: 3 }), /has 2 rooms from the export/);
      assert.match(await importInto(source, ofAda.text, { code: 3, flags: ["--replace"] }), /leave --replace out/);
    });

    await step("a namespace or a room comes with only the bans and blocks that apply in it", async () => {
      assert.deepEqual(inWords(await exported(source, "--ns", "/group-chat")), ["room lobby", "message lobby secret"]);
      assert.deepEqual(inWords(await exported(source, "--room", "lobby")), [
        "room lobby",
        "message lobby bob his",
        "member lobby adé",
        "member lobby bob",
        "member lobby eve",
        "read lobby adé",
        "read lobby bob",
        "ban eve",
      ]);
      assert.deepEqual(inWords(await exported(source, "--room", withEve)), [
        "room bob,eve",
        "message bob secret",
        "member eve",
        "block bob eve",
        "ban eve",
      ]);
    });

    await step("a pipe and a backup give the same lines, and only an export is replaced", async () => {
      const [{ file, text }, backup] = [await exported(source), join(cluster.folder, "backup")];
      const shell = (script) =>
        execFileSync("bash", ["-eo", "pipefail", "-c", script, BIN, backup, ...adminOf(source)], {
          encoding: "utf8",
          stdio: "pipe",
        });
      for (const script of [
        '"$0" export - $2 $3 2>&1 | cat',
        '"$0" backup - $2 $3 | tee "$1" | "$0" export /dev/stdout --from -',
      ]) {
        assert.deepEqual(shell(script).split("\n").slice(1), text.split("\n").slice(1));
      }
      assert.match(await moim(["export", backup, "--from", backup], { code: 2 }), /is not a moim export/);
      assert.match(await moim(["export", `${file}.gz`, "--from", backup], { code: 2 }), /gzip/);
      assert.match(await moim(["export", "/dev/full", "--from", backup], { code: 1 }), /No space left/);
      assert.match(
        await moim(["export", file, "--from", backup, "--user", "nobody"], { code: 1 }),
        /nothing is stored for the user "nobody"/,
      );
      assert.match(
        await moim(["export", file, "--from", "-"], { input: readFileSync(backup).subarray(0, -9), code: 3 }),
        /truncated/,
      );
      assert.deepEqual(
        [readFileSync(file, "utf8"), existsSync(`${file}.unfinished`), statSync(file).mode & 0o777],
        [text, false, 0o600],
      );
      assert.match(
        await moim(["export", file, "--from", backup]),
        /contains 5 rooms, 7 memberships, 6 messages, 2 read marks, 3 blocks, 2 bans/,
      );
    });

    await step("an export of the same cluster brings a deleted room back, but no deleted message", async () => {
      const { text } = await exported(source);
      await bob.ok("delete", others);
      await change(source, "/v1/rooms/hr", undefined, "DELETE");
      assert.match(
        await importInto(source, text, { code: 3, flags: ["--dry-run"] }),
        /"lobby" in "\/" has another history.*4 rooms/s,
      );
      assert.match(
        await importInto(source, text, { flags: ["--skip-existing"] }),
        /Imported 1 room, 2 memberships, 2 messages/,
      );
      assert.deepEqual([await textsOf(bob, "hr"), await textsOf(bob, "lobby")], [["mine", "secret"], []]);
    });

    await step("a text that was edited to null does not count as withheld", async () => {
      const target = await another({ settings: { ...settings, "text-type": "any" } });
      await importInto(target, (await exported(source, "--user", "adé")).text);
      await change(target, `/v1/users/${encodeURIComponent("adé")}/join`, { room: "hr" });
      const { file, text } = await exported(target, "--user", "adé");
      assert.match(text, /"text":null/);
      assert.doesNotMatch(await moim(["export", file, "--user", "adé", ...adminOf(target)]), /is null/);
    });

    await step("an export is of one moment while people chat", async () => {
      let [sent, isDone] = [0, false];
      const write = () => say(bob, ["hr", "lobby"][sent % 2], `${sent}`).then(() => sent++);
      await write();
      const writing = (async () => {
        while (!isDone && sent < 5000) await write();
      })();
      for (let round = 0; round < 3; round++) {
        const acked = sent;
        const numbers = (await exported(source)).lines
          .map(({ text }) => parseInt(text))
          .filter(Number.isInteger)
          .sort((a, b) => a - b);
        assert.ok(numbers.length >= acked);
        assert.deepEqual(numbers, [...numbers.keys()]);
      }
      isDone = true;
      await writing;
    });
  }),
);

test(
  "import of an export",
  withSource(async ({ source, step, another }) => {
    const old = Array.from({ length: 2500 }, (_, n) => ({
      id: n,
      room: "long",
      user: "old",
      text: `${n}`,
      at: Date.now() - 9.5 * DAY + n,
    }));
    await importInto(source, jsonLines([...old, { ...old[0], room: "idle", at: Date.now() - 50 * DAY }]));
    const [ada, bob] = await connect(source, "ada", "bob");
    for (const client of [ada, bob])
      await Promise.all(["idle", "lobby", "long"].map((room) => client.ok("join", room)));
    const [edited, deleted, cache] = [
      await say(bob, "lobby", "typo"),
      await say(bob, "lobby", "oops"),
      { messages: new Map() },
    ];
    await updated(ada, "lobby", cache);
    await bob.ok("edit", { ...edited, text: "one" });
    await bob.ok("delete", deleted);
    await bob.ok("message", { to: "ada", text: "before" });
    const { text, lines } = await exported(source);

    await step("a bad file or a low setting changes nothing", async () => {
      const target = await another({
        settings: { "limits.rooms-per-user": 2, "history.size": 1000, "history.ttl": "7d" },
      });
      for (const [input, code, cause, flags] of [
        [jsonLines(lines.slice(0, -1)), 2, /cut short/],
        [text.slice(0, text.length / 2), 2, /cut short/],
        [text + text, 2, /another export begins/],
        [jsonLines(lines.with(0, { ...lines[0], version: 3 })), 2, /format version 3/],
        [jsonLines(lines.with(2000, { ...lines[2000], id: 7 })), 2, /line 2001: "id"/],
        [jsonLines(lines.toSpliced(1, 1)), 2, /line 2: .*does not follow.*the 1 bad line/s],
        [jsonLines(lines.toSpliced(2000, 0, lines[2000])), 2, /line 2002: the id must be above/],
        [jsonLines(lines.with(2000, { ...lines[2000], at: 9e15 })), 2, /line 2001: "at"/],
        [text.replace('"users":["ada"', '"users":["abe"'), 2, /not among the users/],
        [text.replaceAll('"room":"long"', '"room":"idle"'), 2, /in the file twice/],
        [jsonLines(lines.slice(1)), 2, /line 1: "user" is missing/],
        [text.replaceAll('"ns":"/"', '"ns":"/shop"'), 2, /no namespace "\/shop"/],
        [text, 2, /leave out --ns, --room/, ["--room", "lobby"]],
        [
          text,
          3,
          /history.size from 1000 to at least 2500, and limits.rooms-per-user from 2 to at least 3, and history.ttl from (7d|1w) to at least 10d/,
        ],
        [text, 3, /at least 3\n/, ["--dry-run", "--allow-expired"]],
        [
          (await exported(source, "--room", "idle")).text,
          0,
          /1 room, 2 memberships, 1 message.*Nothing was imported/,
          ["--dry-run"],
        ],
      ])
        assert.match(await importInto(target, input, { code, flags }), cause);
      assert.deepEqual(inWords(await exported(target)), []);
    });

    await step("a second run completes a failed one, and the cache of a client stays right", async () => {
      const target = await another({ settings: { ...settings, "limits.rooms-per-user": 3 } });
      await change(target, "/v1/users/ada/join", { room: "own" });
      assert.match(
        await importInto(target, text, { code: 3 }),
        /line \d+: the user "ada" .*limits.rooms-per-user \(3\).*not complete/s,
      );
      await target.kill9();
      target.start();
      await target.cluster.ready(target);
      await change(target, "/v1/rooms/own", undefined, "DELETE");
      assert.doesNotMatch(await importInto(target, gzipSync(text)), /warning/);
      assert.deepEqual((await exported(target)).lines.slice(1), lines.slice(1));
      assert.match(await importInto(target, jsonLines(old)), /Imported 0 messages/);
      const [moved] = await connect(target, "ada");
      assert.deepEqual(
        (await updated(moved, "lobby", cache)).map(({ text }) => text),
        ["one"],
      );
    });

    await step("an edited file is imported with a warning, and is not taken for the whole export", async () => {
      const [target, shorter] = [await another(), jsonLines(lines.toSpliced(2000, 1))];
      assert.match(await importInto(target, shorter), /warning: the export was written with \d+ records/);
      assert.match(await importInto(target, shorter), /Imported 0 rooms, 0 memberships, 0 messages/);
      assert.match(
        await importInto(target, text.replace('"one"', '"two"'), { code: 3 }),
        /"lobby" in .*"long" in .*has 2 rooms/s,
      );
    });

    await step("a cluster in use keeps what it has, and its clients learn of their new rooms", async () => {
      const target = await another();
      const [here, away] = [
        ...(await connect(target, "ada")),
        await Client.ready(target.url, { user: "bob", reconnection: false }),
      ];
      await here.ok("join", "lobby");
      const { room: conversation } = await here.ok("message", { to: "bob", text: "after" });
      await away.next("message");
      away.dropTransport();
      assert.ok((await importInto(target, text, { code: 3 })).includes(`${conversation} between "ada" and "bob"`));
      assert.match(
        await importInto(target, text, { flags: ["--skip-existing"] }),
        /Imported 3 rooms.*leaves 1 room out/s,
      );
      assert.doesNotMatch((await http(target.admin, "/v1/events?follow=false")).text, /"idle"|"one"/);
      await here.next("joined", ({ room }) => room === "idle");
      assert.deepEqual(await detailsOf(here, "lobby"), await detailsOf(ada, "lobby"));
      away.socket.connect();
      const { recovered, rooms } = await away.waitReady(2);
      assert.deepEqual([recovered, rooms], [false, ["idle", "lobby", "long"]]);
      await say(away, "idle", "live");
      await here.next("message", (message) => message.text === "live");
      assert.deepEqual(await textsOf(here, { to: "bob" }), ["after"]);

      await ada.ok("block", { user: "bob" });
      await importInto(target, (await exported(source)).text, { flags: ["--skip-existing"] });
      assert.equal(await detailsOf(here, conversation), undefined);
    });

    await step("a later export replaces its rooms, but only on request", async () => {
      const target = await another();
      await importInto(target, text);
      const [[reader], stale] = [await connect(target, "bob"), { messages: new Map() }];
      await updated(reader, "lobby", stale);
      await bob.ok("delete", edited);
      await say(bob, "lobby", "two");
      await ada.ok("leave", "lobby");
      const later = await exported(source);
      assert.match(await importInto(target, later.text, { code: 3 }), /has 2 rooms.*--replace/);
      assert.match(await importInto(target, later.text, { flags: ["--replace", "--dry-run"] }), /deletes 4 rooms/);
      assert.deepEqual((await exported(target)).lines.slice(1), lines.slice(1));
      await say(reader, "idle", "a rehearsal");
      assert.match(
        await importInto(target, later.text, { flags: ["--replace"] }),
        /Imported 4 rooms, 6 memberships, 2503 messages/,
      );
      assert.deepEqual((await exported(target)).lines.slice(1), later.lines.slice(1));
      assert.deepEqual(
        (await updated(reader, "lobby", stale)).map(({ text }) => text),
        ["two"],
      );
    });

    await step("a room is deleted only when its replacement is due, and only once", async () => {
      const target = await another({ settings: { ...settings, "limits.rooms-per-user": 3 } });
      for (const room of ["a", "b", "c"]) await change(target, "/v1/users/ada/join", { room });
      const [here] = await connect(target, "ada");
      await here.ok("message", { to: "bob", text: "own" });
      await change(target, "/v1/rooms/lobby/messages", { text: "own" });
      assert.match(
        await importInto(target, text, { code: 3, flags: ["--replace"] }),
        /"lobby" in "\/" was deleted.*rooms-per-user/s,
      );
      assert.deepEqual(await textsOf(here, { to: "bob" }), ["own"]);

      // The cluster's conversation has the name of one exported conversation, and the users of another.
      const rehearsed = await another();
      await importInto(rehearsed, text);
      await change(source, "/v1/users/ada", undefined, "DELETE");
      await bob.ok("message", { to: "ada", text: "again" });
      assert.match(
        await importInto(rehearsed, (await exported(source)).text, { flags: ["--replace"] }),
        /Imported 5 rooms.*deletes 4 rooms/s,
      );
    });
  }),
);

/// The first format level at which a cluster imports exports.
const IMPORT_LEVEL = 18;

// The first release has no backups.
for (const release of sampleOf(releases.filter((name) => name !== "d40209d"))) {
  test(
    `a cluster of ${release} is exported, and refuses to import`,
    { skip: skipWithoutRelease(release) },
    withSource(
      async ({ cluster, source, another }) => {
        source.bin = unpack(release, cluster.folder);
        source.start();
        await cluster.ready(source);
        const [ada] = await connect(source, "ada");
        await ada.ok("join", "lobby");
        const [, deleted] = [await say(ada, "lobby", "kept"), await say(ada, "lobby", "gone")];
        await change(source, `/v1/rooms/lobby/messages/${deleted.id}`, undefined, "DELETE");
        const [{ text }, target] = [await exported(source), await another()];
        await importInto(target, text);
        const [moved] = await connect(target, "ada");
        assert.deepEqual(await moved.ok("history", "lobby"), await ada.ok("history", "lobby"));
        const { level } = await cluster.admin(source, "/v1/cluster");
        assert.match(
          await importInto(source, text, { code: 3 }),
          level >= IMPORT_LEVEL ? /another history/ : /too old/,
        );
      },
      { settings: {}, start: false },
    ),
  );
}
