// A client of one namespace of `workers/support/programs/steps.mjs`. It keeps sending steps, and compares its session with the acks.
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { http } from "../../harness/http.mjs";
import { PATIENCE } from "../../harness/wait.mjs";
import { discardLateEvents } from "./balancer.mjs";

/// Steps that may wait for their acks.
const WINDOW = 2;

export class WorkerClient {
  /// Each session as `{ acked, broadcasts }`: its last acknowledged step, and what it has received as `{ worker, number, position }`.
  sessions = [];
  problems = [];
  acks = 0;
  #sent = 0;
  #pending = 0;

  /// `client` is one of `workers/support/harness.mjs` that has not connected yet.
  constructor(user, client) {
    Object.assign(this, { user, client, socket: client.socket });
    discardLateEvents(this.socket);
    this.socket.on("connect", () => this.socket.recovered || this.sessions.push({ acked: undefined, broadcasts: [] }));
    this.socket.on("disconnect", (reason) => this.socket.active || this.#report(`is disconnected for good: ${reason}`));
    this.socket.on("stepped", (broadcast, offset) =>
      this.session.broadcasts.push({ ...broadcast, position: offset.split(".").slice(2).join(".") }),
    );
  }

  get session() {
    return this.sessions.at(-1);
  }

  /// True if its last step has an ack, so that its session has one possible state.
  get #isSettled() {
    return this.socket.connected && this.session.acked === this.#sent;
  }

  /// Sends the next step. One whose connection ends may be lost, and is not sent again.
  step() {
    if (this.#pending >= WINDOW || !this.socket.connected) return;
    const step = ++this.#sent;
    this.#pending++;
    this.socket.timeout(PATIENCE).emit("step", this.user, step, (error, ack) => {
      this.#pending--;
      if (!error) this.#onAck(step, ack);
      else if (/timed out/.test(error.message)) this.#report(`got no ack for step ${step} on an open connection`);
    });
  }

  /// Throws unless each worker knows the session as the last step has left it. That may take a moment after a recovery, because the
  /// replaced connection ends only when its node learns of the new one.
  async compareState(workers) {
    if (this.#pending === 0 && !this.#isSettled) this.step();
    assert.ok(
      this.#isSettled,
      `step ${this.#sent} has no ack, and the client is ${this.socket.connected ? "" : "not "}connected`,
    );
    const { acked } = this.session;
    for (const { name, config } of workers) {
      const { json, text } = await http(config.port, `${this.socket.nsp}/${this.socket.id}`);
      assert.deepEqual(json, [this.#stateAfter(acked)], `${name} has ${text} after step ${acked}`);
    }
    return true;
  }

  #onAck(step, { found, broadcast }) {
    const { acked, broadcasts } = this.session;
    if (step < acked) this.#report(`got the ack of step ${step} after that of ${acked}`);
    if (!this.#isPossible(found, acked, step))
      this.#report(`had ${JSON.stringify(found)} at step ${step}, although step ${acked} was acknowledged`);
    const isOwn = ({ worker, number }) => worker === broadcast.worker && number === broadcast.number;
    if (!broadcasts.findLast(isOwn)) this.#report(`got the ack of step ${step} without its broadcast`);
    this.session.acked = step;
    this.acks++;
  }

  /// A step finds what the last acknowledged one has left. Steps between them may have taken effect, also in part if their worker ended.
  #isPossible(found, acked, step) {
    if (acked === undefined) return true;
    if (acked === step - 1) return isDeepStrictEqual(found, this.#stateAfter(acked));
    const steps = [found.data, ...found.rooms.map((room) => Number(room.split(":")[1]))];
    return steps.every((each) => acked <= each && each < step);
  }

  #stateAfter(step) {
    return { data: step, rooms: [`${this.user}:${step}`] };
  }

  #report(problem) {
    this.problems.push(`${this.user} ${problem}`);
  }
}
