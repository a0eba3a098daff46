// Upgrades in place with clients that poll: at their own node, and through a balancer without sticky sessions.
import test from "node:test";
import assert from "node:assert/strict";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { Load } from "../harness/load.mjs";
import { eventually } from "../harness/wait.mjs";

const POLLS = { transports: ["polling"] };

test(
  "clients that poll keep their session while each node is upgraded",
  withCluster({ settings: { namespaces: "/,/team/{name}" } }, async ({ cluster, step, cleanup }) => {
    const [node] = cluster.nodes;

    await step("packets that were not polled yet come first, in their order", async () => {
      const path = "/socket.io/?EIO=4&transport=polling";
      const session = `${path}&sid=${JSON.parse((await http(node.client, path)).text.slice(1)).sid}`;
      const post = async (body) =>
        assert.equal(await (await fetch(node.url + session, { method: "POST", body })).text(), "ok");
      const packets = [];
      const pollUntil = async (text) => {
        while (!packets.some((packet) => packet.includes(text))) {
          const { status, text: body } = await http(node.client, session);
          assert.equal(status, 200, body);
          packets.push(...body.split("\x1e"));
        }
      };
      const [room, bob] = [unique("room"), await Client.ready(node.url, { user: "bob" })];
      await bob.ok("join", room);
      await post('40{"user":"ada"}');
      await pollUntil('"ready"');
      await post(`421["join","${room}"]`);
      await bob.next("joined", ({ user }) => user === "ada");
      for (let n = 0; n < 20; n++) await bob.ok("message", { room, text: `${n}` });
      assert.deepEqual(await upgrade(node), [2, 0]);
      await bob.ok("message", { room, text: "20" });
      await pollUntil('"text":"20"');
      const named = (start) => packets.filter((packet) => packet.startsWith(start));
      assert.deepEqual(
        named('42["message"').map((packet) => JSON.parse(packet.slice(2))[1].text),
        Array.from({ length: 21 }, (_, n) => `${n}`),
      );
      assert.deepEqual(
        [named("40").length, named('42["ready"').length, named("431").length, packets.includes("")],
        [1, 1, 1, false],
      );
      await post("1");
      bob.close();
    });

    await step("under load, in two namespaces, and through a balancer", async () => {
      const haproxy = await Haproxy.start(cluster, { check: "inter 2s fall 3" });
      cleanup(() => haproxy.close());
      const loads = [
        await Load.start({ urls: cluster.nodes.map(({ url }) => url), clients: 6, rooms: 2, rate: 15, options: POLLS }),
        await Load.start({ urls: [haproxy.url], clients: 6, rooms: 2, rate: 15, options: POLLS }),
      ];
      const ada = await Client.ready(node.url, { user: "ada", ...POLLS });
      const team = await Client.ready(node.url, { user: "ada", ns: "/team/blue", manager: ada.manager });
      for (const each of cluster.nodes) assert.equal((await upgrade(each))[1], 0, each.name);
      for (const load of loads) {
        assert.deepEqual(await load.finish({ demand: { acked: 10 } }), []);
        load.members.forEach(({ client }) => stayed(client));
        load.close();
      }
      for (const client of [ada, team]) {
        await client.ok("rooms");
        stayed(client);
      }
      ada.close();
    });

    await step("a session that was kept can still switch to a WebSocket", async () => {
      const client = await Client.ready(node.url, {
        user: "cyd",
        transports: ["polling", "websocket"],
        upgrade: false,
      });
      await upgrade(node);
      client.manager.engine._probe("websocket");
      await eventually("it has a WebSocket", () => client.manager.engine.transport.name === "websocket");
      await client.ok("rooms");
      stayed(client);
    });
  }),
);
