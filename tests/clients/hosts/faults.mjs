// The table of faults. The functions of a fault get `{ cluster, chat, balancer, leader, follower, hit, others }`.
//
//   what          the fault in words
//   hits          the nodes that it hits; `others` are the rest
//   cluster       options of `HostCluster.start`
//   prepare       runs before the roles are chosen and the waits are measured
//   inject        causes the fault. Filters, slow disks and halted nodes stay until the trial heals them
//   expect        waits for what must happen while the fault is in force, besides service for every client
//   keepsLeader   there must be no election
//   keepsClients  no client may be disconnected
//   mayRefuse     a hit node may end with code 3, and stay out
//   stopsPolling  ready nodes cannot proxy to each other, so only WebSocket clients must be served while it lasts
//   losesData     Raft cannot survive it, so only `expect` is checked
//   combines      it can be one of a random pair
import { sleep } from "../harness/wait.mjs";
import * as expect from "./expectations.mjs";
import { PORTS } from "./host.mjs";
import { addLatency, bothWays, filter, oneWay, unplug } from "./network.mjs";
import * as scenario from "./scenarios.mjs";

const DROP = "drop";
const DROP_LARGE = "ip length > 1400 drop";
const REJECT = "ip protocol tcp reject with tcp reset";
/// A sync of this many seconds outlasts every trial.
const HANGS = 3600;

const ROLES = { leader: ({ leader }) => [leader], follower: ({ follower }) => [follower] };
const leaderAndFollower = ({ leader, follower }) => [leader, follower];
const all = ({ cluster }) => cluster.nodes;
const UNDISTURBED = { keepsLeader: true, keepsClients: true };

const separate =
  (action) =>
  ({ hit, others }) =>
    filter(bothWays(hit, others, action));
const inbound =
  (action) =>
  ({ hit, others }) =>
    filter(oneWay(others, hit, action));
const oneLink =
  (action) =>
  ({ leader, follower }) =>
    filter(bothWays([leader], [follower], action));
const packetLoss =
  (percent) =>
  ({ cluster: { nodes } }) =>
    filter(oneWay(nodes, nodes, `numgen random mod 100 < ${percent} drop`));
const latency =
  (ms) =>
  ({ cluster }) =>
    addLatency(cluster.nodes, ms, cluster.folder);
const slowSyncs = (nodes, seconds) => (context) => nodes(context).forEach((node) => node.setSyncDelay(seconds * 1000));
const killLeader = ({ leader }) => leader.halt();
const inOrder =
  (...steps) =>
  async (context) => {
    for (const step of steps) await step(context);
  };

export const FAULTS = {};
const add = (name, what, fault) => (FAULTS[name] = { what, ...fault });
const addCombinable = (name, what, fault) => add(name, what, { ...fault, combines: true });

// Load.
add("none", "no fault", { inject() {}, ...UNDISTURBED });
add("reconnect-crowd", "1,000 more clients reconnect at once, three times", {
  inject: scenario.reconnectCrowd,
  ...UNDISTURBED,
});
add("cpu-starved", "all nodes share one core with eight busy loops", { inject: scenario.starveCpu, ...UNDISTURBED });

// Machines and processes.
for (const [role, hits] of Object.entries(ROLES)) {
  addCombinable(`vanish-${role}`, `the ${role}'s machine loses power`, {
    hits,
    inject: ({ hit: [node] }) => unplug(node).then(() => node.halt()),
    expect: expect.reportedDown,
  });
}
for (const seconds of [3, 30]) {
  addCombinable(`stop-leader-${seconds}`, `the leader's process is frozen for ${seconds} s`, {
    hits: ROLES.leader,
    inject: inOrder(
      ({ leader }) => leader.stop(),
      () => sleep(seconds * 1000),
      ({ leader }) => leader.cont(),
    ),
  });
}
addCombinable("stop-follower", "a follower's process is frozen", {
  hits: ROLES.follower,
  inject: ({ follower }) => follower.stop(),
  expect: expect.reportedDown,
});

