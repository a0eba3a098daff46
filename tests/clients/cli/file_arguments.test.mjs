// `moim backup`, `restore` and `import` with pipes, standard streams and symbolic links.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { existsSync, readFileSync, readdirSync, readlinkSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { PATIENCE } from "../harness/wait.mjs";

/// A new cluster stores any other grace period a moment after its start, which would make two backups differ.
const settings = { "history.grace": "0s" };

test(
  "file arguments",
  withCluster({ nodes: 1, settings }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;
    const path = (name) => join(cluster.folder, name);
    const post = (text) => http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text } });

    /// Runs a line of bash in the test's folder, and checks its exit code and standard error. Resolves to its standard output.
    async function shell(line, code = 0, errors = /(?:)/) {
      const env = { ...process.env, BIN, MOIM_NODES: `127.0.0.1:${node.admin}` };
      const options = { cwd: cluster.folder, env, timeout: PATIENCE, encoding: "buffer" };
      const [error, out, err] = await new Promise((resolve) => {
        execFile("bash", ["-o", "pipefail", "-c", `moim() { "$BIN" "$@"; }; ${line}`], options, (...result) =>
          resolve(result),
        ).stdin.end();
      });
      assert.equal(error ? error.code : 0, code, `${line}: ${err}`);
      assert.match(String(err), errors, line);
      return out;
    }

    /// The rows of a backup, which follow the first line and the header with its time.
    function rowsOf(backup) {
      const header = backup.indexOf("\n") + 1;
      return backup.subarray(header + 4 + backup.readUInt32BE(header));
    }

    // The backup is larger than a pipe's buffer, so that its writer notices a reader that ends early.
    for (let n = 0; n < 20; n++) await post(String(n).padEnd(10_000, "x"));
    assert.match(String(await shell("moim backup whole")), /^whole contains 1 room, 0 memberships, 20 messages/);
    const whole = readFileSync(path("whole"));

    await step("a stream gets the whole backup and nothing else", async () => {
      for (const line of [
        "moim backup - | cat",
        "moim backup /dev/stdout",
        "moim backup /dev/stdout > redirected && cat redirected",
        "ln -s /dev/stdout to-stdout && moim backup to-stdout | cat",
        "moim backup >(cat)",
        "mkfifo named; cat named & moim backup named",
      ])
        assert.equal(rowsOf(await shell(line, 0, /contains 1 room/)).length, rowsOf(whole).length, line);
      assert.equal(rowsOf(await shell("moim backup - 2>&1 | cat")).length, rowsOf(whole).length);
      assert.ok(!existsSync(path("-")));
    });

    await step("a stream is restored", async () => {
      for (const line of [
        "moim backup - | gzip | gzip -dc | moim restore - --data piped",
        "moim restore /dev/stdin --data from-file < whole",
        "moim restore <(cat whole) --data substituted",
      ])
        assert.match(String(await shell(line)), /20 messages/);
    });

    await step("a link stays, and its target is made or replaced", async () => {
      await shell(
        "mkdir store links && ln -s ../store/latest links/inner && ln -s links/inner link && moim backup link",
      );
      await post("newer");
      await shell("moim backup link");
      assert.deepEqual([readlinkSync(path("link")), readdirSync(path("store"))], ["links/inner", ["latest"]]);
      assert.match(String(await shell("moim restore store/latest --data linked")), /21 messages/);
      await shell(
        "echo dear > letter && ln -s letter to-letter && moim backup to-letter",
        2,
        /exists and is not a backup/,
      );
      await shell("ln -s loop loop && moim backup loop", 2, /symbolic links/);
    });

    await step("a backup that cannot be written fails", async () => {
      await Promise.all([
        shell(
          "mkfifo unread && moim backup unread",
          2,
          /waiting for a process.*no process has opened the other end of the pipe/s,
        ),
        shell("moim backup - | head -c 1", 1, /cannot write standard output: Broken pipe/),
        shell("moim backup - > /dev/full", 1, /No space left/),
        shell("moim backup - >> whole", 2, /is not empty/),
        shell("TMPDIR=nowhere moim backup -", 2, /set TMPDIR to a writable directory/),
        shell("moim backup /dev/ptmx", 2, /is a terminal/),
        shell("moim restore /dev/ptmx --data never", 3, /is a terminal/),
      ]);
    });

    await step("a stream gets nothing of a download that is cut short", async () => {
      const cutting = createServer((_, response) => response.end(whole.subarray(0, -1)));
      await once(cutting.listen(0, "127.0.0.1"), "listening");
      cleanup(() => cutting.close());
      assert.equal(
        (await shell(`moim backup - --admin ${cutting.address().port}`, 1, /not a complete backup/)).length,
        0,
      );
    });

    await step("a stream that is cut short or compressed is not restored", async () => {
      const lengths = [0, 5, 16, whole.length - 1];
      for (let at = whole.indexOf("\n") + 1; at < whole.length; at += 4 + whole.readUInt32BE(at)) lengths.push(at);
      assert.ok(lengths.length >= 8, "the stream is also cut before each of its parts");
      for (const length of lengths) {
        await shell(
          `head -c ${length} whole | moim restore - --data never`,
          3,
          /standard input is (truncated|not a moim backup).*Nothing was written/,
        );
      }
      await shell("gzip -k whole && moim restore whole.gz --data never", 3, /compressed.*gzip -dc/);
      assert.deepEqual(
        readdirSync(cluster.folder).filter((name) => name.startsWith("never")),
        [],
      );
    });

    await step("an import reads streams, and nothing of one that ends inside a line", async () => {
      const print = (...texts) =>
        `printf '%s\\n' ${texts.map((text) => `'${JSON.stringify({ room: "old", user: "ada", text, time: Date.now() })}'`).join(" ")}`;
      await shell(`${print("a", "b")} | head -c -2 | moim import -`, 2, /line 2: .*cut short.*nothing was imported/s);
      await shell(`${print("a")} | gzip | head -c -4 | moim import -`, 2, /gzip data is cut short/);
      assert.equal((await http(node.admin, "/v1/rooms/old")).status, 404);
      for (const line of [
        `${print("a")} | moim import /dev/stdin`,
        `moim import <(${print("b")})`,
        `mkfifo lines; ${print("c")} > lines & moim import lines`,
      ]) {
        assert.match(String(await shell(line)), /Imported 1 message/);
      }
    });
  }),
);
