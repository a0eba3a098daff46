// What operators do with the shipped files, and what must happen. Each scenario starts with an empty Kubernetes cluster.
import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";
import { codeTitled } from "../../harness/manual.mjs";
import { run } from "../../hosts/command.mjs";
import { connect, everyoneIsServed, finishChat, startChat, startVisitors } from "./clients.mjs";
import { NAMESPACE, addMachine, list } from "./control_plane.mjs";
import {
  addArgument,
  editManifest,
  moim,
  post,
  printedCommands,
  readFile,
  setImageTag,
  shell,
  writeManifest,
} from "./operator.mjs";
import { allAvailable, allReady, assertPolicyHoldsRollout, evict, oneIsUnavailable, until } from "./stateful_set.mjs";

/// The release over which the manifest must apply.
export const RELEASE = "48a3ec7";

const GUIDE = ["operate/containers.md"];
const INSTALL = codeTitled(GUIDE, "Install");
const DEPLOY = codeTitled(GUIDE, "Deploy");
const UNDO = codeTitled(GUIDE, "Roll back");
const DELETE_FIRST_POD = codeTitled(GUIDE, "Replace a pod");
const APPLY = "kubectl apply -f kubernetes.yaml";
const RESTART = "kubectl rollout restart statefulset/moim";
/// So many readiness probes outlast the minute over which a node counts refusals, and minReadySeconds after it.
const LASTING_FAILURES = 50;

const clusterIsHealthy = () =>
  until("moim status --check-all passes", async () => (await moim("status --check-all")) === "");

async function install() {
  await shell(INSTALL);
  await allAvailable();
}

async function installAndChat() {
  await install();
  return startChat();
}

/// Runs `action`, and checks that it never has two of the three voters down or terminating.
async function keepingQuorum(kubelet, action) {
  const isUp = (pod) => pod?.container.isRunning && !pod.isTerminating;
  let fewest = 3;
  const monitor = setInterval(() => {
    fewest = Math.min(fewest, ["moim-0", "moim-1", "moim-2"].filter((name) => isUp(kubelet.pod(name))).length);
  }, 100);
  await action();
  clearInterval(monitor);
  assert.ok(fewest >= 2, "two voters were down at once");
}

/// Runs commands that must replace every pod, one at a time.
async function rollOut(kubelet, commands) {
  const old = kubelet.pods;
  await keepingQuorum(kubelet, () => shell(commands).then(allReady));
  assert.ok(
    old.every((pod) => pod.isTerminating),
    "every pod is replaced",
  );
}

/// Kills the container of moim-0, and keeps it from starting again in that pod.
async function breakFirstPod(kubelet) {
  const broken = kubelet.pod("moim-0");
  kubelet.mayStart = (pod) => pod !== broken;
  broken.container.kill("SIGKILL");
  await oneIsUnavailable();
}

async function restart(kubelet) {
  const chat = await installAndChat();
  await rollOut(kubelet, RESTART);
  await clusterIsHealthy();
  return finishChat(chat);
}

function restartWithIpv6(kubelet) {
  editManifest(/0\.0\.0\.0/g, "[::]");
  editManifest(/\$\(POD_IP\)/g, "[$&]");
  addArgument("--client=[::]:3000");
  return restart(kubelet);
}

async function changeSetting(kubelet) {
  const chat = await installAndChat();
  const editors = () => chat.members.filter(({ client }) => client.last.can?.includes("edit")).length;
  startVisitors();
  addArgument("--can=edit");
  await rollOut(kubelet, DEPLOY);
  await everyoneIsServed(chat);
  assert.equal(editors(), chat.members.length);
  await rollOut(kubelet, UNDO);
  await everyoneIsServed(chat);
  assert.equal(editors(), 0);
  return finishChat(chat);
}

async function upgradeWhilePodIsDown(kubelet) {
  const current = readFile("kubernetes.yaml");
  const cwd = fileURLToPath(new URL(".", import.meta.url));
  writeManifest(await run("git", ["show", `${RELEASE}:scripts/deploy/kubernetes.yaml`], { cwd }));
  setImageTag(RELEASE);
  const chat = await installAndChat();
  await breakFirstPod(kubelet);
  writeManifest(current);
  await keepingQuorum(kubelet, async () => {
    await shell(APPLY);
    await assertPolicyHoldsRollout();
    await everyoneIsServed(chat);
    kubelet.mayStart = () => true;
    await allReady();
  });
  await clusterIsHealthy();
  return finishChat(chat);
}

