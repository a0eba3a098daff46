// The package and the nodes of a release work with those of this version, and either can be upgraded first.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readdirSync, renameSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { BIN } from "./harness/cluster.mjs";
import { upgrade } from "./harness/in_place.mjs";
import { missing, releases, unpack } from "./harness/releases.mjs";
import { withWorkers } from "./workers/harness.mjs";

/// The first release with workers.
const RELEASE = "a7cd9a8";
const skip = missing || (!releases.includes(RELEASE) && `MOIM_TEST_RELEASES has no release ${RELEASE}`);

function unpackPackage(program, folder) {
  const vendor = join(folder, "vendor");
  execFileSync(program, ["worker", "package", vendor]);
  execFileSync("tar", ["-xf", readdirSync(vendor)[0]], { cwd: vendor });
  return join(vendor, "package");
}

for (const first of ["nodes", "package"]) {
  test(`workers keep their clients if the ${first} of a release are replaced first`, { skip }, withWorkers({ nodes: 1, start: false }, async ({ app, cluster }) => {
    const [node] = cluster.nodes;
    const released = unpack(RELEASE, cluster.folder);
    node.bin = join(cluster.folder, "moim");
    symlinkSync(released, node.bin);
    node.start();
    await cluster.ready(node);
    let worker = await app.start("chat", { recovery: {}, package: unpackPackage(released, cluster.folder) });
    const client = await app.connect();
    await client.request("login", { user: "ada" });

    const said = [];
    const history = ["new"];
    async function chatAndRecover() {
      await client.drop();
      await client.reconnect();
      history.push("lost", "recovered");
      await client.request("say", said.push(`ada:${said.length + 1}`));
      assert.deepEqual([await client.received("said", said.length), client.history], [said, history]);
    }
    const replace = {
      async nodes() {
        symlinkSync(BIN, `${node.bin}.new`);
        renameSync(`${node.bin}.new`, node.bin);
        await upgrade(node);
        await app.inPhase(worker, "ready");
        if (first === "nodes") await node.logged(/its package is too old to apply the option cors\. Set origins/);
      },
      async package() {
        worker = await app.deploy(worker, { package: undefined });
        if (first === "nodes") return;
        // The released node may have `origins`, so the page gets in.
        await app.connect("/", { transports: ["polling"], extraHeaders: { origin: "https://other.example" } });
        await worker.logged('"https://other.example" has connected, although the option cors does not allow it');
      },
    };
    for (const part of [first, first === "nodes" ? "package" : "nodes"]) {
      await replace[part]();
      await chatAndRecover();
    }
    worker = await app.deploy(worker);
    await chatAndRecover();
  }));
}
