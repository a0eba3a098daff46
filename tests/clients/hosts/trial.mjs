// One trial: start a cluster and a chat, inject faults, wait for service and signals while they are in force, heal, and check safety.
import assert from "node:assert/strict";
import { rng } from "../harness/rng.mjs";
import { sleep } from "../harness/wait.mjs";
import { Balancer, PINGS } from "./balancer.mjs";
import { Chat } from "./chat.mjs";
import { HostCluster } from "./cluster.mjs";
import { FAULTS } from "./faults.mjs";
import { REFUSED } from "./host.mjs";
import { recordSignals } from "./signals.mjs";

const log = (text) => console.log(`${new Date().toISOString()} ${text}`);

/// Runs the faults with these names at once, for at least `seconds`. Two faults may end the quorum, so they are checked for safety
/// and recovery alone. `seed` picks their followers. Returns `{ failures, waits, signals, terms, disconnects }`.
export async function runTrial({
  folder,
  faults: names,
  seconds = 0,
  seed = 0,
  balancer: balancerName = "haproxy",
  pings = "default",
}) {
  const faults = names.map((name) => FAULTS[name]);
  const single = faults.length === 1 ? faults[0] : undefined;
  const cluster = await HostCluster.start({ folder, ...single?.cluster, settings: PINGS[pings] });
  const balancer = await Balancer.start(balancerName, cluster);
  const chat = await Chat.start(cluster);
  await single?.prepare?.({ cluster });
  await chat.everyoneIsServed();

  const failures = [];
  const step = async (name, body) => {
    log(name);
    await body().catch((error) => failures.push(`${name}: ${error.message}`));
  };
  const leader = await cluster.leader();
  const random = rng(seed, "followers");
  const contexts = faults.map(({ hits }) => {
    const roles = { cluster, leader, follower: random.pick(cluster.others(leader)) };
    const hit = hits?.(roles) ?? [];
    return { ...roles, chat, balancer, hit, others: cluster.others(...hit) };
  });
  const hit = contexts.flatMap((context) => context.hit);
  const before = { term: highestTerm(cluster), disconnects: chat.disconnects };
  const [waits, stopRecording] = [chat.measureWaits(hit), recordSignals(cluster)];
  const duration = sleep(seconds * 1000);

  log(`${leader.name} leads; hit: ${hit.map(({ name }) => name)}`);
  await step("inject", async () => Promise.all(faults.map((fault, i) => fault.inject(contexts[i]))));
  const { members } = single?.stopsPolling ? chat.webSocket : chat;
  if (single && !single.losesData) await step("during the fault", () => chat.everyoneIsServed(2, members));
  if (single?.expect && failures.length === 0) await step("during the fault", () => single.expect(contexts[0]));
  await duration;
  const [signals, terms, disconnects] = [
    stopRecording(),
    highestTerm(cluster) - before.term,
    chat.disconnects - before.disconnects,
  ];
  if (single?.keepsLeader && terms > 0) failures.push(`there was an election, and the term rose by ${terms}`);
  if (single?.keepsClients && disconnects > 0) failures.push(`clients were disconnected ${disconnects} times`);

  await cluster.heal();
  if (!single?.losesData) await step("after the fault", () => checkRecovery(cluster, chat));
  failures.push(...unexpectedExits(cluster, single?.mayRefuse ? hit : []), ...(await cluster.leaks()));
  return { failures, waits: waits(), signals, terms, disconnects };
}

async function checkRecovery(cluster, chat) {
  await cluster.allReady();
  await chat.everyoneIsServed();
  const running = cluster.nodes.filter((node) => node.running);
  const wrong = await chat.finish(running[0]);
  assert.ok(wrong.length === 0, `${wrong.length} violations of safety: ${wrong.slice(0, 5).join("; ")}`);
  await cluster.stateHashes(running);
}

/// Highest term that has had a leader. It is read from the logs, which a frozen or dead node also has.
function highestTerm({ nodes }) {
  const terms = nodes.flatMap((node) =>
    [...node.log().matchAll(/leads, in term (\d+)/g)].map(([, term]) => Number(term)),
  );
  assert.ok(terms.length > 0, "the logs name a term");
  return Math.max(...terms);
}

/// Finds the crashes that the supervisor has hidden by a restart, and refusals of other nodes than `mayRefuse`.
function unexpectedExits({ nodes }, mayRefuse) {
  return nodes.flatMap((node) => {
    const expected = [0, "SIGKILL", ...(mayRefuse.includes(node) ? [REFUSED] : [])];
    return node.exits.filter((exit) => !expected.includes(exit)).map((exit) => `${node.name} ended with ${exit}`);
  });
}
