// An operator's view of the chat: the commands for rooms and users, and the metrics.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { Page } from "../harness/manual.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";

const OLD_RELEASE = "a7cd9a8";
const wordsOf = (output) =>
  output
    .replace(/^(0\w{10} .* UTC|[\w-]{16} )/gm, "… ")
    .trim()
    .split(/\s+/);

test(
  "rooms and users, each with the narrowest role",
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL, "text-type": "any" }, start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      step,
    }) => {
      const [tokens, file] = [{}, join(cluster.folder, "operators")];
      for (const role of ["metrics", "monitor", "read", "backend"]) {
        const [token, line] = (await moim(["token", "admin", "--role", role])).split("\n");
        tokens[role] = token;
        writeFileSync(file, `${line}\n`, { flag: "a" });
      }
      cluster.settings["admin-tokens-file"] = file;
      node.start();
      const run = (role, args, code) => moim([...args, ...adminOf(node)], { env: { MOIM_TOKEN: tokens[role] }, code });
      async function metrics() {
        const { text } = await http(node.admin, "/metrics", { headers: { authorization: `Bearer ${tokens.metrics}` } });
        return Object.fromEntries(
          [...text.matchAll(/^(\w+) (\S+)$/gm)].map(([, name, value]) => [name, Number(value)]),
        );
      }
      const totals = () => metrics().then((all) => [all.moim_rooms, all.moim_users]);
      await eventually("the node has counted", async () => (await totals())[0] === 0);
      const [ada, eve] = await Promise.all(["ada", "eve"].map((user) => Client.ready(node.url, { user })));
      for (const [client, text] of [
        [ada, "hello"],
        [eve, "buy now"],
      ]) {
        await client.ok("join", "lobby");
        await client.ok("message", { room: "lobby", text });
      }

      await step("the commands print what the manual shows", async () => {
        const examples = new Page("src/docs/operate/inspect.md")
          .consoleCommands()
          .filter(({ command }) => /^moim (room|user) /.test(command));
        assert.equal(examples.length, 3);
        for (const { command, output } of examples)
          assert.deepEqual(wordsOf(await run("read", command.split(" ").slice(1))), wordsOf(output));
      });

      await step("the metrics have the totals, the acks and the process", async () => {
        const all = await metrics();
        assert.deepEqual([all.moim_rooms, all.moim_users, all.moim_message_ack_seconds_count], [1, 2, 2]);
        const peak = Number(readFileSync(`/proc/${node.child.pid}/status`, "utf8").match(/VmHWM:\s+(\d+)/)[1]) * 1024;
        assert.ok(all.process_resident_memory_bytes > 1 << 20 && all.process_resident_memory_bytes < 2 * peak);
        assert.ok(
          all.process_cpu_seconds_total > 0 && all.process_open_fds > 5 && all.process_max_fds > all.process_open_fds,
        );
        assert.ok(Math.abs(all.process_start_time_seconds - Date.now() / 1000) < 3600);
      });

      await step(
        "any name works, no text reaches the terminal as a command, and a long list says how to continue",
        async () => {
          const room = "../a b?c#%";
          await eve.ok("join", room);
          await eve.ok("message", { room, text: "\x1b[2Jone\ntwo" });
          await eve.ok("message", { room, text: null });
          await eve.ok("message", { to: "ada", text: "psst" });
          assert.match(await run("read", ["room", "show", room]), /eve +\[2Jone two\n.* eve +null\n$/);
          assert.match(await run("read", ["room", "list", "--limit", "1"]), /continue with --after '\.\.\/a b\?c#%'/);
          assert.match(
            await run("read", ["room", "list", "--after", room]),
            /ENTRIES\nlobby .*\nmoim:\S+ \(direct: ada, eve\)/,
          );
          assert.deepEqual(JSON.parse(await run("read", ["user", "list", "--prefix", "e", "--json"])).users, [
            { user: "eve", online: true, rooms: 3, sids: 1 },
          ]);
          assert.match(await run("read", ["room", "show", "nowhere"], 1), /no such room/);
        },
      );

      await step("monitor checks a rollout and reads no chat", async () => {
        await run("monitor", ["status", "--check-all"]);
        assert.match(await run("monitor", ["events", "--type", "up,leader"]), /up +node1/);
        assert.match(await run("monitor", ["events", "--type", "up,message"], 2), /only node events/);
        assert.match(await run("monitor", ["room", "show", "lobby"], 1), /requires the read role/);
      });

      await step("the probe needs no token, and ignores a mistake in another setting", async () => {
        const settings = join(cluster.folder, "mistaken.toml");
        writeFileSync(
          settings,
          `admin = "${adminOf(node)[1]}"\nclient = "${new URL(node.url).host}"\nhistory.ttl = "7 dais"\n`,
        );
        assert.match(await moim(["probe", "--ready"], { env: { MOIM_CONFIG: settings } }), /^ready/);
      });

      await step("backend erases a user", async () => {
        assert.match(await run("read", ["user", "erase", "eve"], 1), /requires the backend role/);
        assert.match(
          await run("backend", ["user", "erase", "eve"]),
          /^eve is erased: 4 messages, 3 memberships and 1 session\./,
        );
        assert.doesNotMatch(await run("backend", ["room", "show", "lobby"]), /\beve\b/);
        assert.deepEqual(await totals(), [3, 1]);
        assert.match(await run("backend", ["user", "erase", "eve"], 1), /nothing is stored/);
      });
    },
  ),
);

test(
  "room show lists the messages of a node of an earlier release",
  { skip: skipWithoutRelease(OLD_RELEASE) },
  withCluster(
    { nodes: 1, start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
    }) => {
      node.bin = unpack(OLD_RELEASE, cluster.folder);
      node.start();
      await cluster.allReady();
      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", "lobby");
      await ada.ok("message", { room: "lobby", text: "hello" });
      assert.match(await moim(["room", "show", "lobby", ...adminOf(node)]), /ada +"?hello/);
    },
  ),
);
