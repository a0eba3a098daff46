// The number of a room's online members, for members and for operators.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

test(
  "online count",
  withCluster({ nodes: 1, settings: { can: "all" } }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const connect = (user) => Client.ready(node.url, { user });
    const seenBy = async (client, room) => (await client.ok("users", { room, limit: 1 })).online;

    for (const [room, absent] of [
      ["small", 2],
      ["large", 350],
    ]) {
      await step(`of a ${room} room follows presence and membership`, async () => {
        const add = (n) => http(node.admin, `/v1/users/absent${n}/join`, { method: "POST", body: { room } });
        for (let n = 0; n < absent; n++) assert.equal((await add(n)).status, 200);
        const [ada, , bob] = await Promise.all([`ada-${room}`, `ada-${room}`, `bob-${room}`].map(connect));
        async function expectOnline(count) {
          assert.equal(await seenBy(ada, room), count);
          assert.equal((await cluster.admin(node, `/v1/rooms/${room}?limit=1`)).online, count);
          assert.equal((await cluster.admin(node, `/v1/rooms?prefix=${room}`)).rooms[0].online, count);
          assert.match(await moim(["room", "show", room, ...adminOf(node)]), new RegExp(`^Online: ${count}$`, "m"));
        }
        await ada.ok("join", room);
        await expectOnline(1);
        await bob.ok("join", room);
        const returned = await connect("absent1");
        await expectOnline(3);
        await bob.ok("leave", room);
        returned.socket.disconnect();
        await ada.next("offline", ({ user }) => user === "absent1");
        await expectOnline(1);
      });
    }

    await step("reveals neither a stranger nor a user who has blocked the client", async () => {
      const [eve, cy] = await Promise.all(["eve", "cy"].map(connect));
      const { room } = await eve.ok("message", { to: "cy", text: "are you there?" });
      assert.deepEqual([await seenBy(eve, room), await seenBy(cy, room)], [1, 2]);
      await cy.ok("message", { to: "eve", text: "yes" });
      assert.equal(await seenBy(eve, room), 2);
      await cy.ok("block", { user: "eve" });
      assert.equal(await seenBy(eve, room), 1);
    });
  }),
);
