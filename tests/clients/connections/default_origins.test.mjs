// With open authentication, a page can be any user, so other websites may not connect unless `origins` allows them.
import test from "node:test";
import assert from "node:assert/strict";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

const PAGES = {
  own: (node) => ({ origin: node.url }),
  loopback: () => ({ origin: "http://localhost:5173" }),
  foreign: () => ({ origin: "https://elsewhere.example" }),
  proxied: () => ({ origin: "https://chat.example", host: "chat.example" }),
  // The node's name behind a balancer, or a website that has pointed its name at 127.0.0.1.
  named: (node) => ({ origin: `http://chat.example:${node.client}`, host: `chat.example:${node.client}` }),
};

for (const [settings, expected] of [
  [{}, ["own", "loopback", "proxied"]],
  [{ "trusted-proxies": "127.0.0.1" }, ["own", "loopback", "proxied", "named"]],
  [{ origins: "https://elsewhere.example" }, ["own", "foreign", "proxied", "named"]],
  [{ origins: "*" }, Object.keys(PAGES)],
]) {
  test(
    `with ${JSON.stringify(settings)}, an open chat admits these pages: ${expected}`,
    withCluster({ nodes: 1, settings }, async ({ cluster }) => {
      const [node] = cluster.nodes;
      const admitted = [];
      for (const [name, headersFor] of Object.entries(PAGES)) {
        const { status } = await http(node.client, "/socket.io/?EIO=4&transport=polling", {
          headers: headersFor(node),
        });
        if (status === 200) admitted.push(name);
      }
      assert.deepEqual(admitted, expected);
    }),
  );
}
