// Derives a changed value from a setting's kind and its present value: the tightest candidate that `moim config check` accepts.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { address } from "../support/deployment.mjs";
import { moim } from "../../harness/cli.mjs";
import { freePort } from "../../harness/ports.mjs";
import { newWebhookSecret } from "../../harness/signed_backend.mjs";

const LIST_SUFFIX = ",…";
const UNITS = { "": 1, ms: 1, s: 1e3, m: 6e4, h: 36e5, d: 864e5, B: 1, KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30 };

/// The steps that are below the present value, lowest first, and then twice that value.
function lowerThenHigher(steps, present) {
  if (!present || present === "none") return steps;
  const parts = (text) => text.match(/^(\d+)(\w*)$/).slice(1);
  const amount = (text) => parts(text)[0] * UNITS[parts(text)[1]];
  const [number, unit] = parts(present);
  return [...steps.filter((step) => amount(step) < amount(present)), `${2 * number || 1}${unit}`];
}

/// The candidates for one value, by its kind. Any other kind is taken for a name.
const CANDIDATES = {
  // A shorter timeout could pass by chance on a busy machine.
  TIME: (present) => lowerThenHigher(["10s", "20s", "1m", "1h"], present),
  SIZE: (present) => lowerThenHigher(["1KiB", "128KiB", "1MiB"], present),
  N: (present) => lowerThenHigher(["1", "10", "100"], present),
  // A much lower share would make the result depend on the machine's disk.
  PERCENT: (present) => [`${parseInt(present || "100") - 1}%`],
  ADDR: async () => [address(await freePort())],
  "HOST:PORT": async () => [address(await freePort())],
  URL: (_, services) => [services.url("/other")],
  FILE: (present, services) =>
    [newWebhookSecret(), present ? readFileSync(present) : "X-Key: 1"].map((content) => services.file(content)),
  NS: () => ["/other"],
  ORIGIN: () => ["https://other.example"],
  NETWORK: () => ["192.0.2.0/24"],
  FILTER: () => ["warn"],
};

async function candidates(kind, present, services) {
  if (kind.endsWith(LIST_SUFFIX)) {
    const items = present.split(",");
    const shorter = items.length > 1 ? [items.slice(0, -1).join()] : [];
    return [...shorter, ...(await candidates(kind.slice(0, -LIST_SUFFIX.length), items[0], services))];
  }
  if (kind.includes("|")) return kind.split("|").filter((choice) => choice !== present);
  return CANDIDATES[kind]?.(present, services) ?? ["other"];
}

/// A map from each setting to its value in force.
async function presentValues(node) {
  const lines = (await moim(["config", "show", "--config", node.settingsFile])).split("\n");
  return new Map(
    lines
      .map((line) => line.match(/^(\S+) +(?:(\S+) +)?\S+$/))
      .filter(Boolean)
      .map(([, name, value = ""]) => [name, value]),
  );
}

/// The changes of a trial's settings, for a node that has its base. They are valid together. The node's file is left as it was.
export async function deriveChanges(settings, node, services) {
  const [base, present, changes] = [node.settings, await presentValues(node), {}];
  const write = (further) => Object.assign(node, { settings: base }).configure(further);

  async function firstValid({ name, kind }, options) {
    const refusals = [];
    for (const option of options) {
      write({ ...changes, ...option });
      const refusal = await moim(["config", "check", "--config", node.settingsFile]).then(
        () => null,
        ({ message }) => message,
      );
      if (!refusal) return option;
      refusals.push(`${JSON.stringify(option)}: ${refusal.split("\n")[0]}`);
    }
    const advice = `Add candidates for ${kind} to changed_values.mjs, or give the setting a base or a change in plan.mjs`;
    assert.fail(`no valid changed value of ${name} is known. ${advice}. These were refused:\n${refusals.join("\n")}`);
  }

  for (const setting of settings) {
    const { name, kind, change } = setting;
    assert.ok(present.has(name), `"moim config show" does not list ${name}`);
    const derived = async () =>
      (await candidates(kind, present.get(name), services)).map((value) => ({ [name]: value }));
    Object.assign(
      changes,
      await firstValid(setting, change ? [change(services, { ...base, ...changes })] : await derived()),
    );
  }
  write(changes);
  const next = await presentValues(node);
  assert.deepEqual(
    settings.map(({ name }) => name).filter((name) => next.get(name) === present.get(name)),
    [],
    "these keep their value",
  );
  write({});
  return changes;
}
