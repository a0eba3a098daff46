// Commands and workers that know the nodes by one name with several addresses, while all machines are replaced.
//
// Each node has its own loopback address and the same admin port, and advertises no usable one, as with a shared configuration.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { moim } from "../harness/cli.mjs";
import { BIN } from "../harness/cluster.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { startLearner } from "../harness/learner.mjs";
import { NameServer } from "../harness/name_server.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";
import { withWorkers } from "../workers/support/harness.mjs";

const host = (number) => `127.0.0.${number}`;

test(
  "commands and workers skip the dead, frozen and unjoined nodes of a name, and follow it to new machines",
  withWorkers({ nodes: 1, start: false }, async ({ app, cleanup }) => {
    const { cluster } = app;
    const [names, port] = [await NameServer.start(cluster.folder), await freePort()];
    const point = (...numbers) => names.register("chat", numbers.map(host).join(" "));
    const [token, operator] = (await moim(["token", "admin", "--role", "operate", "--name", "test"])).split("\n");
    const operators = join(cluster.folder, "operators");
    writeFileSync(operators, `${operator}\n`);
    const flagsAt = (number) => ({
      admin: `${host(number)}:${port}`,
      "advertise-admin": `${host(99)}:${port}`,
      "admin-tokens-file": operators,
    });
    const isLive = (node) =>
      eventually(`${node.name} runs`, async () => (await http(node.client, "/livez")).status === 200);

    // Nothing listens at the first address.
    const [blue] = cluster.nodes;
    blue.addresses = flagsAt(5);
    blue.start();
    await cluster.ready(blue);
    const nowhere = { join: `127.0.0.1:${await freePort()}` };
    const unjoined = await startLearner(cluster, "unjoined", { ...flagsAt(3), ...nowhere });
    const frozen = await startLearner(cluster, "frozen", { ...flagsAt(4), ...nowhere });
    await Promise.all([unjoined, frozen].map(isLive));
    await frozen.freeze();
    const env = { ...names.env, MOIM_NODES: `${point(2, 3, 4, 5)}:${port}`, MOIM_TOKEN: token };
    const command = (args, options) => moim(args, { env, ...options });
    const backUp = () => command(["backup", join(cluster.folder, "chat.backup")]);
    const status = async () => JSON.parse(await command(["status", "--json"]));
    const worker = await app.spawn("cluster_calls", { env });
    const hasWorker = (node) =>
      eventually(`${node.name} has the worker`, async () => {
        const { workers } = (await status()).nodes.find(({ name }) => name === node.name);
        return workers.connected.some(({ name, phase }) => name === worker.name && phase === "ready");
      });

    assert.equal((await status()).leader, blue.name);
    assert.match(await backUp(), /from chat\.moim\.test:\d+ \(127\.0\.0\.5\)/);
    await command(["status", "--check-all"]);
    await hasWorker(blue);
    const logFile = join(cluster.folder, "events.log");
    const events = spawnGuarded(BIN, ["events", "--follow"], { env, logFile });
    cleanup(() => events.kill("SIGKILL"));

    const green = await startLearner(cluster, "green", { ...flagsAt(6), join: `127.0.0.1:${blue.peer}` });
    await cluster.ready(green);
    point(2, 3, 4, 5, 6);
    await hasWorker(green);
    assert.match(await command(["upgrade"], { code: 2 }), /specify a node/);
    await eventually("green takes the vote", () => command(["node", "promote", green.name]));
    await command(["node", "remove", blue.name]);
    await blue.exit;

    assert.match(await backUp(), /\(127\.0\.0\.6\)/);
    await app.connect("/", { server: green });
    await command(["upgrade", green.name]);
    await eventually("the events continue", () => /draining +green/.test(readFileSync(logFile, "utf8")));
  }),
);
