// Every fault of `hosts/faults.mjs`, and random pairs of them. MOIM_TEST_SEED chooses the pairs.
import { describe, test } from "node:test";
import assert from "node:assert/strict";
import { rng } from "../../harness/rng.mjs";
import { FAULTS } from "../../hosts/faults.mjs";
import { runInSandbox, skipWithoutHosts } from "../../hosts/sandbox.mjs";

const SEED = process.env.MOIM_TEST_SEED ?? "1";
const PAIRS = 12;
/// Shortest duration of a fault. It is longer than node.isolation and the balancer's timeouts.
const SECONDS = 20;

function trial(name, options) {
  test(name, { skip: skipWithoutHosts(options.balancer) }, async (t) => {
    const { failures, ...figures } = await runInSandbox({ seconds: SECONDS, seed: SEED, ...options });
    t.diagnostic(JSON.stringify(figures));
    assert.deepEqual(failures, []);
  });
}

describe(`each fault, seed ${SEED}`, { concurrency: 2 }, () => {
  for (const [name, { what }] of Object.entries(FAULTS)) trial(`${name}: ${what}`, { faults: [name] });
});

describe("other balancers, with the pings that their files recommend", { concurrency: 2 }, () => {
  for (const balancer of ["nginx", "caddy"]) {
    for (const name of ["vanish-leader", "stop-follower", "disk-follower-hang"])
      trial(`${balancer}: ${name}`, { faults: [name], balancer, pings: "short" });
  }
});

describe(`random pairs lose nothing, and the cluster recovers, seed ${SEED}`, { concurrency: 2 }, () => {
  const random = rng(SEED, "pairs");
  const names = Object.keys(FAULTS).filter((name) => FAULTS[name].combines);
  for (let pair = 0; pair < PAIRS; pair++) {
    const first = random.pick(names);
    const faults = [first, random.pick(names.filter((name) => name !== first))];
    trial(`pair: ${faults.join(" + ")}`, { faults, seed: `${SEED}/${pair}` });
  }
});
