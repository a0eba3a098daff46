// A planned stop, and an upgrade in place, wait for the work of a team's program (`tests/library/port.rs`). Each piece of work runs
// until the test lets it end.
import test from "node:test";
import assert from "node:assert/strict";
import { chmodSync, renameSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Client } from "../harness/client.mjs";
import { http } from "../harness/http.mjs";
import { ask, upgrade } from "../harness/in_place.mjs";
import { during, withPort } from "../harness/program.mjs";
import { Proxy, firstBytes } from "../harness/proxy.mjs";
import { eventually } from "../harness/wait.mjs";
import { Player } from "./parity/clients.mjs";

/// A deadline that no test reaches: a stop that waits for the wrong thing fails.
const settings = { "drain.deadline": "10m" };

const worker = (url, options) => Client.ready(url, { ns: "/work", reconnection: false, ...options });
const gone = (client) => eventually("the client is moved", () => client.socket.disconnected);
const exits = (node) => eventually("the node has ended", () => !node.running).then(() => node.exit);
const finish = (node, name) => writeFileSync(join(node.cluster.folder, name), "");

/// Waits until a piece of work runs. Returns a function that ends it and returns its result.
async function begun(node, name, result) {
  result?.catch(() => {}); // reported below
  await node.logged(new RegExp(`^${name} begins`, "m"));
  return () => {
    finish(node, name);
    return result;
  };
}

test(
  "a stop waits for handlers, acks, requests and disconnect handlers",
  withPort({ nodes: 1, settings }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const [idle, asked, buyer, poller] = await Promise.all(
      [{}, {}, {}, { transports: ["polling"] }].map((each) => worker(node.url, each)),
    );
    const bought = await begun(node, "buy", buyer.request("work", "buy"));
    const polled = await begun(node, "poll", poller.request("work", "poll"));
    const fetched = await begun(
      node,
      "report",
      fetch(`${node.url}/work/report`).then((answer) => answer.text()),
    );
    idle.socket.emit("tick");
    await idle.request("work at the end", "goodbye");
    asked.socket.emit("ask from a task");
    const [, answer] = await asked.next("ask");

    node.term();
    await gone(idle);
    const saidGoodbye = await begun(node, "goodbye");
    assert.deepEqual([await bought(), await polled()], ["buy", "poll"]);
    await Promise.all([buyer, poller].map(gone));
    answer("yes");
    await node.logged(/the task got Some\("yes"\)/);
    await eventually("the port is closed", () =>
      http(node.client, "/livez").then(
        () => false,
        () => true,
      ),
    );
    assert.equal((await fetched()).length, "report".length << 20);
    saidGoodbye();
    assert.deepEqual(await exits(node), { code: 0, signal: null });
    assert.match(node.log(), /goodbye is done/);
  }),
);

test(
  "a stop ends at its deadline",
  withPort(
    { nodes: 1, settings: { "drain.deadline": "3s" } },
    async ({
      cluster: {
        nodes: [node],
      },
    }) => {
      await begun(node, "endless", (await worker(node.url)).request("work", "endless"));
      assert.deepEqual(await node.term(), { code: 0, signal: null });
      assert.match(node.log(), /still running at drain.deadline/);
    },
  ),
);

test(
  "a stop waits for the handlers of a WebSocket that only passes through",
  withPort({ settings }, async ({ cluster, cleanup }) => {
    const [home, passed] = cluster.nodes;
    let port;
    const classify = async (socket) => {
      port = (
        String(await firstBytes(socket, (bytes) => bytes.includes("HTTP/1.1"))).includes("websocket") ? passed : home
      ).client;
      return "all";
    };
    const balancer = await Proxy.start({ classify, target: () => port });
    cleanup(() => balancer.close());
    const [idle, buyer] = await Promise.all(
      [0, 1].map(() => worker(`http://127.0.0.1:${balancer.port}`, { transports: ["polling", "websocket"] })),
    );
    await eventually("both have upgraded", () =>
      [idle, buyer].every(({ manager }) => manager.engine.transport.name === "websocket"),
    );
    const bought = await begun(home, "buy", buyer.request("work", "buy"));
    passed.term();
    await gone(idle);
    assert.equal(await bought(), "buy");
    assert.deepEqual(await exits(passed), { code: 0, signal: null });
  }),
);

test(
  "an upgrade in place finishes the work, or is refused",
  withPort({ nodes: 1 }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const ada = await Player.enter(node.url, "ada");
    await ada.call("join", "oak");
    const buyer = await worker(node.url);
    for (const [name, begin] of [
      ["buy", () => buyer.request("work", "buy")],
      ["report", () => http(node.client, "/work/report")],
    ]) {
      await step(`it is refused while ${name} runs`, async () => {
        const done = await begun(node, name, begin());
        await eventually("the refusal", async () => /still running/.test((await ask(node)).text));
        assert.ok(await done());
        assert.ok(ada.socket.connected && buyer.socket.connected);
      });
    }
    await step("the old process calls the disconnect handlers, and clients recover", async () => {
      await buyer.request("work at the end", "goodbye");
      await Promise.all([upgrade(node), begun(node, "goodbye").then((done) => done())]);
      assert.match(node.log(), /goodbye is done.*the program starts/s);
      await ada.returnTo(node.url);
      assert.deepEqual(await ada.call("me"), ["ada", null, ["oak"], true]);
    });
  }),
);

test(
  "connections are kept if the program allows it",
  withPort({ keep: "connections" }, async ({ cluster, step }) => {
    const [node, other] = cluster.nodes;
    const program = node.bin;
    symlinkSync(program, (node.bin = join(cluster.folder, "program")));
    await cluster.restart(node);
    const [ada, bob] = [await Player.enter(node.url, "ada"), await Player.enter(other.url, "bob")];
    await Promise.all([ada.call("join", "oak"), ada.call("team", "red"), bob.call("join", "watchers")]);
    const [account] = await ada.call("handshake");
    const keeps = async (word) => {
      const sent = await during(upgrade(node), (n) => bob.call("shout", "oak", `${word} ${n}`), 10);
      await ada.next("said", (text) => text === `${word} ${sent - 1}`);
      const heard = ada.events("said", (text) => text.startsWith(word)).map(([text]) => text);
      assert.deepEqual(
        heard,
        Array.from({ length: sent }, (_, n) => `${word} ${n}`),
      );
      assert.deepEqual([ada.outages, bob.events("offline")], [[], []]);
      assert.deepEqual(await ada.call("me"), ["ada", "red", ["oak"], true]);
      assert.equal((await ada.call("handshake"))[0], account, "the checks were asked again");
    };
    await step("no event is lost", () => keeps("upgraded"));
    await step("the former program continues if the new one cannot start", async () => {
      // This program passes its check, and then asks for a port that is taken.
      const broken = `#!/bin/bash\n[[ $_MOIM_UPGRADE == *check ]] || export MOIM_ADMIN=127.0.0.1:${other.admin}\nexec ${program}\n`;
      writeFileSync(`${node.bin}.new`, broken);
      chmodSync(`${node.bin}.new`, 0o755);
      renameSync(`${node.bin}.new`, node.bin);
      await keeps("back");
      await node.logged(/not upgraded, continuing with the current binary/);
    });
  }),
);
