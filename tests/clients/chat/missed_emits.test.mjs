// A client that recovers has missed no emit, unless that was volatile.
import test from "node:test";
import assert from "node:assert/strict";
import { http } from "../harness/http.mjs";
import { whileAway, withTeam } from "../harness/team.mjs";

const notices = (client) => client.events("notice");

test(
  "a replay has exactly the emits that the client would have received",
  withTeam({ nodes: 3 }, async ({ cluster, login, post, step }) => {
    const emit = (targets, ...args) => post("/v1/emit", { ...targets, event: "notice", args });
    const ada = await login("ada");
    for (const room of ["oak", "elm"]) await ada.ok("join", room);
    const widget = await login("ada", { rooms: ["elm"] });
    const connected = await login("ada");

    await step("each kind of target, once, in order, and within the token's rights", async () => {
      const sids = [ada, widget, connected].map(({ socket }) => socket.id);
      const send = async () => {
        await emit({ rooms: ["oak"] }, 1);
        await emit({ rooms: ["oak", "elm"], users: ["ada"], sids }, 2);
        await emit({ users: ["ada"] }, 3, "text");
        await emit({ sids }, 4);
        await emit({ all: true }, 5);
        await emit({ all: true, except: { rooms: ["oak"] } }, 6);
        await emit({ rooms: ["elm"], except: { users: ["ada"] } }, "excluded user");
        await emit({ users: ["ada"], except: { sids } }, "excluded sids");
        await emit({ rooms: ["ash"], users: ["bob"] }, "for others");
        await post("/v1/users/ada/join", { room: "ash" });
        await emit({ rooms: ["ash"] }, 7);
        await post("/v1/users/ada/leave", { room: "ash" });
        await emit({ rooms: ["ash"] }, "after the leave");
      };
      await whileAway(ada, () => whileAway(widget, send));
      await connected.ok("rooms");
      assert.deepEqual(notices(connected), [[1], [2], [3, "text", null], [4], [5], [7]]);
      assert.deepEqual(notices(ada), notices(connected));
      // As with messages, the right to replay a room ends with the membership that granted it.
      assert.deepEqual(notices(widget), [[2], [3, "text", null], [4], [5], [6]]);
    });

    await step("nothing arrives twice, and a volatile emit is not replayed", async () => {
      await emit({ rooms: ["oak"] }, "live");
      await ada.ok("rooms");
      const before = notices(ada);
      await whileAway(ada, () => emit({ rooms: ["oak"], volatile: true }, "volatile"));
      assert.deepEqual([notices(ada), before.at(-1)], [before, ["live", null]]);
    });

    await step("an emit survives the crash of the client's node", async () => {
      const node = cluster.nodes.at(-1);
      const readies = ada.readies.length;
      if ((await cluster.leader()) === node) await post("/v1/cluster/leader", {});
      await node.kill9();
      await emit({ users: ["ada"] }, 8);
      node.start();
      await ada.next("notice", (number) => number === 8);
      assert.equal(ada.readies[readies].recovered, true);
      await cluster.stateHashes();
    });

    await step("an emit that the log cannot hold is refused", async () => {
      const body = { all: true, event: "notice", args: ["x".repeat(2 ** 20 - 50)] };
      const { status, json } = await http(cluster.nodes[0].admin, "/v1/emit", { method: "POST", body });
      assert.deepEqual([status, json.error.code], [413, "too_large"]);
    });
  }),
);

test(
  "a client that has missed more emits than a replay holds gets a new session",
  withTeam({ settings: { "replay.limit": 2 } }, async ({ login, post }) => {
    const ada = await login("ada");
    const send = async () => {
      for (const number of [1, 2, 3]) await post("/v1/emit", { users: ["ada"], event: "notice", args: [number] });
    };
    await assert.rejects(whileAway(ada, send), /ada has not recovered/);
    assert.deepEqual(notices(ada), []);
  }),
);