// Links between nodes. The balancer still reaches every node.
for (const [role, hits] of Object.entries(ROLES)) {
  addCombinable(`cut-${role}`, `the ${role} is partitioned from the other nodes`, {
    hits,
    inject: separate(DROP),
    expect: expect.released,
  });
  addCombinable(`deaf-${role}`, `packets to the ${role} are lost`, {
    hits,
    inject: inbound(DROP),
    expect: expect.released,
  });
  addCombinable(`mute-${role}`, `packets from the ${role} are lost`, {
    hits,
    inject: ({ hit, others }) => filter(oneWay(hit, others, DROP)),
    expect: expect.released,
  });
  addCombinable(`flap-${role}`, `the ${role}'s links are down for 4 s and up for 2 s, five times`, {
    hits,
    inject: scenario.flap(separate(DROP), 4000, 2000),
  });
  addCombinable(`mtu-${role}`, `the ${role}'s links lose packets above 1400 bytes`, {
    hits,
    inject: separate(DROP_LARGE),
    expect: expect.stalled("link"),
  });
}
addCombinable("mtu-inbound", "packets above 1400 bytes to a follower are lost", {
  hits: ROLES.follower,
  inject: inbound(DROP_LARGE),
  expect: expect.stalled("link"),
});
addCombinable("partial", "the link between the leader and one follower is down", {
  hits: ROLES.follower,
  inject: oneLink(DROP),
  keepsLeader: true,
});
add("partial-five", "of five nodes, only one follower still has links", {
  cluster: { nodes: 5 },
  hits: ({ cluster, follower }) => cluster.others(follower),
  inject: ({ hit }) => filter(oneWay(hit, hit, DROP)),
  stopsPolling: true,
});
add("split-five", "of five nodes, the leader and a follower are partitioned from the rest", {
  cluster: { nodes: 5 },
  hits: leaderAndFollower,
  inject: separate(DROP),
  expect: expect.released,
});
addCombinable("reject-one", "a firewall resets the link between the leader and one follower", {
  hits: ROLES.follower,
  inject: oneLink(REJECT),
  keepsLeader: true,
});
addCombinable("reject-both", "a firewall resets both links of the leader", {
  hits: ROLES.leader,
  inject: separate(REJECT),
  expect: expect.released,
});
for (const [verb, action] of Object.entries({ reject: REJECT, drop: DROP })) {
  addCombinable(`${verb}-port`, `a firewall ${verb}s packets to the leader's peer port`, {
    hits: ROLES.leader,
    inject: inbound(`tcp dport ${PORTS.peer} ${action}`),
  });
}
add("reject-blips", "a firewall resets the links of the current leader for 0.3 s, five times", {
  inject: scenario.flap(
    async ({ cluster }) => filter(oneWay(cluster.nodes, [await cluster.leader()], REJECT)),
    300,
    4000,
  ),
});
for (const percent of [2, 5])
  addCombinable(`loss-${percent}`, `all links lose ${percent} % of their packets`, {
    inject: packetLoss(percent),
    keepsClients: percent <= 2,
  });
for (const ms of [40, 80, 120, 150]) {
  add(`far-${ms}`, `a round trip takes ${2 * ms} ms, and the chat pauses for 15 s`, {
    prepare: latency(ms),
    inject: scenario.pauseChat,
    ...UNDISTURBED,
  });
  add(`far-${ms}-kill`, `a round trip takes ${2 * ms} ms, and the leader is killed`, {
    prepare: latency(ms),
    hits: ROLES.leader,
    inject: killLeader,
  });
}
add("far-80-loss", "a round trip takes 160 ms, and 1 % of the packets are lost", {
  prepare: latency(80),
  inject: packetLoss(1),
});