async function repairStuckRollout(kubelet) {
  const chat = await installAndChat();
  await breakFirstPod(kubelet);
  setImageTag("repaired");
  await shell(APPLY);
  await assertPolicyHoldsRollout();
  await rollOut(kubelet, DELETE_FIRST_POD);
  return finishChat(chat);
}

async function holdLastPodBack(kubelet) {
  const chat = await installAndChat();
  const old = kubelet.pod("moim-0");
  setImageTag("next");
  editManifest("  replicas: 3", "$&\n  updateStrategy: { rollingUpdate: { partition: 1 } }");
  await shell(DEPLOY);
  await shell("kubectl wait statefulset/moim --for=jsonpath={.status.availableReplicas}=3 --timeout=5m");
  await everyoneIsServed(chat);
  assert.equal(old.isTerminating, false);
  editManifest("partition: 1", "partition: 0");
  await shell(DEPLOY);
  assert.equal(old.isTerminating, true);
  return finishChat(chat);
}

/// The worst order: only the leader's machine learns the new address of moim-2, and the leader is deleted next.
async function restartWithStaleDns(kubelet) {
  const chat = await installAndChat();
  const leader = kubelet.pod("moim-1");
  await post(leader, "/v1/cluster/leader", { node: leader.name }).catch(({ message }) =>
    assert.match(message, /that node is the leader/),
  );
  kubelet.dnsCaches[0].isFrozen = true;
  kubelet.dnsCaches[2].isFrozen = true;
  kubelet.mayStart = ({ name }) => name !== "moim-1";
  await shell(RESTART);
  await until("the leader has stopped", () => leader.exits > 0);
  kubelet.dnsCaches[1].isFrozen = true;
  const [room] = chat.ledger.rooms();
  for (const name of ["moim-0", "moim-2"])
    await post(kubelet.pod(name), `/v1/rooms/${room}/messages`, { text: "hello" });
  await everyoneIsServed(chat);
  kubelet.mayStart = () => true;
  await allReady();
  return finishChat(chat);
}

/// Applies the edited manifest, which must stop after at most `limit` pods. Returns the number of replaced pods.
async function applyBadChange(kubelet, limit) {
  const old = kubelet.pods;
  const replaced = () => old.filter((pod) => pod.isTerminating).length;
  const hasFailedForGood = (pod) => pod.failedProbes >= LASTING_FAILURES || pod.exits >= 4;
  const hasReturned = (pod) => !old.includes(pod) && pod.timesReady > 1;
  await shell(APPLY);
  await until(
    "the rollout stops or goes too far",
    () => replaced() > limit || kubelet.pods.some((pod) => hasFailedForGood(pod) || hasReturned(pod)),
  );
  assert.ok(!kubelet.pods.some(hasReturned), "a withdrawn pod has turned ready again");
  assert.ok(replaced() <= limit, `the change has reached ${replaced()} pods`);
  await assert.rejects(evict("moim-0"), /disruption budget/);
  return replaced();
}

/// Without visitors, the first pod gets clients only from the drain of the second.
function badDeploy(edit, { hasVisitors }) {
  return async (kubelet) => {
    // A node always serves the default path too, so a typo only matters with another one.
    const path = "/chat";
    addArgument(`--path=${path}`);
    await install();
    const chat = await startChat({ path });
    if (hasVisitors) startVisitors({ path });
    edit();
    const replaced = await applyBadChange(kubelet, hasVisitors ? 1 : 2);
    await everyoneIsServed(chat);
    await keepingQuorum(kubelet, () => shell(UNDO).then(allReady));
    return { replaced, ...(await finishChat(chat)) };
  };
}

const wrongIssuer = () => addArgument("--jwt-issuer=logni");
const wrongPath = () => editManifest("--path=/chat", "--path=/caht");
const lowLimit = () => addArgument("--limits-text=8");
const unknownFlag = () => addArgument("--jwt-isuer=login");
const missingWorker = () => editManifest(/--auth=jwt\s+- --jwt-keys=.*/, "--workers-namespaces=*");

