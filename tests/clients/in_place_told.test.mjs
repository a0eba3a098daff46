// Upgrades in place, as others notice them: clients that wait for a ping, rooms that see who is online, and operators.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { promisify } from "node:util";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { LEFT, logOf, stayed, upgrade } from "./harness/in_place.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

/// A ping is due at any moment. A client that gets none for 20 seconds closes its connection.
const PINGS = { "ping.interval": "300ms", "ping.timeout": "20s" };
/// A user who has lost its link is offline after an hour, so whoever is offline in this test has said goodbye.
const settings = { ...PINGS, "presence.grace": "1h" };

test("nobody is told anything wrong about an upgrade in place",
  withCluster({ links: true, settings }, async ({ cluster, step }) => {
    const room = unique("room");
    const come = async (node, options) => {
      const client = await Client.ready(node.url, { user: unique("user"), ...options });
      await client.ok("join", room);
      return client;
    };

    await step("operators hear of the clients that were closed, and of no others", async () => {
      const node = await cluster.follower();
      const kept = await Promise.all([node, node, node].map((at) => come(at)));
      // This client is in the middle of a packet that it never finishes, so it cannot be kept.
      const stuck = await come(node);
      stuck.manager.engine.transport.ws._socket.write(Buffer.from([0x81, 0xfe, 0x7f, 0xff, 0, 0, 0, 0, ...Buffer.from('42["message",{')]));
      const { stdout } = await promisify(execFile)(BIN, ["rolling-restart", "--in-place", "--json", "--admin", `127.0.0.1:${node.admin}`], { timeout: 300_000 });
      const { nodes, moved, recovered } = JSON.parse(stdout);
      const of = nodes.find((each) => each.node === node.name);
      assert.deepEqual([of.in_place.kept, of.in_place.closed, moved, recovered], [3, 1, 1, 1]);
      assert.equal(stuck.last.recovered, true);
      const { deploy } = await cluster.admin(node, "/v1/cluster");
      assert.deepEqual([deploy.nodes.length, deploy.moved, deploy.recovered, deploy.lost, deploy.away], [3, 1, 1, 0, 0]);
      const metrics = await Promise.all(cluster.nodes.map(async ({ admin }) => (await http(admin, "/metrics")).text));
      const sum = (name) => metrics.map((text) => Number(text.match(new RegExp(`^${name} (\\d+)$`, "m"))[1])).reduce((a, b) => a + b);
      assert.equal(sum("moim_sessions_resumed_total"), 1);
      assert.equal(sum('moim_connections_opened_total{transport="websocket"}'), 1);
      kept.forEach(stayed);
    });

    await step("a client that leaves just before the silence is offline, and a ping that was due in it comes", async () => {
      const node = await cluster.follower();
      // The log takes so long that the end of a session may be on its way when the node stops.
      for (const link of cluster.linksOf(node)) link.delay(30);
      const staying = [];
      while (staying.length < 10) {
        staying.push(await come(node));
        await sleep(30); // so that a ping is due at any time
      }
      const leaving = await Promise.all(Array.from({ length: 60 }, () => come(node)));
      let over = false;
      const left = logOf(node)(LEFT).then(() => (over = true));
      const upgraded = upgrade(node);
      for (const client of leaving) {
        if (over) break;
        client.close();
        await sleep(10);
      }
      await Promise.all([left, upgraded]);
      await Promise.all(staying.map(({ manager }) => new Promise((resolve) => manager.once("ping", resolve))));
      staying.forEach(stayed);
      const gone = new Set(leaving.filter(({ socket }) => !socket.active).map(({ user }) => user));
      const online = async () => (await cluster.admin(node, `/v1/rooms/${room}`)).users.filter(({ user, online }) => online && gone.has(user));
      await eventually("those who left are offline", async () => (await online()).length === 0);
    });
  }));
