// Conditional changes of a room's data, with ETag and If-Match.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

const PATH = "/v1/rooms/lobby/data";

test(
  "conditional room data",
  withCluster({ nodes: 3 }, async ({ cluster, step }) => {
    const [first] = cluster.nodes;
    const replace = (node, data, headers) => http(node.admin, PATH, { method: "POST", body: { data }, headers });

    await step("simultaneous pins through all nodes are all kept, from the first on", async () => {
      async function pin(id) {
        const node = cluster.nodes[id % 3];
        for (;;) {
          const { json, headers } = await http(node.admin, PATH);
          assert.equal(headers.etag, json.etag);
          const { status, text } = await replace(node, [...(json.data ?? []), id], { "if-match": json.etag });
          if (status !== 412) return assert.equal(status, 200, text);
        }
      }
      const ids = [0, 1, 2, 3, 4, 5, 6, 7, 8];
      await Promise.all(ids.map(pin));
      assert.deepEqual((await cluster.admin(first, `${PATH}?consistency=linearizable`)).data.sort(), ids);
    });

    await step("a response's tag serves the next change, on any node", async () => {
      const { etag } = (await replace(first, "a")).headers;
      assert.equal((await replace(cluster.nodes[1], "b", { "if-match": etag })).status, 200);
      assert.equal((await replace(first, "c", { "if-match": etag })).json.error.code, "precondition_failed");
      assert.equal((await replace(first, "c", { "if-none-match": "*" })).status, 412);
    });

    await step("the command takes the tag that it printed", async () => {
      const data = (args, code) => moim(["room", "data", "lobby", ...args, ...adminOf(first)], { code });
      const { etag } = JSON.parse(await data([]));
      await data(['{"n":12345678901234567890}', "--if-match", etag]);
      assert.match(await data(["null", "--if-match", etag], 1), /read it again/);
      assert.match(await data([]), /"n":12345678901234567890/);
    });
  }),
);
