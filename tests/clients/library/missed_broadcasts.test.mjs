// Rust handlers need no option for a recovery to be complete.
import test from "node:test";
import assert from "node:assert/strict";
import { withPort } from "../harness/program.mjs";
import { Player } from "./parity/clients.mjs";

test(
  "a client that recovers has received every broadcast once, with exactly the handler's arguments",
  withPort({ nodes: 3 }, async ({ cluster, step }) => {
    const [first, second, third] = cluster.nodes;
    const [ada, bob] = [await Player.enter(first.url, "ada"), await Player.enter(second.url, "bob")];
    await ada.call("join", "oak");
    const leave = () => (ada.dropTransport(), ada.gone());

    await step("missed ones precede the connect handler's events", async () => {
      await bob.call("shout", "oak", "live");
      await ada.call("me");
      await ada.next("said");
      await ada.call("me");
      await leave();
      await bob.call("shout", "oak", "missed");
      await bob.call("shout", "elm", "another room");
      bob.socket.emit("cursor");
      bob.socket.emit("picture", Buffer.from("map"));
      await bob.call("shout", "oak", 3);
      await ada.returnTo(third.url);
      assert.equal(ada.socket.recovered, true);
      const shown = ada.log.filter(({ event }) => ["welcome", "said", "picture", "cursor"].includes(event));
      assert.deepEqual(
        shown.map(({ event, args }) => (event === "welcome" ? event : args)),
        ["welcome", ["live"], ["missed"], [Buffer.from("map")], [3], "welcome"],
      );
    });

    await step(
      "one that is too large to store is delivered, and a client that misses it does not recover",
      async () => {
        const large = "x".repeat(1_500_000);
        const eve = await Player.enter(first.url, "eve");
        await eve.call("join", "oak");
        await leave();
        await bob.call("shout", "oak", large);
        await eve.next("said", (text) => text === large);
        await ada.returnTo(third.url);
        assert.equal(ada.socket.recovered, false);
      },
    );
  }),
);
