// Stock clients see the same from a program behind three nodes as from that program on plain socket.io.
//
// The plain program is never restarted. So a deploy or an upgrade in place has to look like nothing at all, and the end of a node
// like a dropped connection.
import test from "node:test";
import assert from "node:assert/strict";
import { upgrade } from "../harness/in_place.mjs";
import { withWorkers } from "./support/harness.mjs";
import { Comparison } from "./support/parity.mjs";
import * as semantics from "./support/semantics.mjs";
import * as states from "./support/states/index.mjs";

const SCRIPTS = {
  states,
  nest: {
    nest: {
      greeting: "welcome",
      setUp: (user) => [["login", user]],
      round: (_user, other) => [["say", `hello, ${other}`]],
    },
  },
};

test(
  "a program behind moim behaves as it does on plain socket.io",
  withWorkers({}, async ({ app, cluster, step, scenario }) => {
    const unnoticed = {
      "at rest": () => {},
      "through a rolling deploy": (comparison) => comparison.deploy(),
      "through a stop and a start": (comparison) => comparison.stopAndStart(),
    };
    const upgraded = {
      "through an upgrade in place of every node": async () => {
        for (const node of cluster.nodes) await upgrade(node);
      },
      "through a deploy after that": (comparison) => comparison.deploy(),
    };
    const recovered = {
      "through the restart of a node": (comparison) => comparison.loseNode(cluster.nodes[1], (node) => node.term()),
      "through kill -9 of a follower": async (comparison) =>
        comparison.loseNode(await cluster.follower(), (node) => node.kill9()),
      "through kill -9 of the leader": async (comparison) =>
        comparison.loseNode(await cluster.leader(), (node) => node.kill9()),
    };
    const crashed = { "through a crash of the worker": (comparison) => comparison.crashWorker() };
    const recovery = { skipMiddlewares: false };

    for (const [title, program, config, faults] of [
      ["nine kinds of state", "states", {}, { ...unnoticed, ...upgraded }],
      [
        "nine kinds of state with recovery",
        "states",
        { recovery },
        { ...unnoticed, ...upgraded, ...recovered, ...crashed },
      ],
      ["NestJS with recovery", "nest", { recovery }, { ...unnoticed, ...crashed }],
    ]) {
      await app.reset();
      const comparison = await Comparison.start(app, program, SCRIPTS[program], config);
      // The transcripts add up, so all later steps would fail too.
      let hasFailed = false;
      for (const [name, fault] of Object.entries(faults)) {
        await step(`${title}, ${name}`, async (t) => {
          if (hasFailed) return t.skip("an earlier step has failed");
          hasFailed = true;
          await fault(comparison);
          await comparison.check();
          hasFailed = false;
        });
      }
    }

    await scenario("a deploy loses the memory that sockets share, and nothing notices", async () => {
      const [server, worker] = await Promise.all([
        app.start("shared_memory", { plain: true }),
        app.start("shared_memory"),
      ]);
      const clients = [await app.connect("/", { server }), await app.connect()];
      const add = (todo) => Promise.all(clients.map((client) => client.request("add", todo)));
      assert.deepEqual(await add("milk"), [["milk"], ["milk"]]);
      await app.deploy(worker);
      assert.deepEqual(await add("tea"), [["milk", "tea"], ["tea"]]);
      await clients[1].hasHistory("new");
    });
  }),
);

test(
  "listeners, values and connections mean the same as on plain socket.io",
  withWorkers({ nodes: 1 }, async ({ app, cluster, step }) => {
    const config = { recovery: { skipMiddlewares: false } };
    const [plain] = await Promise.all([
      app.start("semantics", { ...config, plain: true }),
      app.start("semantics", config),
    ]);
    for (const [name, { observe, expected }] of Object.entries(semantics)) {
      await step(name, async () => {
        for (const server of [plain, cluster.nodes[0]]) {
          const create = (options) => app.client(`/${name}`, { server, ...options });
          assert.deepEqual(
            await observe((options) => create(options).connected(), create),
            expected,
            `on ${server.name}`,
          );
        }
      });
    }
  }),
);