async function correctWithFeatureGate(kubelet) {
  const chat = await installAndChat();
  const good = readFile("kubernetes.yaml");
  unknownFlag();
  await applyBadChange(kubelet, 1);
  writeManifest(good);
  await shell(APPLY);
  await keepingQuorum(kubelet, () => shell("kubectl delete pod moim-2").then(allReady));
  return finishChat(chat);
}

async function lockOutOnPurpose(kubelet) {
  await install();
  startVisitors();
  wrongIssuer();
  await applyBadChange(kubelet, 1);
  const old = ["moim-1", "moim-0"].map((name) => kubelet.pod(name));
  await moim("undrain moim-2");
  await until("the rollout reaches the last pod", () => old.every((pod) => pod.isTerminating));
  await allAvailable();
}

async function scale(kubelet) {
  const chat = await installAndChat();
  for (const replicas of [5, 3]) await shell(`kubectl scale statefulset/moim --replicas=${replicas}`).then(allReady);
  await rollOut(kubelet, RESTART);
  await until("stopped learners pass the check", () => moim("status --check-all").then(() => true));
  for (const name of ["moim-3", "moim-4"]) await moim(`node remove ${name}`);
  await clusterIsHealthy();
  return finishChat(chat);
}

/// The machines of the three voters, once each has one.
function votersMachines(namespace = NAMESPACE) {
  return until("all voters are scheduled", async () => {
    const voters = (await list(`/api/v1/namespaces/${namespace}/pods`)).filter(({ metadata }) =>
      /^moim-[012]$/.test(metadata.name),
    );
    const machines = voters.flatMap(({ spec }) => spec.nodeName ?? []);
    return machines.length === 3 && machines;
  });
}

async function spreadVoters(kubelet) {
  const assertSeparate = (places) => assert.equal(new Set(places).size, 3, `the voters are on ${places}`);
  const chat = await installAndChat();
  const machines = await votersMachines();
  assertSeparate(machines);

  await shell(`kubectl drain ${machines[0]}`);
  const { status } = await until("the scheduler has decided on the evicted voter", async () => {
    const pods = await list(`/api/v1/namespaces/${NAMESPACE}/pods`);
    const pod = pods.find(({ metadata }) => metadata.name === "moim-0");
    return pod.status.conditions.find(({ type }) => type === "PodScheduled");
  });
  assert.equal(status, "False", "the voter waits for its machine");
  await shell(`kubectl uncordon ${machines[0]}`).then(allAvailable);

  await shell("kubectl scale statefulset/moim --replicas=4").then(allReady);
  await rollOut(kubelet, RESTART);
  assertSeparate(await votersMachines());
  const figures = await finishChat(chat);

  // The kubelet runs no pods of other namespaces. By chance, about one install in three would use all zones.
  for (const zone of [0, 1, 2]) for (const rack of "ab") await addMachine(`machine-${zone}${rack}`, `zone-${zone}`);
  for (let nth = 0; nth < 8; nth++) {
    await shell(`kubectl create namespace zones-${nth} && ${APPLY} --namespace zones-${nth}`);
    assertSeparate((await votersMachines(`zones-${nth}`)).map((machine) => machine.match(/\d/)[0]));
  }
  return figures;
}

async function losePods(kubelet) {
  const chat = await installAndChat();
  const evicted = kubelet.pod("moim-1");
  await evict("moim-1");
  await assert.rejects(evict("moim-2"), /disruption budget/);
  await until("the evicted pod is gone", () => !kubelet.pods.includes(evicted));
  await oneIsUnavailable();
  await allReady();

  // Nothing protects the quorum from this command, but the cluster must recover.
  await shell("kubectl delete pod moim-1 moim-2").then(allReady);
  await everyoneIsServed(chat);

  // kubectl's own wait can hang if a pod is recreated under the same name at once, as a killed one is.
  const killed = kubelet.pods;
  for (const { container } of killed) container.kill("SIGKILL");
  await shell("kubectl delete pods --all --wait=false");
  await until("the killed pods are gone", () => !killed.some((pod) => kubelet.pods.includes(pod)));
  await allReady();
  await clusterIsHealthy();
  return finishChat(chat);
}

