// Operators see how far a worker is behind its clients' events, also while those are in buffers outside the node.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { eventually } from "../harness/wait.mjs";
import { unpackPackage, withWorkers } from "./support/harness.mjs";

/// The first release whose package responds to probes.
const FIRST_WITH_EMPTY_ACKS = "48a3ec7";

async function eventAge(node) {
  const { text } = await http(node.admin, "/metrics");
  return Number(/^moim_worker_event_age_seconds (.+)$/m.exec(text)[1]);
}

const catchesUp = (node) => eventually("no event is unhandled", async () => (await eventAge(node)) === 0);
const statusOf = async (node) => (await http(node.admin, "/v1/cluster")).json.nodes[0];

for (const release of [undefined, FIRST_WITH_EMPTY_ACKS]) {
  test(
    `a frozen worker of ${release ?? "this version"} is reported as behind, and one that never acks is not`,
    { skip: release !== undefined && skipWithoutRelease(release) },
    withWorkers({ nodes: 1 }, async ({ app, cluster }) => {
      const [node] = cluster.nodes;
      const config = release && { package: unpackPackage(unpack(release, cluster.folder), cluster.folder) };
      const slow = await app.start("chat", config);
      const ada = await app.connect();
      await ada.request("login", { user: "ada" });
      const idle = await app.start("chat", config);
      await upgrade(node);

      ada.socket.emit("hang", () => {});
      await slow.logged("hangs ada");
      await catchesUp(node);

      slow.child.kill("SIGSTOP");
      const said = ada.request("say", "hello");
      const status = await eventually("a warning", async () => {
        const found = await statusOf(node);
        return found.warnings.some((warning) => warning.includes(`worker "${slow.name}" is`)) && found;
      });
      const ageOf = ({ name }) =>
        status.vitals.worker_event_age_ms[status.workers.connected.find((worker) => worker.name === name).id];
      assert.deepEqual([ageOf(slow) > 0, ageOf(idle), status.workers.backlog_bytes, status.ready], [true, 0, 0, true]);
      assert.ok((await eventAge(node)) >= 2);
      const printed = await moim(["status", ...adminOf(node)]);
      assert.match(printed, /the worker "chat1" is \d+ s behind/);

      slow.child.kill("SIGCONT");
      await said;
      await catchesUp(node);
      await ada.hasHistory("new");
    }),
  );
}
