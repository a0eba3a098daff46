// Upgrades in place that are refused: `moim upgrade` says why, and nobody notices.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { chmodSync, copyFileSync, existsSync, renameSync, symlinkSync, unlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";

/// Runs moim with these arguments against the admin port of `node`.
const moim = (node, ...args) =>
  new Promise((resolve) => {
    const options = { timeout: 300_000 };
    execFile(BIN, [...args, "--admin", `127.0.0.1:${node.admin}`], options, (error, stdout, stderr) => resolve({ code: error?.code ?? 0, said: stdout + stderr }));
  });

test("an upgrade that is not possible is refused with its reason, and nobody notices",
  withCluster({ start: false }, async ({ cluster, step }) => {
    const [node, other, third] = cluster.nodes;
    node.bin = join(cluster.folder, "moim");
    const config = join(cluster.folder, "moim.toml");
    copyFileSync(BIN, node.bin);
    third.bin = join(cluster.folder, "moim-of-node3");
    symlinkSync(BIN, third.bin);
    writeFileSync(config, "");
    node.env = { MOIM_CONFIG: config };
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const [{ pid }, room] = [node, unique("room")];
    const ada = await Client.ready(node.url, { user: "ada" });
    await ada.ok("join", room);
    const refused = async (why) => {
      const { code, said } = await moim(node, "upgrade");
      assert.equal(code, 3, said);
      assert.match(said, why);
      await ada.ok("message", { room, text: "still here" });
    };

    /// Puts a program in the place of the node's own, as a deploy does: the file is new, the path stays.
    const replace = (write) => {
      write(`${node.bin}.new`);
      renameSync(`${node.bin}.new`, node.bin);
    };
    const script = (text) => (file) => writeFileSync(file, `#!/bin/sh\n${text}\n`, { mode: 0o755 });
    const programs = {
      "another program": [(file) => copyFileSync("/bin/true", file), /node1: \S+moim is not moim/],
      "half a program": [(file) => writeFileSync(file, "", { mode: 0o755 }), /node1: \S+moim cannot be run: Exec format error/],
      "a program that crashes": [script("kill -SEGV $$"), /does not start .*SIGSEGV/],
      "a program that is too old": [script("echo \"error: unexpected argument '--take-over-check' found\" >&2; exit 2"), /cannot take over from this one, and can no longer read/],
      "a program that nobody may execute": [(file) => (copyFileSync(BIN, file), chmodSync(file, 0o644)), /cannot be run: Permission denied/],
    };
    for (const [name, [write, why]] of Object.entries(programs)) {
      await step(name, async () => {
        replace(write);
        await refused(why);
      });
    }
    await step("no program", async () => {
      unlinkSync(node.bin);
      await refused(/cannot be run: No such file/);
    });
    replace((file) => copyFileSync(BIN, file));
    await step("settings that are wrong", async () => {
      writeFileSync(config, 'ping.interval = "soon"');
      await refused(/does not start with the settings of this node: .*moim.toml.*soon/s);
      writeFileSync(config, "");
    });
    await step("a node that drains, and one beside it", async () => {
      assert.equal((await moim(node, "drain", other.name)).code, 0);
      await refused(/node1: node2 must be ready first/);
      assert.match((await moim(node, "upgrade", other.name)).said, /refused: node2: .*out of service/);
      assert.equal((await moim(node, "undrain", other.name)).code, 0);
    });
    await step("a drain that begins during the check of the program goes on", async () => {
      const [asked, drained] = ["asked", "drained"].map((name) => join(cluster.folder, name));
      unlinkSync(third.bin);
      script(`touch ${asked}; while [ ! -e ${drained} ]; do sleep 0.02; done; exec ${BIN} "$@"`)(third.bin);
      const upgraded = moim(node, "upgrade", third.name);
      await eventually("the program is checked", () => existsSync(asked));
      assert.equal((await moim(node, "drain", third.name)).code, 0);
      writeFileSync(drained, "");
      assert.match((await upgraded).said, /refused: node3: .*out of service/);
      assert.match((await moim(node, "drain", other.name)).said, /refused: node3 is being drained/);
      assert.equal((await moim(node, "undrain", third.name)).code, 0);
    });
    await step("two upgrades at once", async () => {
      const ask = () => http(node.admin, `/v1/nodes/${node.name}/upgrade`, { method: "POST" });
      const [first, second] = await Promise.all([ask(), ask()]);
      assert.deepEqual([first.status, second.status].sort(), [200, 409]);
      assert.match(first.text + second.text, /being upgraded/);
      await ada.ok("message", { room, text: "still here" });
    });
    assert.deepEqual([ada.outages, ada.readies.length, node.pid, node.running], [[], 1, pid, true]);
    assert.equal(ada.messages(room).length, Object.keys(programs).length + 4);
  }));
