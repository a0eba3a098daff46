// Two workers with recovery and `handover` or `move`, the traffic of their clients, and the checks that concern all of them.
import assert from "node:assert/strict";
import { eventually } from "../../harness/wait.mjs";
import { Application } from "../../workers/support/harness.mjs";
import { duplicates } from "../../workers/support/traffic.mjs";
import { transportsOf } from "./balancer.mjs";
import { difference } from "./difference.mjs";
import { WorkerClient } from "./worker_client.mjs";

export const NAMESPACES = ["/steps", "/more-steps"];
const WORKERS = 2;
const CONNECTIONS = 8;
/// The first connections, one for each choice of transports, have all namespaces. The others have only the first namespace.
const MULTIPLEXED_CONNECTIONS = 4;
const STEP_INTERVAL_MS = 150;

/// The broadcasts that any of these clients has received, in the order of the log.
function broadcastsOf(clients) {
  const all = clients.flatMap(({ sessions }) => sessions.flatMap(({ broadcasts }) => broadcasts));
  return [...new Map(all.map((broadcast) => [broadcast.position, broadcast])).values()].sort((a, b) =>
    a.position < b.position ? -1 : 1,
  );
}

export class Workers {
  /// Every process so far.
  started = [];
  /// The processes that no fault has ended.
  serving = new Set();
  /// The clients of each connection.
  #connections = [];
  /// The processes that have got SIGTERM.
  #stopped = new Set();
  #config;
  #timer;
  #intervals = 0;

  constructor(cluster, config) {
    this.app = new Application(cluster);
    this.#config = { ...config, namespaces: NAMESPACES };
  }

  get clients() {
    return this.#connections.flat();
  }

  async start(balancer) {
    await Promise.all(Array.from({ length: WORKERS }, () => this.add()));
    await this.ready();
    for (const [index, url] of (await balancer.urls(CONNECTIONS)).entries()) {
      const options = { server: { url }, transports: transportsOf(index), forceNew: false };
      const namespaces = index < MULTIPLEXED_CONNECTIONS ? NAMESPACES : NAMESPACES.slice(0, 1);
      const clients = namespaces.map(
        (namespace) => new WorkerClient(`client${index}${namespace}`, this.app.client(namespace, options)),
      );
      assert.equal(new Set(clients.map(({ socket }) => socket.io)).size, 1, "the namespaces share a connection");
      this.#connections.push(clients);
    }
    await Promise.all(this.clients.map(({ client }) => client.connected()));
  }

  /// Starts a further worker. It does not wait for the nodes, because some may have a fault.
  async add(config) {
    const worker = await this.app.spawn("steps", { ...this.#config, ...config });
    this.started.push(worker);
    this.serving.add(worker);
    return worker;
  }

  /// Ends a worker with its method `term` or `kill9`.
  end(worker, method) {
    assert.ok(worker.child.running, `${worker.name} has ended by itself:\n${worker.log()}`);
    this.serving.delete(worker);
    if (method === "term") this.#stopped.add(worker);
    return worker[method]();
  }

  /// Waits until the nodes list exactly the serving workers, all of them ready.
  async ready() {
    for (const worker of this.serving) await worker.logged("listening");
    const expected = [...this.serving].map(({ name }) => `${name} ready`).sort();
    await this.app.reports(`its workers are ${expected}`, ({ connected }) => {
      assert.deepEqual(connected.map(({ name, phase }) => `${name} ${phase}`).sort(), expected);
      return true;
    });
  }

  resume() {
    this.#timer = setInterval(() => {
      for (const client of this.clients) client.step();
      this.#intervals++;
    }, STEP_INTERVAL_MS);
  }

