// Nodes that are half alive, on hosts in network namespaces behind the shipped haproxy.cfg. While its fault is in force, each test
// waits until every client is served and the operator is told the cause. `hosts/faults.mjs` has the faults and what they must lead to.
//
// `npm run nightly:hosts` runs all faults, random pairs of them, and nginx (as root) and Caddy. Latency needs /dev/net/tun, and slow
// syncs use LD_PRELOAD, so the binary must be dynamically linked. A failed trial keeps its logs but not its data, which is in memory.
import { describe, test } from "node:test";
import assert from "node:assert/strict";
import { runInSandbox, skipWithoutHosts } from "../hosts/sandbox.mjs";

const TESTS = {
  "disk-all-1": "the leader and the clients stay if all disks are slow",
  "disk-follower-1-kill": "a follower with a slow disk helps to replace a dead leader",
  "disk-leader-hang": "a leader whose disk hangs is replaced, responds to probes, and prevents a rolling restart",
  "mtu-leader": "a leader whose links lose large packets is replaced",
  "mtu-follower": "a follower whose links lose large packets releases its clients",
  "vanish-follower": "the balancer disconnects the clients of a machine that vanishes",
};
const skip = skipWithoutHosts();

describe("faults of hosts", { concurrency: 2 }, () => {
  for (const [fault, name] of Object.entries(TESTS)) {
    test(`${fault}: ${name}`, { skip }, async (t) => {
      const { failures, ...figures } = await runInSandbox({ faults: [fault], pings: "never" });
      t.diagnostic(JSON.stringify(figures));
      assert.deepEqual(failures, []);
    });
  }
});
