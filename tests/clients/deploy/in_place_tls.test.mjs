// An upgrade in place cuts the WebSockets whose TLS ends at the node. A stock client that loses one while it switches
// to it would be silent until its ping times out, and no ping comes during these tests.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { Agent, get } from "node:https";
import { text } from "node:stream/consumers";
import { withConfiguredNodes } from "./changed_settings/configured_node.mjs";
import { Authority } from "./support/certificates.mjs";
import { holdPreflight } from "../harness/held_program.mjs";
import { Client, unique } from "../harness/client.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { Proxy } from "../harness/proxy.mjs";

/// Longer than an upgrade of an idle node takes.
const SLOW_NETWORK_DELAY_MS = 4000;

test(
  "a client that is switching to a WebSocket through the upgraded node reconnects at once",
  { skip: skipWithout("openssl") },
  withConfiguredNodes(
    { nodes: 2, settings: { "ping.interval": "1h" }, start: false },
    async ({ cluster, nodes: [front, owner], step, cleanup }) => {
      const authority = new Authority(cluster.folder, "authority");
      const ca = readFileSync(authority.cert);
      for (const node of cluster.nodes) {
        node.configure(authority.issue(node, "tls"));
        node.start();
      }
      await Promise.all(cluster.nodes.map((node) => node.ready()));

      /// Connects a polling client to `owner`. Its WebSocket will go to `front`.
      async function connect(classify) {
        const network = await Proxy.start({ target: owner.client, classify });
        cleanup(() => network.close());
        const client = await Client.ready(`https://127.0.0.1:${network.port}`, {
          user: unique("user"),
          ca,
          transports: ["polling", "websocket"],
          transportOptions: { websocket: { port: front.client } },
          upgrade: false,
        });
        const { engine } = client.manager;
        const probe = () => new Promise((resolve) => engine.once("upgrading", resolve)._probe("websocket"));
        return { network, client, probe };
      }

      async function reconnects(client) {
        assert.equal((await client.waitReady(2)).recovered, true);
        client.close();
      }

      await step("if the response to its last poll is late", async () => {
        const { network, client, probe } = await connect();
        network.link().delay(SLOW_NETWORK_DELAY_MS);
        await probe();
        network.link().delayMs = 0;
        await upgrade(front);
        await reconnects(client);
      });

      await step("if its last post arrives when the node has stopped accepting", async () => {
        let mayConnect = "all";
        const { network, client, probe } = await connect(() => mayConnect);
        const preflight = holdPreflight(front);
        const upgraded = upgrade(front);
        await preflight.reached();

        // The node closes idle connections when it stops accepting.
        const [response] = await once(
          get(`${front.clientUrl}/livez`, { agent: new Agent({ keepAlive: true, ca }) }),
          "response",
        );
        const { socket: idle } = response;
        await text(response);
        mayConnect = once(idle, "close").then(() => "all");
        network.target = front.client;
        client.socket.emit("rooms");
        await probe();
        preflight.release();
        await upgraded;
        await reconnects(client);
      });
    },
  ),
);
