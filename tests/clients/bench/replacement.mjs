// Compares the replacement of all machines with a rolling restart of the same cluster. Fails if a message is lost or duplicated, a
// client does not recover, or a figure has regressed since the last release. The target for the gaps is only printed as reached or
// not.
//
//   node bench/replacement.mjs [--history 1000000] [--clients 1000] [DEPLOY…]
//
// Default clients chat behind HAProxy. Every deploy uses only SIGTERM and /readyz. MOIM_BIN names the moim to measure, and
// MOIM_TEST_RELEASES the folder of the release.
import { Fleet, HEALTH_CHECK } from "../harness/fleet.mjs";
import { withBalancedChat } from "./balanced_chat.mjs";
import { CommandLine } from "./command_line.mjs";
import { compareWithRelease } from "./release_comparison.mjs";

const MESSAGES_PER_SECOND = 100;
/** A new node has to copy the whole history. */
const READY_WAIT = { within: 600_000, every: 100 };

const commandLine = new CommandLine({ history: 1_000_000, clients: 1000 });

const DEPLOYS = {
  async rolling_restart(fleet) {
    for (const node of fleet.running) await fleet.cluster.restart(node, [fleet.balancer]);
  },
  async blue_green(fleet) {
    const old = fleet.running;
    await fleet.launch(3, undefined, READY_WAIT);
    await fleet.terminate(old);
  },
  async launch_first(fleet) {
    for (const node of fleet.running) {
      await fleet.launch(1, undefined, READY_WAIT);
      await fleet.terminate([node]);
    }
  },
  async terminate_first(fleet) {
    for (const node of fleet.running) {
      await fleet.terminate([node]);
      await fleet.launch(1, undefined, READY_WAIT);
    }
  },
};

const load = {
  clients: commandLine.wholeNumber("clients"),
  history: commandLine.wholeNumber("history", 0),
  rate: MESSAGES_PER_SECOND,
};
const [base] = Object.keys(DEPLOYS);
const replacements = commandLine.choose("deploy", DEPLOYS).filter((name) => name !== base);
const deploys = [base, ...replacements];

const INVARIANTS = ["failed_sends", "duplicates", "not_recovered", "admitted_twice"];
const CHECKS = [
  ...deploys.flatMap((run) => [
    { figure: "seconds", run, tolerance: 1.5, floor: 30 },
    { figure: "gap_p99_ms", run, tolerance: 2, floor: 3000 },
    { figure: "ack_p99_ms", run, tolerance: 3, floor: 3000 },
  ]),
  ...replacements.map((run) => ({ figure: "gap_p99_ms", run, base, target: 1.5, tolerance: 2, floor: 3 })),
];

function measure(record) {
  return withBalancedChat({ ...load, balancer: { check: HEALTH_CHECK } }, async (chat) => {
    const fleet = new Fleet(chat.cluster, chat.haproxy);
    // A new node's snapshot takes longer than this, and the leader must not forget the node meanwhile.
    chat.cluster.settings["node.replace-after"] = "5s";
    await chat.connect();
    for (const name of deploys) record(name, await chat.measure(() => DEPLOYS[name](fleet)));
    const admitted = chat.cluster.nodes.flatMap((node) => node.log().match(/cluster member node=\S+/g) ?? []);
    record("total", { ...(await chat.faults()), admitted_twice: admitted.length - new Set(admitted).size });
  });
}

await compareWithRelease({ scenarios: ["replacement"], measure, invariants: INVARIANTS, checks: CHECKS });
