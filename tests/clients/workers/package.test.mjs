// The package for workers refuses what it cannot support, with a message that says what to do. Its types compile.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { Server } from "socket.io";
import { moim } from "../../../src/workers/npm/index.js";
import { BIN } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { unpackPackage, withWorkers } from "./support/harness.mjs";

const path = (relative) => fileURLToPath(new URL(relative, import.meta.url));

const BAD_OPTIONS = [
  [{ replay: ["login"] }, /there is no option replay\. The options are handover, move, /],
  [{ handover: "true" }, /handover must be true, false or an object/],
  [{ handover: () => {} }, /handover must be true, false or an object/],
  [
    { handover: { replay: ["login"] } },
    /there is no option handover\.replay\. The options are handover\.save, handover\.restore, handover\.version/,
  ],
  [{ handover: { save: true } }, /handover\.save must be a function/],
  [{ handover: { save: async () => {} } }, /handover\.save must be a function that is not async/],
  [{ handover: { restore: {} } }, /handover\.restore must be a function/],
  [{ handover: { version: NaN } }, /handover\.version must be a string or a number/],
  [{ handover: true, move: true }, /handover option replaces the move option/],
  [{ handover: { save: 1 }, enabled: false }, /handover\.save must be/],
  [{ move: ["login"] }, /move must be true, false or an object/],
  [{ move: { replays: [] } }, /there is no option move\.replays/],
  [{ move: { replay: "login" } }, /move\.replay must be an array/],
  [{ move: { replay: ["login"], skip: ["login"] } }, /"login" can be in only one/],
  [{ move: { version: {} } }, /move\.version must be/],
  [{ emitOnly: "yes" }, /emitOnly must be/],
  [{ program: 1 }, /program must be a string/],
  [{ enabled: "false" }, /enabled must be true or false/],
  [{ enabled: false, stopTimeout: 8 }, /stopTimeout must be/],
  [{ stopTimeout: 8 }, /stopTimeout must be .*milliseconds/],
  [{ signals: ["TERM"] }, /signals must be/],
  [{ token: "worker name hash" }, /MOIM_TOKEN must be only the token/],
  [{ warn: true }, /warn must be a function/],
];

test(
  "the package checks its surroundings",
  withWorkers({ nodes: 1 }, async ({ app, cluster, step, scenario }) => {
    const [node] = cluster.nodes;
    const valid = { nodes: `127.0.0.1:${node.admin}`, signals: [] };
    symlinkSync(path("../node_modules"), join(cluster.folder, "node_modules"));

    await step("bad options are refused by name, and leave the server usable", async () => {
      const io = new Server();
      for (const [options, message] of BAD_OPTIONS) await assert.rejects(moim(io, { ...valid, ...options }), message);
      for (const nodes of [`redis://${valid.nodes}`, `${valid.nodes}/path`])
        await assert.rejects(moim(io, { nodes }), /must list admin addresses/);
      await assert.rejects(moim(io.of("/"), valid), /must be a socket\.io Server/);
      await moim(io, valid);
      await assert.rejects(moim(io, valid), /already a worker/);
      await io.close();
    });

    await step("a node's client port is not taken for its admin port", async () => {
      await assert.rejects(moim(new Server(), { ...valid, nodes: node.url }), /not the admin port/);
    });

    await step("an unknown version of socket.io is refused", async () => {
      for (const version of ["4.5.4", "4.9.0", "4.60.0", "5.6.0"]) {
        const copy = join(cluster.folder, version, "socket.io");
        cpSync(path("../node_modules/socket.io"), copy, { recursive: true });
        const manifest = join(copy, "package.json");
        writeFileSync(manifest, JSON.stringify({ ...JSON.parse(readFileSync(manifest, "utf8")), version }));
        const library = createRequire(import.meta.url)(copy);
        await assert.rejects(
          moim(new library.Server(), valid),
          new RegExp(`supports socket.io 4.6 to 4.8, but the program has ${version}`),
        );
      }
    });

    await step("a missing private member and another parser are refused", async () => {
      await assert.rejects(moim(Object.assign(new Server(), { parentNsps: undefined }), valid), /has no "parentNsps"/);
      class Encoder {
        encode = (packet) => [JSON.stringify(packet)];
      }
      await assert.rejects(moim(new Server({ parser: { Encoder } }), valid), /Remove the parser option/);
    });

    await scenario(
      "an earlier adapter is replaced, a later one throws, and the program's port refuses clients",
      async () => {
        const worker = await app.start("old_adapter", { recovery: {} });
        await worker.logged("thrown moim: a worker needs no other adapter");
        const client = await app.connect();
        await client.received("welcome");
        await client.drop();
        await client.reconnect();
        await client.hasHistory("new", "lost", "recovered");

        const { status, text } = await http(worker.config.port, "/socket.io/?EIO=4&transport=polling");
        assert.deepEqual([status, /must connect to the moim nodes/.test(text)], [421, true]);
        assert.match(
          (await app.client("/", { server: worker, reconnection: false }).refused()).description.message,
          /421/,
        );
      },
    );

    await step("the types compile in a strict project, with import and with require", () => {
      const project = join(cluster.folder, "project");
      const files = ["usage.mts", "usage.cts"];
      cpSync(unpackPackage(BIN, cluster.folder), join(project, "node_modules", "moim"), { recursive: true });
      for (const file of files) cpSync(path("support/usage.mts"), join(project, file));
      cpSync(path("support/client_usage.mts"), join(project, "client_usage.mts"));
      files.push("client_usage.mts");
      const compilerOptions = { strict: true, noEmit: true, module: "nodenext", target: "es2022", types: ["node"] };
      writeFileSync(join(project, "tsconfig.json"), JSON.stringify({ compilerOptions, files }));
      const { status, stdout, stderr } = spawnSync(path("../node_modules/.bin/tsc"), ["--project", project], {
        encoding: "utf8",
      });
      assert.equal(status, 0, stdout + stderr);
    });
  }),
);
