// Runs one row of `rows.mjs`: the deploy must stop, name the cause, and leave most clients served.
import test from "node:test";
import assert from "node:assert/strict";
import { BIN } from "../../harness/cluster.mjs";
import { eventually } from "../../harness/wait.mjs";
import { EXIT } from "./command.mjs";
import { withDeployment } from "./deployment.mjs";
import { ROWS } from "./rows.mjs";

/// The lists of restarted and other nodes in an error. They have every node's name, and say nothing about the cause.
const NODE_LISTS = /(Restarted|Not restarted)[^:.]*: [^.]*\./g;

/// Waits until no running node is draining.
export async function noNodeDrains(deployment) {
  await eventually("no node is draining", async () =>
    [...(await deployment.rows()).values()].every((row) => !row?.draining),
  );
}

async function deployAndStop(row, given) {
  const { t, deployment, traffic, method, before } = given;
  if (row.settings) await deployment.configure((node) => row.settings(given, node));
  await row.prepare?.(given);
  const command = deployment.deploy(method, row.options?.(given));
  const killed = await row.during?.({ ...given, command });
  await command.exits(...(row.exit ? [row.exit] : [EXIT.stopped, EXIT.refused]));
  t.diagnostic(command.stderr.trim());

  const cause = typeof row.cause === "function" ? row.cause(killed) : row.cause;
  assert.match(
    command.stderr.replace(NODE_LISTS, ""),
    cause,
    `the error does not match ${cause}\n${command.transcript}`,
  );
  await noNodeDrains(deployment);
  await traffic.served(traffic.residents.length / 2 + 1);
  const untouched = await deployment.untouchedSince(before);
  const running = deployment.nodes.filter((node) => node.supervised);
  const wanted = command.code === EXIT.refused ? running.length : (row.untouched?.[method] ?? 1);
  assert.ok(
    untouched.length >= wanted,
    `${untouched.length} nodes are untouched, not ${wanted}\n${command.transcript}`,
  );
}

/// Corrects what was wrong, and deploys again. Only a node that is down gets more help than a corrected file.
async function repairAndDeploy(row, given, rightSettings) {
  const { deployment, traffic, method } = given;
  for (const node of deployment.nodes) {
    node.settings = {};
    node.configure(rightSettings.get(node));
    node.install(BIN);
    node.resume();
  }
  await row.repair?.(given);
  if (row.during || row.options) await deployment.healthy();
  await deployment.deploy(method).exits(EXIT.done);
  await deployment.healthy();
  await traffic.visited(10);
}

/// Declares the test of the row `name`. With `repair`, the corrected deploy must then succeed.
export function testBadDeploy(name, method, { repair = false } = {}) {
  const row = ROWS[name];
  test(
    `a deploy ${method} stops: ${name}`,
    { skip: row.skip },
    withDeployment(row.fixture ?? {}, async (fixture) => {
      const { deployment, step } = fixture;
      const given = { ...fixture, method, before: await deployment.rows() };
      const rightSettings = new Map(deployment.nodes.map((node) => [node, node.settings]));
      await deployAndStop(row, given);
      if (repair) await step("the corrected deploy succeeds", () => repairAndDeploy(row, given, rightSettings));
    }),
  );
}
