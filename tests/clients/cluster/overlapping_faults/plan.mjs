// Divides the faults into rounds, and gives each fault of a round its node and its worker.
import { FAULTS } from "./faults.mjs";

const FAULTS_MAX = 3;
/// One node of a round has no fault. The event feed is complete only while a node that has its events runs.
const NODES_MAX = 2;
const WORKERS_MAX = 2;

function fits(faults) {
  const count = (key) => faults.filter((fault) => fault[key]).length;
  return faults.length <= FAULTS_MAX && count("node") <= NODES_MAX && count("worker") <= WORKERS_MAX;
}

/// Removes a random item from a list, and returns it.
const take = (list, random) => list.splice(random.below(list.length), 1)[0];

/// Rounds of about the same size that have each fault once.
export function planRounds(random) {
  const rounds = Array.from({ length: Math.ceil(FAULTS.length / FAULTS_MAX) }, () => []);
  for (const left = [...FAULTS]; left.length > 0;) {
    const fault = take(left, random);
    const round = rounds.toSorted((a, b) => a.length - b.length).find((faults) => fits([...faults, fault]));
    if (round) round.push(fault);
    else rounds.push([fault]);
  }
  return rounds;
}

/// `{ node, worker }` for each fault. The second fault that wants the leader gets a follower, which may lead by then.
export async function chooseTargets(faults, { cluster, workers }, random) {
  const leader = await cluster.leader();
  const [leaders, followers] = [[leader], cluster.others(leader)];
  const serving = [...workers.serving];
  const takeNode = (role) => {
    const wantsLeader =
      role === "leader" || (role === "any" && !faults.some(({ node }) => node === "leader") && random.chance(0.5));
    return (wantsLeader && leaders.pop()) || take(followers, random);
  };
  return faults.map(({ node, worker }) => ({ node: node && takeNode(node), worker: worker && take(serving, random) }));
}