// Disks.
for (const [role, hits] of Object.entries(ROLES)) {
  for (const seconds of [0.3, 2, 20]) {
    addCombinable(`disk-${role}-${seconds}`, `the ${role}'s syncs take ${seconds} s`, {
      hits,
      inject: slowSyncs(hits, seconds),
      ...(seconds < 1 ? UNDISTURBED : { expect: expect.stalled("disk") }),
    });
  }
  addCombinable(`disk-${role}-hang`, `the ${role}'s disk hangs`, {
    hits,
    inject: slowSyncs(hits, HANGS),
    expect: inOrder(expect.stalled("disk"), expect.probesRespond, expect.rollingRestartRefuses),
  });
}
add("disk-leader-hang-roll", "the leader's disk hangs, and a rolling restart is tried at the first warning", {
  hits: ROLES.leader,
  inject: inOrder(
    slowSyncs(ROLES.leader, HANGS),
    ({ leader }) => leader.logged(/is stalled/),
    expect.rollingRestartStops,
  ),
});
for (const seconds of [0.1, 0.3, 1]) {
  addCombinable(`disk-all-${seconds}`, `syncs take ${seconds} s on all nodes`, {
    inject: slowSyncs(all, seconds),
    expect: seconds < 1 ? undefined : expect.allWarnAndStayReady,
    ...UNDISTURBED,
  });
  add(`disk-all-${seconds}-kill`, `syncs take ${seconds} s on all nodes, and the leader is killed`, {
    hits: ROLES.leader,
    inject: inOrder(slowSyncs(all, seconds), killLeader),
  });
}
add("disk-follower-1-kill", "a follower's syncs take 1 s, and the leader is killed", {
  hits: leaderAndFollower,
  inject: inOrder(slowSyncs(ROLES.follower, 1), ({ chat }) => chat.everyoneIsServed(1), killLeader),
  expect: ({ cluster, follower }) => expect.stallIsReported(cluster, follower, "disk"),
});

// Addresses.
for (const by of ["address", "name"]) {
  const cluster = { byName: by === "name" };
  add(`move-one-${by}`, `the leader restarts at a new address; nodes join by ${by}`, {
    cluster,
    hits: ROLES.leader,
    inject: scenario.moveTo(11),
  });
  add(`move-all-${by}`, `all nodes restart at new addresses; they join by ${by}`, {
    cluster,
    hits: all,
    inject: scenario.moveTo(11, 12, 13),
  });
  add(`move-round-${by}`, `all nodes restart at each other's addresses; they join by ${by}`, {
    cluster,
    hits: all,
    inject: scenario.moveTo(2, 3, 1),
  });
}
add("move-and-back", "a follower restarts at an unreachable address, and then at its old one", {
  hits: ROLES.follower,
  inject: scenario.moveAndBack,
});

// Snapshots and clones.
add("old-folder", "a follower restarts with an old copy of its data folder", {
  hits: ROLES.follower,
  inject: scenario.rollBack("data"),
  expect: expect.refused(/went back|is older than/),
  mayRefuse: true,
});
for (const [role, hits] of Object.entries(ROLES)) {
  add(`old-disk-${role}`, `the ${role} restarts from a snapshot of its disk`, {
    hits,
    inject: scenario.rollBack(),
    expect: expect.refused(/went back/),
    mayRefuse: true,
  });
  add(`clone-${role}`, `a clone of the ${role}'s machine starts beside it`, {
    hits,
    inject: scenario.startClone,
    ...UNDISTURBED,
  });
}
add("clone-restart", "a clone of a follower's machine starts, and the original restarts", {
  hits: ROLES.follower,
  inject: inOrder(scenario.startClone, ({ follower }) => follower.kill9()),
});
add(
  "old-disk-votes",
  "the leader restarts from a snapshot beside a stale follower, while the only node with all data is frozen for 5 s",
  { hits: all, inject: scenario.rollBackMajority, expect: expect.someNodeRefuses, mayRefuse: true, losesData: true },
);

// Deploys.
add("roll", "a rolling restart", { hits: all, inject: scenario.roll() });
add("upgrade", "an upgrade in place of all nodes", {
  hits: all,
  inject: scenario.roll("--in-place"),
  keepsClients: true,
});
add("roll-kill", "the draining node is killed in a rolling restart", {
  hits: all,
  inject: scenario.killInRoll("draining"),
});
add("roll-kill-leader", "the leader is killed in a rolling restart", {
  hits: all,
  inject: scenario.killInRoll("leader"),
});
add("upgrade-kill", "nodes are killed at six moments of an upgrade in place", {
  hits: all,
  inject: inOrder(scenario.killInUpgrades, scenario.roll("--in-place")),
});
