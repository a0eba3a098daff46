// What moim meets on macOS and in containers, imitated on Linux: no /proc, and a low soft limit of open files.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { BIN } from "../harness/cluster.mjs";
import { startDevCluster } from "../harness/dev_cluster.mjs";
import { Reader, skipWithoutReader } from "../harness/reader.mjs";
import { PATIENCE } from "../harness/wait.mjs";

const skip = skipWithoutReader();
const withoutProc = (command) => `unshare --mount --uts sh -c 'mount -t tmpfs tmpfs /proc && ${command}'`;

for (const [name, command, offer, outcome] of [
  ["Enter upgrades the nodes of moim dev in place", "moim dev", /Enter to upgrade/, /(node\d runs .*){3}/s],
  [
    "without /proc, Enter restarts the nodes of moim dev",
    withoutProc("exec moim dev"),
    /Enter to restart/,
    /(stopped cleanly.*){3}All nodes were restarted/s,
  ],
]) {
  test(name, { skip }, async (t) => {
    const terminal = (await Reader.open(t)).terminal();
    await terminal.start(command);
    await terminal.until("the instructions", (text) => text.includes("Ctrl-C stops"));
    assert.match(terminal.text, offer);
    terminal.pressEnter();
    await terminal.until("the deploy", (text) => outcome.test(text));
    await terminal.interrupt();
    assert.match(terminal.text, /<exit 0>$/);
  });
}

test("moim dev in the background does not read from its terminal", { skip }, async (t) => {
  const terminal = (await Reader.open(t)).terminal();
  await terminal.start("moim dev &");
  await terminal.until("the instructions", (text) => text.includes("Ctrl-C stops"));
  assert.doesNotMatch(terminal.text, /Enter/);
});

test("without /proc, a node is named after its host", { skip }, async (t) => {
  const terminal = (await Reader.open(t)).terminal();
  assert.match(await terminal.run(withoutProc("hostname laptop && moim config show --auth open")), /name.*laptop/);
});

test("moim dev and moim bench hold more connections than the soft limit of open files", async (t) => {
  const [shell, ...limited] = ["sh", "-c", 'ulimit -Sn 64 && exec "$0" "$@"', BIN];
  const { url } = await startDevCluster(t, [shell, ...limited]);
  const bench = promisify(execFile)(shell, [...limited, "bench", "connect", "--sockets=100", `--url=${url}`], {
    timeout: PATIENCE,
  });
  await assert.doesNotReject(bench);
});