async function uninstall(kubelet) {
  await shell(INSTALL);
  for (const command of ["scale statefulset/moim --replicas=0", "delete statefulset/moim", "delete namespace chat"]) {
    await shell(APPLY).then(allReady);
    const exits = kubelet.pods.map(({ container }) => container.process.exit);
    await shell(`kubectl ${command}`);
    await until(`no pod is left after ${command}`, () => kubelet.pods.length === 0);
    for (const { code } of await Promise.all(exits)) assert.equal(code, 0, "the node stops within its grace period");
  }
}

async function restore() {
  const [schedule, copy] = printedCommands("backup.md", "In Kubernetes");
  const room = "lobby";
  await install();
  const client = await connect();
  await client.ok("join", room);
  await client.ok("message", { room, text: "kept" });
  await shell(schedule);
  await shell("kubectl wait --for=condition=Complete job/first-backup --timeout=5m");
  await client.ok("message", { room, text: "too late" });
  await shell(copy);

  for (const step of printedCommands("backup.md", "Restore in Kubernetes")) await shell(step);
  await until("three nodes vote", async () =>
    (await moim("node list")).includes("3 voters; can tolerate losing 1 of them"),
  );
  await clusterIsHealthy();
  await client.ok("message", { room, text: "after it" });
  assert.deepEqual(
    (await client.ok("history", { room })).messages.map(({ text }) => text),
    ["kept", "after it"],
  );
  // An export needs a temporary file, although the root is read-only.
  assert.match(await moim("export -", "moim-2"), /"kept"/);
}

async function validate() {
  const check = "kubectl apply --dry-run=server --validate=strict --warnings-as-errors -f";
  await shell(`for file in *kubernetes.yaml; do ${check} "$file"; done`);
  editManifest("runAsNonRoot: true", "runAsNonRoot: false");
  await assert.rejects(shell(`${check} kubernetes.yaml`), /would violate PodSecurity/);
}

/// `run` gets the kubelet, and may return figures for the report. The longest scenarios come first.
export const SCENARIOS = {
  "a changed setting reaches every pod, and can be undone": { run: changeSetting },
  "the real scheduler keeps voters on separate machines and in separate zones": {
    run: spreadVoters,
    hasScheduler: true,
  },
  "a wrong issuer stops at two pods of a quiet cluster": { run: badDeploy(wrongIssuer, { hasVisitors: false }) },
  "a mistyped path stops at two pods of a quiet cluster": { run: badDeploy(wrongPath, { hasVisitors: false }) },
  "a wrong issuer stops at one pod": { run: badDeploy(wrongIssuer, { hasVisitors: true }) },
  "a mistyped path stops at one pod": { run: badDeploy(wrongPath, { hasVisitors: true }) },
  "a missing worker stops at one pod": { run: badDeploy(missingWorker, { hasVisitors: true }) },
  "a limit that refuses messages stops at one pod": { run: badDeploy(lowLimit, { hasVisitors: true }) },
  "one override finishes an intended lockout": { run: lockOutOnPurpose },
  "a pod that cannot start stops the rollout": { run: badDeploy(unknownFlag, { hasVisitors: true }) },
  "the upgrade from the released manifest waits while a pod is down": {
    run: upgradeWhilePodIsDown,
    needsRelease: true,
  },
  "deleting the broken pod frees a stuck rollout": { run: repairStuckRollout },
  "deleting the bad pod frees a correction under MaxUnavailableStatefulSet": {
    run: correctWithFeatureGate,
    featureGates: "MaxUnavailableStatefulSet=true",
  },
  "a partition holds the last pod back": { run: holdLastPodBack },
  "a rollout works after scaling to five pods and back": { run: scale },
  "a restart loses nothing": { run: restart },
  "a restart works with IPv6": { run: restartWithIpv6, family: "IPv6" },
  "a restart works with a stale DNS cache on each machine": { run: restartWithStaleDns },
  "a second eviction is refused, and the cluster recovers from losing two or all pods": { run: losePods },
  "scaling to zero, or deleting the StatefulSet or its namespace, stops all pods": { run: uninstall },
  "a backup is restored as the manual says": { run: restore },
  "the API server accepts every manifest as restricted": { run: validate },
};
