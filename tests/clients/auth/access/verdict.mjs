// The steps of a round, its faults, and the count of what it has exercised.
//
// A round continues after a wrong event or view, so that one kind of fault does not hide the others. It is aborted when the server
// and the model disagree on whether a change was made.
import { writeFileSync } from "node:fs";
import { matches, show } from "./match.mjs";

const LAST_STEPS = 12;

export class Aborted extends Error {}

export class Verdict {
  step = 0;
  lines = [];
  faults = new Map(); // the first one of each kind

  constructor(seed, counts) {
    Object.assign(this, { seed, counts });
  }

  note(line) {
    this.lines.push(`${this.step}: ${line}`);
  }

  count(what) {
    this.counts.set(what, (this.counts.get(what) ?? 0) + 1);
  }

  fault(kind, detail) {
    if (this.faults.size === 0) this.lastSteps = this.lines.slice(-LAST_STEPS);
    if (!this.faults.has(kind)) this.faults.set(kind, `step ${this.step}, ${kind}: ${detail}`);
  }

  abort(kind, detail) {
    this.fault(kind, detail);
    throw new Aborted();
  }

  compare(kind, who, actual, expected) {
    const equal = matches(actual, expected);
    if (!equal) this.fault(kind, `${who}\n    has      ${show(actual)}\n    expected ${show(expected)}`);
    return equal;
  }

  events(source, who, { paired, unexpected, missing }) {
    for (const { event } of paired) this.count(`${source}: ${event}`);
    for (const { event, data } of unexpected) this.fault(`${source}: unexpected ${event}`, `${who} got ${show(data)}`);
    for (const { event, data, step = this.step } of missing)
      this.fault(`${source}: missing ${event}`, `${who} lacks ${show(data)} of step ${step}`);
  }

  /// Throws if there was a fault, and then writes all steps to `file`.
  conclude(file) {
    if (this.faults.size === 0) return;
    writeFileSync(file, this.lines.join("\n"));
    const heading = `seed ${this.seed}. The steps up to the first fault (all are in ${file}):`;
    throw new Error(
      [heading, ...this.lastSteps, "", "The first fault of each kind:", ...this.faults.values()].join("\n"),
    );
  }
}
