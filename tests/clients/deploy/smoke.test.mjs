// The main job, with no program but moim and Node.js: three nodes are restarted while stock clients chat, and admin HTTP shows them.
import test from "node:test";
import assert from "node:assert/strict";
import { moim } from "../harness/cli.mjs";
import { startDevCluster } from "../harness/dev_cluster.mjs";
import { http } from "../harness/http.mjs";
import { overEachTransport } from "../harness/load.mjs";
import { PATIENCE } from "../harness/wait.mjs";

test("clients keep their ids, rooms and messages through a rolling restart, and each node lists them", async (t) => {
  const { url, adminPorts, env } = await startDevCluster(t);
  const loads = [...(await overEachTransport(url, 3)).values()];
  t.after(() => loads.forEach((load) => load.close()));
  const members = loads.flatMap((load) => load.members);
  const sessions = () => Object.fromEntries(members.map(({ client, rooms }) => [client.socket.id, rooms.toSorted()]));
  const before = sessions();

  const report = await moim(["rolling-restart", `--admin=127.0.0.1:${adminPorts[0]}`], { env, timeout: 3 * PATIENCE });
  assert.match(report, /^all: .* 0 lost/m);
  for (const load of loads)
    assert.deepEqual(await load.finish({ demand: { acked: 10, reconnects: load.members.length } }), []);
  assert.deepEqual(sessions(), before);
  for (const port of adminPorts) assert.deepEqual((await http(port, "/v1/state")).json.sids, before);
});
