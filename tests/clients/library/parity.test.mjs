// The same clients run against an app for Socket.IO on Node.js and against its port to moim, and have to see the same.
// `src/docs/extend/rust-handlers.md` has the code of both, and each difference that stays.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { withPort } from "../harness/program.mjs";
import { PATIENCE, within } from "../harness/wait.mjs";
import { startApp } from "./parity/app.mjs";
import { Player, comeback, phones, tour } from "./parity/clients.mjs";

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8");

async function onNode(options, scene) {
  const app = await startApp(options);
  return scene(app.url).finally(app.close);
}

function loseNetwork(player, noticed) {
  player.dropTransport();
  return noticed();
}

const expected = {
  tour: await onNode({}, (url) => tour([url, url, url])),
  comeback: await onNode({ recovers: true }, (url) => comeback({ from: url, to: url, interrupt: loseNetwork })),
  phones: await onNode({ recovers: true }, phones),
};

test("the clients see something on Node.js", () => {
  assert.deepEqual(expected.tour.nobody, [["connect_error", "not authorized", { login: "/login" }]]);
  assert.deepEqual(expected.comeback.me, ["ada", "red", ["elm", "hall", "oak"], true]);
  assert.ok(expected.comeback.events.includes("said: missed in oak"));
  assert.equal(expected.phones, 30);
});

test("both columns of the manual's table are code of the two programs", () => {
  const bare = (code) => code.replaceAll("\\|", "|").replace(/\s/g, "");
  const programs = ["parity/app.mjs", "../../library/port.rs"].map((path) => bare(read(path)));
  const rows = read("../../../src/docs/extend/rust-handlers.md")
    .split("\n### ")
    .find((section) => section.startsWith("API equivalents"))
    .match(/^\| `.*/gm);
  assert.ok(rows.length > 30);
  for (const row of rows) {
    for (const [column, cell] of row.slice(2, -2).split(" | ").entries()) {
      const pieces = cell.match(/`[^`]+`/g).flatMap((code) => code.slice(1, -1).split("…"));
      for (const piece of pieces) assert.ok(programs[column].includes(bare(piece)), `${piece} of ${row}`);
    }
  }
});

for (const keep of ["", "events"]) {
  const comesBack = async (options) => assert.deepEqual(await comeback(options), expected.comeback);
  const kind = keep ? "with kept events" : "without kept events";

  test(
    `one node, ${kind}`,
    withPort(
      { nodes: 1, keep },
      async ({
        cluster: {
          nodes: [{ url }],
        },
        step,
      }) => {
        await step("a client returns", () => comesBack({ from: url, to: url, interrupt: loseNetwork }));
        await step("each handler", async () => assert.deepEqual(await tour([url, url, url]), expected.tour));
        await step("phones change their network", async () => assert.equal(await phones(url), expected.phones));
      },
    ),
  );

  test(
    `three nodes, ${kind}`,
    withPort({ keep }, async ({ cluster, step }) => {
      const kill = async (node) => {
        await node.kill9();
        node.start();
      };
      for (const [name, end] of [
        ["restarted", (node) => cluster.restart(node)],
        ["killed", kill],
      ]) {
        for (const [n, node] of cluster.nodes.entries()) {
          const interrupt = () => end(node).then(() => cluster.ready(node));
          const options = {
            from: node.url,
            to: cluster.others(node)[0].url,
            transports: [n ? "websocket" : "polling"],
          };
          await step(`${node.name} is ${name}`, () => comesBack({ ...options, interrupt }));
        }
      }
      await step("each handler", async () =>
        assert.deepEqual(await tour(cluster.nodes.map(({ url }) => url)), expected.tour),
      );
      await cluster.stateHashes();
    }),
  );
}

test(
  "a join that is not in the log is not acknowledged",
  withPort({}, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const players = await Promise.all(
      ["websocket", "polling"].map((one) => Player.enter(node.url, one, { transports: [one] })),
    );
    await Promise.all(cluster.others(node).map((other) => other.kill9()));
    await Promise.all(players.map((player) => assert.rejects(player.call("join", "oak"), /disconnected/)));
  }),
);

test(
  "the differences that the manual names",
  withPort(
    { nodes: 1, keep: "events" },
    async ({
      cluster: {
        nodes: [node],
      },
      step,
    }) => {
      const [ada, bob] = [await Player.enter(node.url, "ada"), await Player.enter(node.url, "bob")];
      await step("refused events are answered, and moim's log needs no setup", async () => {
        assert.equal((await ada.call("forbidden"))[0].error.message, "no such thing");
        assert.equal((await ada.call("move"))[0].error.code, "bad_request");
        await node.logged(/its parameters do not match the event's arguments.*event="move"/);
      });
      await step("an event that the log cannot take reaches the connected clients", async () => {
        ada.socket.emit("picture", Buffer.alloc(1_900_000));
        assert.equal((await bob.next("picture"))[0].length, 1_900_000);
      });
      await step("a client with too many rooms to save is not recovered", async () => {
        ada.socket.emit("join", "x".repeat(300_000));
        await ada.returnTo(node.url);
        assert.deepEqual(await ada.call("me"), ["ada", null, [], false]);
      });
      await step("a client is told why its packet is refused", async () => {
        for (const transport of ["websocket", "polling"]) {
          const { socket } = await Player.enter(node.url, transport, { transports: [transport] });
          const closed = new Promise((resolve) =>
            socket.on("disconnect", (_, { context }) => resolve(context.reason ?? context.responseText)),
          );
          socket.emit("say", "oak", "x".repeat(2_000_000));
          assert.match(await within(PATIENCE, "the end", closed), /Payload too large: at most 2000000 bytes/);
        }
      });
    },
  ),
);
