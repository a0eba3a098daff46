// Two workers with `move` and recovery, the traffic of their clients, and the checks that concern all of them.
import assert from "node:assert/strict";
import { eventually } from "../harness/wait.mjs";
import { Application } from "../workers/harness.mjs";
import { duplicates } from "../workers/traffic.mjs";
import { transportsOf } from "./balancer.mjs";
import { difference } from "./difference.mjs";
import { WorkerClient } from "./worker_client.mjs";

const WORKERS = 2;
const CLIENTS = 8;
const STEP_INTERVAL_MS = 150;

export class Workers {
  /// Every process so far.
  started = [];
  /// The processes that no fault has ended.
  serving = new Set();
  clients = [];
  #timer;
  #intervals = 0;

  constructor(cluster) {
    this.app = new Application(cluster);
  }

  async start(balancer) {
    await Promise.all(Array.from({ length: WORKERS }, () => this.add()));
    await this.ready();
    for (const [index, url] of (await balancer.urls(CLIENTS)).entries()) {
      this.clients.push(new WorkerClient(`client${index}`, this.app.client("/steps", { server: { url }, transports: transportsOf(index) })));
    }
    await Promise.all(this.clients.map(({ client }) => client.connected()));
  }

  /// Starts a further worker. It does not wait for the nodes, because some may have a fault.
  async add(config) {
    const worker = await this.app.spawn("steps", config);
    this.started.push(worker);
    this.serving.add(worker);
    return worker;
  }

  /// Ends a worker with its method `term` or `kill9`.
  end(worker, method) {
    assert.ok(worker.child.running, `${worker.name} has ended by itself:\n${worker.log()}`);
    this.serving.delete(worker);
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
    await Promise.all(this.clients.map(async (each) => {
      const isDecided = () => each.problems.length > 0 || each.compareState(this.serving);
      const compare = () => eventually(`the state of ${each.user}`, isDecided, { every: 100 });
      await compare();
      const { session } = each;
      await each.client.drop();
      await each.client.reconnect();
      assert.ok(each.session === session, `${each.user} cannot recover although there is no fault`);
      await compare();
    }));
    assert.deepEqual(this.clients.flatMap(({ problems }) => problems), []);
  }

  get counts() {
    const histories = this.clients.flatMap(({ client }) => client.history.slice(1));
    const count = (what) => histories.filter((each) => each === what).length;
    return { steps: this.clients.reduce((sum, { acks }) => sum + acks, 0), recovered: count("recovered"), newSessions: count("new") };
  }

  /// Returns the problems of the whole run. The traffic is paused.
  async finish() {
    const newest = () => this.#broadcasts().at(-1).position;
    const hasAll = ({ session }) => session.broadcasts.at(-1)?.position === newest();
    // A timeout is no error here, because the check says what is missing.
    await eventually("every client has the last broadcast", () => this.clients.every(hasAll)).catch(() => {});
    const twice = duplicates(this.started.flatMap((worker) => worker.lines("step")));
    return [...twice.map((step) => `the step ${step} ran twice`), ...this.#checkBroadcasts(), ...this.clients.flatMap(({ problems }) => problems)];
  }

  close() {
    clearInterval(this.#timer);
    return this.app.close();
  }

  /// The broadcasts that any client has received, in the order of the log.
  #broadcasts() {
    const all = this.clients.flatMap(({ sessions }) => sessions.flatMap(({ broadcasts }) => broadcasts));
    return [...new Map(all.map((broadcast) => [broadcast.position, broadcast])).values()].sort((a, b) => (a.position < b.position ? -1 : 1));
  }

  /// The log has each worker's broadcasts in their order, except the last ones of a killed worker. A session gets a part of the log
  /// without a gap, and a present session gets the end too.
  #checkBroadcasts() {
    const nameOf = ({ worker, number }) => `${worker}#${number}`;
    const all = this.#broadcasts();
    const problems = this.started.flatMap(({ name }) => {
      const own = all.filter(({ worker }) => worker === name);
      return difference("the log", own.map(nameOf), own.map((_, index) => `${name}#${index + 1}`));
    });
    const names = all.map(nameOf);
    for (const { user, sessions, session: present } of this.clients) {
      for (const session of sessions.filter(({ broadcasts }) => broadcasts.length > 0)) {
        const received = session.broadcasts.map(nameOf);
        const first = names.indexOf(received[0]);
        problems.push(...difference(user, received, names.slice(first, session === present ? undefined : first + received.length)));
      }
    }
    return problems;
  }
}