  /// Waits until each connected client has sent a further step, unless it waits for acks.
  sent() {
    const goal = this.#intervals + 2;
    return eventually("the workers' clients send", () => this.#intervals >= goal);
  }

  /// Pauses the traffic, and compares each session with its last step, before and after one more recovery. The worker knows only
  /// what it has changed itself, and the recovery shows what the log has.
  async compareSessions() {
    clearInterval(this.#timer);
    await Promise.all(
      this.#connections.map(async (clients) => {
        const isDecided = (each) => each.problems.length > 0 || each.compareState(this.serving);
        const compare = () =>
          Promise.all(
            clients.map((each) => eventually(`the state of ${each.user}`, () => isDecided(each), { every: 100 })),
          );
        await compare();
        const sessions = clients.map(({ session }) => session);
        await clients[0].client.drop();
        await Promise.all(clients.map(({ client }) => client.reconnect()));
        clients.forEach(({ user, session }, index) =>
          assert.ok(session === sessions[index], `${user} cannot recover although there is no fault`),
        );
        await compare();
      }),
    );
    assert.deepEqual(
      this.clients.flatMap(({ problems }) => problems),
      [],
    );
  }

  /// Replaces all workers while there is no fault, and checks that all sockets move. Beside a fault, each of them may reconnect.
  async deployUnnoticed() {
    const histories = () => this.clients.map(({ user, client }) => `${user}: ${client.history}`);
    const before = histories();
    this.resume();
    for (const old of [...this.serving]) {
      await this.add();
      await this.ready();
      await this.end(old, "term");
    }
    await this.sent();
    assert.deepEqual(histories(), before);
    await this.compareSessions();
  }

  get counts() {
    const histories = this.clients.flatMap(({ client }) => client.history.slice(1));
    const count = (what) => histories.filter((each) => each === what).length;
    return {
      steps: this.clients.reduce((sum, { acks }) => sum + acks, 0),
      recovered: count("recovered"),
      newSessions: count("new"),
    };
  }

  /// Returns the problems of the whole run. The traffic is paused.
  async finish() {
    const ofNamespace = (namespace) => this.clients.filter(({ socket }) => socket.nsp === namespace);
    const ofBroadcasts = await Promise.all(
      NAMESPACES.map((namespace) => this.#checkBroadcasts(ofNamespace(namespace))),
    );
    const twice = duplicates(this.started.flatMap((worker) => worker.lines("step")));
    return [
      ...twice.map((step) => `the step ${step} ran twice`),
      ...ofBroadcasts.flat(),
      ...this.started.flatMap((worker) => this.#checkSockets(worker)),
      ...this.clients.flatMap(({ problems }) => problems),
    ];
  }

  close() {
    clearInterval(this.#timer);
    return this.app.close();
  }

  /// Each socket gets its own saved value, and `onRelease` or `disconnect` at most once. After a stop, each has got one of the two.
  #checkSockets(worker) {
    const ended = worker.lines("ended");
    const left = this.#stopped.has(worker) ? worker.lines("began").filter((number) => !ended.includes(number)) : [];
    return [
      ...worker.lines("mismatch"),
      ...duplicates(ended).map((number) => `socket ${number} ended twice`),
      ...left.map((number) => `socket ${number} got neither onRelease nor disconnect`),
    ].map((problem) => `on ${worker.name}, ${problem}`);
  }

  /// The log has each worker's broadcasts in their order, except the last ones of a killed worker. A session gets a part of the log
  /// without a gap, and a present session gets the end too. `clients` are those of one namespace.
  async #checkBroadcasts(clients) {
    const hasAll = ({ session }) => session.broadcasts.at(-1)?.position === broadcastsOf(clients).at(-1).position;
    // A timeout is no error here, because the check says what is missing.
    await eventually("every client has the last broadcast", () => clients.every(hasAll)).catch(() => {});
    const nameOf = ({ worker, number }) => `${worker}#${number}`;
    const all = broadcastsOf(clients);
    const problems = this.started.flatMap(({ name }) => {
      const own = all.filter(({ worker }) => worker === name);
      return difference(
        "the log",
        own.map(nameOf),
        own.map((_, index) => `${name}#${index + 1}`),
      );
    });
    const names = all.map(nameOf);
    for (const { user, sessions, session: present } of clients) {
      for (const session of sessions.filter(({ broadcasts }) => broadcasts.length > 0)) {
        const received = session.broadcasts.map(nameOf);
        const first = names.indexOf(received[0]);
        problems.push(
          ...difference(user, received, names.slice(first, session === present ? undefined : first + received.length)),
        );
      }
    }
    return problems;
  }
}
