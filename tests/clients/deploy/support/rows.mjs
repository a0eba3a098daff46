// The table of bad deploys: wrong settings, failing dependencies, and a second fault at each step.
//
// A row has these fields, all of them optional except `cause`:
//   fixture    options of `withDeployment`
//   methods    the methods to which the row applies; both by default
//   settings   returns the wrong settings of a node
//   prepare    runs before the command
//   options    returns options of `deploy`
//   during     runs while the command does, and returns the node that it has killed
//   repair     undoes `prepare`
//   cause      pattern for the error, or a function of the killed node that returns one
//   exit       the exit code, if only one is right
//   untouched  least number of running nodes that the deploy leaves alone, by method; 1 by default
import { LEFT } from "../../harness/in_place.mjs";
import { freePort } from "../../harness/ports.mjs";
import { skipWithoutRelease, unpack } from "../../harness/releases.mjs";
import { eventually } from "../../harness/wait.mjs";
import { Authority } from "./certificates.mjs";
import { EXIT } from "./command.mjs";
import { IN_PLACE, RESTART, address } from "./deployment.mjs";
import { deadUrl } from "./services.mjs";

/// A release whose format level is below that of a new cluster.
const EARLY_RELEASE = "8ed09d9";

const nameOf = (node) => new RegExp(`\\b${node.name}\\b`);

/// Kills a node other than `first` for good: the leader, or the other follower.
async function loseSecondNode({ deployment, before }, first, { leader = false } = {}) {
  const others = deployment.cluster.others(first);
  const victim = others.find((node) => before.get(node).leader === leader) ?? others[0];
  await victim.loseMachine();
  return victim;
}

/// Waits until the first step has begun, which for a restart means that its node drains, and returns that node.
async function firstNode({ deployment, command, method }) {
  const node = deployment.named(await command.step(1));
  if (method === RESTART) await eventually(`${node.name} drains`, async () => (await deployment.row(node)).draining);
  return node;
}

/// Waits until `node` is ready in a later incarnation.
function isBack({ deployment, before }, node) {
  return eventually(`${node.name} is back`, async () => {
    const { ready, incarnation } = await deployment.row(node);
    return ready && incarnation > before.get(node).incarnation;
  });
}

export const ROWS = {
  "a wrong jwt.issuer": {
    settings: () => ({ "jwt.issuer": ["https://login.exampel"] }),
    cause: /issuer/,
  },
  "a wrong key file": {
    settings: ({ services }) => ({ "jwt.keys": [services.foreignKey.file] }),
    cause: /jwt\.keys|signature/,
  },
  "the URL of the keys is down": {
    fixture: { auth: "key URL" },
    prepare: ({ services }) => services.keyServer.close(),
    repair: ({ services }) => services.keyServer.open(),
    cause: /\bkeys\b/,
  },
  "a wrong hook.url": {
    fixture: { auth: "hook" },
    settings: async () => ({ "hook.url": await deadUrl() }),
    cause: /hook/,
  },
  "a wrong backend.url": {
    settings: async () => ({ "backend.url": await deadUrl() }),
    cause: /backend/,
  },
  "limits.text is far too small": {
    settings: () => ({ "limits.text": "1KiB" }),
    cause: /limits\.text|too.large/,
  },
  "a mistyped path": {
    fixture: { settings: () => ({ path: "/api/ws" }) },
    settings: () => ({ path: "/api/wss" }),
    cause: /cause: path/,
  },
  "namespaces of workers without a worker": {
    settings: () => ({ "workers.namespaces": ["*"] }),
    cause: /no_worker/,
  },
  "rights.rooms that exclude the clients' rooms": {
    // A verdict needs three members, and the balancer returns only some of a node's clients to it.
    fixture: { residents: 30 },
    settings: () => ({ "rights.rooms": ["lobby"] }),
    cause: /forbidden/,
  },
  "a client port that the balancer does not know": {
    settings: async () => ({ client: address(await freePort()) }),
    cause: /balancer|client (address|port)/,
  },
  "proxy-protocol behind a balancer that sends no header": {
    settings: () => ({ "proxy-protocol": true }),
    cause: /proxy.(protocol|header)/i,
  },
  "tls behind a plain balancer": {
    settings: ({ deployment }, node) => deployment.authority.issue(node, "tls"),
    cause: /\btls\b|balancer/i,
  },
  "origins that exclude the clients": {
    settings: () => ({ origins: ["https://chat.exampel"] }),
    cause: /origin/,
  },
  "the peers' authority is swapped in one step": {
    async prepare({ deployment }) {
      const successor = new Authority(deployment.folder, "successor");
      await deployment.configure((node) => ({ "peer-tls.ca": successor.cert, ...successor.issue(node, "peer-tls") }));
    },
    cause: /peer-tls|certificate/,
  },
  "a program that cannot start on this data": {
    skip: skipWithoutRelease(EARLY_RELEASE),
    fixture: { backend: false },
    prepare({ deployment }) {
      const program = unpack(EARLY_RELEASE, deployment.folder);
      for (const node of deployment.nodes) node.install(program);
    },
    cause: /level|format/,
    exit: EXIT.refused,
  },
  "a second node is killed during the first drain or upgrade": {
    during: async (given) => loseSecondNode(given, await firstNode(given)),
    cause: nameOf,
    untouched: { [RESTART]: 2 },
  },
  "the leader is killed during the first drain or upgrade": {
    during: async (given) => loseSecondNode(given, await firstNode(given), { leader: true }),
    cause: nameOf,
    untouched: { [RESTART]: 2 },
  },
  "a second node is killed while the first is between two processes": {
    async during(given) {
      const first = await firstNode(given);
      first.supervised = false;
      await (given.method === IN_PLACE
        ? first.logged(LEFT)
        : eventually(`${first.name} has stopped`, () => !first.running));
      const victim = await loseSecondNode(given, first);
      first.resume();
      return victim;
    },
    cause: nameOf,
  },
  "a second node is killed while the first is watched": {
    options: () => ({ flags: ["--watch", "30"] }),
    async during(given) {
      const first = await firstNode(given);
      await isBack(given, first);
      return loseSecondNode(given, first);
    },
    cause: nameOf,
  },
  "the first node crashes while it is watched": {
    options: () => ({ flags: ["--watch", "30"] }),
    async during(given) {
      const first = await firstNode(given);
      await isBack(given, first);
      await given.traffic.visited(15);
      await first.kill9();
      return first;
    },
    cause: nameOf,
    untouched: { [RESTART]: 2, [IN_PLACE]: 2 },
  },
  "the first node crashes during the second step": {
    async during(given) {
      const first = await firstNode(given);
      await given.command.step(2);
      await first.kill9();
      return first;
    },
    cause: nameOf,
  },
  "a restart command that restarts all nodes": {
    methods: [RESTART],
    options: ({ deployment }) => ({ restart: `: {name}; kill -TERM $(cat ${deployment.file("*.pid")})` }),
    cause: /node\d/,
    untouched: { [RESTART]: 0 },
  },
};
