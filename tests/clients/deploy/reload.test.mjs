// A reload (`moim upgrade` after a change of the settings) changes everything or nothing.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { copyFileSync, existsSync, readFileSync, renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { requireProgram } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { newSecret } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const LISTEN = `
import socket, sys
heard = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
heard.bind(sys.argv[1])
while True: print(heard.recv(500).decode().strip())
`;

test(
  "a reload changes everything or nothing",
  withCluster({ start: false }, async ({ cluster, step, cleanup }) => {
    const [node, other] = cluster.nodes;
    const [config, program] = ["moim.toml", "moim"].map((name) => join(cluster.folder, name));
    const at = (port) => `127.0.0.1:${port}`;
    const settings = {
      name: node.name,
      data: node.data,
      auth: "open",
      join: cluster.join,
      expect: 3,
      client: at(node.client),
      admin: at(node.admin),
      peer: at(node.peer),
    };
    const write = (changed = {}) => {
      const lines = Object.entries({ ...settings, ...changed }).map(
        ([name, value]) => `${name} = ${JSON.stringify(value)}\n`,
      );
      writeFileSync(config, lines.join(""));
    };
    /// Puts a program in the place of the node's own, as a deploy does.
    const install = (text) => {
      if (text) writeFileSync(`${program}.new`, text, { mode: 0o755 });
      else copyFileSync(BIN, `${program}.new`);
      renameSync(`${program}.new`, program);
    };
    write();
    install();
    // The node has no flags, so that its file decides about everything.
    node.bin = join(cluster.folder, "start");
    const [notify, told] = ["notify", "told"].map((name) => join(cluster.folder, name));
    writeFileSync(node.bin, `#!/bin/sh\nNOTIFY_SOCKET=${notify} exec ${program} serve --config ${config}\n`, {
      mode: 0o755,
    });
    // The messages to systemd, a line each.
    const supervisor = spawnGuarded(requireProgram("python3"), ["-uc", LISTEN, notify], { logFile: told });
    cleanup(() => supervisor.kill("SIGKILL"));
    await eventually("the socket is there", () => existsSync(notify));
    for (const each of cluster.nodes) each.start();
    await cluster.allReady();
    const [{ pid }, room] = [node, unique("room")];
    const ada = await Client.ready(node.url, { user: "ada" });
    await ada.ok("join", room);

    const moim = (port, ...args) =>
      new Promise((resolve) => {
        const answer = (error, stdout, stderr) => resolve({ code: error?.code ?? 0, said: stdout + stderr });
        execFile(BIN, [...args, "--admin", at(port)], { timeout: 120_000 }, answer);
      });
    const isRefused = async (why, ...args) => {
      const { code, said } = await moim(node.admin, ...(args.length > 0 ? args : ["upgrade"]));
      assert.equal(code, 3, said);
      assert.match(said, why);
      await ada.ok("message", { room, text: "still here" });
    };

    const secret = join(cluster.folder, "other.secret");
    writeFileSync(secret, newSecret());
    for (const [name, changed, why] of [
      [
        "an address that the machine does not have",
        { client: `203.0.113.5:${node.client}` },
        /--client 203\.0\.113\.5:.*does not have that address/,
      ],
      ["a port of another program", { admin: at(other.admin) }, /--admin .*in use/],
      ["another data folder", { data: `${node.data}-new` }, /--data is now \S+-new, and this node's data is in/],
      ["another secret", { "cluster-secret-file": secret }, /secret/],
    ]) {
      await step(`${name} is refused, before anything has changed`, async () => {
        write(changed);
        await isRefused(why);
        await isRefused(/No node was restarted/, "rolling-restart", "--restart", "false {name}");
      });
    }

    for (const [name, setting, why] of [
      ["a program that cannot start", 'ping.interval = "soon"', /the previous one continues with its settings: .*soon/],
      [
        "a node that the others do not let in",
        `cluster-secret-file = "${secret}"`,
        /the previous one continues with its settings: .*secret/,
      ],
    ]) {
      await step(`${name} gives way to the former one, with its clients`, async () => {
        write();
        // The settings are changed after the last check. The program keeps the name by which it is found again.
        install(`#!/bin/bash
case "$*" in *--take-over=*) echo '${setting}' >>${config} ;; esac
exec -a "$0" ${BIN} "$@"
`);
        await isRefused(why);
      });
    }

    const port = await freePort();
    const renamed = { name: "renamed", admin: at(port) };
    await step("another name and another admin port are taken at once", async () => {
      write(renamed);
      install();
      const { code, said } = await moim(node.admin, "upgrade");
      assert.deepEqual([code, /1 connection kept/.test(said)], [0, true], said);
      assert.match((await moim(port, "status")).said, /renamed/);
      await ada.ok("message", { room, text: "still here" });
    });
    assert.deepEqual([ada.outages, ada.readies.length], [[], 1]);

    await step("so are more addresses for clients, which reconnect", async () => {
      write({ ...renamed, client: `0.0.0.0:${node.client}` });
      const { code, said } = await moim(port, "upgrade");
      assert.deepEqual([code, /0 connections kept, 1 closed/.test(said)], [0, true], said);
      assert.equal((await ada.waitReady(2)).recovered, true);
      await ada.ok("message", { room, text: "here again" });
    });
    assert.deepEqual([node.pid, node.running], [pid, true]);
    const states = readFileSync(told, "utf8");
    assert.match(states, /RELOADING=1/);
    assert.doesNotMatch(states, /STOPPING=1/, "systemd would end the process that goes on");
  }),
);
