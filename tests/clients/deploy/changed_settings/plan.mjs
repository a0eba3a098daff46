// Divides the table of settings into trials. A setting needs no entry here, unless its base or its value has to be special.
import assert from "node:assert/strict";
import { STAY } from "./table.mjs";

/// Settings that these trials cannot change, each with its reason.
const LEFT_OUT = {
  data: "the preflight refuses another data folder",
  "node.take-votes": "it needs three voters, and a trial has one node",
};

const viaLocalhost = (address) => address.replace("127.0.0.1", "localhost");

/// Special cases, by the name of a setting or of its section. A list gives the setting several trials. All fields are optional:
///   base     a name in `BASES`; by default `application` for settings that are declared `stay`, and `tokens` for the others
///   before   further settings of the base, as a function of the `Services`
///   change   the changed settings instead of a derived value, as a function of the `Services` and the settings so far
///   alone    true if the value would hide the effect of other settings in a batch
///   all      true if a `recheck` of this value makes all clients reconnect, also those that are admitted again
///   label    tells several trials of one setting apart
const SPECIAL = {
  admin: { base: "secured" },
  "admin-tokens-file": { base: "secured" },
  "admin-tls": { base: "secured" },
  "advertise-admin": { base: "secured", change: (_, { admin }) => ({ "advertise-admin": viaLocalhost(admin) }) },
  peer: { base: "secured" },
  "peer-tls": { base: "secured" },
  "peer-tls.names": { base: "secured", change: () => ({ "peer-tls.names": "127.0.0.1" }) },
  "advertise-peer": { base: "secured", change: (_, { peer }) => ({ "advertise-peer": viaLocalhost(peer) }) },
  join: { base: "secured" },
  expect: { base: "secured" },
  "cluster-secret-file": { base: "secured" },
  auth: [
    { label: "from jwt" },
    { label: "from open", before: () => ({ auth: "open", "jwt.guests": false, "rights.namespaces": ["*"] }) },
  ],
  // Only a worker tells a client its address.
  "trusted-proxies": { base: "application" },
  "forwarded-header": { base: "application" },
  "user-info": { change: () => ({ "user-info": "profile" }) },
  "tls.cert": { change: ({ certificates }) => certificates.tls },
  tls: { before: ({ certificates }) => certificates.tls },
  hook: { base: "hook" },
  // A cached response would hide the other backend.
  "hook.url": { base: "hook", before: () => ({ "hook.keep": "0s" }) },
  "limits.text": [
    { label: "smaller" },
    { label: "too large for the packet size", change: () => ({ "limits.text": "512KiB" }) },
  ],
  // The node cannot tell which polling sessions would get a connection.
  "limits.connections": { all: true },
  // The tightest rates would only make the trial slow.
  "limits.handshakes": { change: () => ({ "limits.handshakes": 10 }) },
  "limits.bytes": { change: () => ({ "limits.bytes": "64KiB" }) },
  "limits.history-per-user": { alone: true },
  workers: { base: "application" },
};

/// Most settings that are declared `stay` and change in one trial.
const BATCH_SIZE = 12;

const sectionOf = (name) => name.split(".")[0];

function casesOf(setting) {
  const base = setting.openConnections === STAY ? "application" : "tokens";
  return [SPECIAL[setting.name] ?? SPECIAL[sectionOf(setting.name)] ?? {}]
    .flat()
    .map((special) => ({ ...setting, base, ...special }));
}

/// The trials for these rows of the table, as `{ title, base, before, openConnections, settings }`.
export function planTrials(table) {
  const names = table.flatMap(({ name }) => [name, sectionOf(name)]);
  assert.deepEqual(
    Object.keys({ ...LEFT_OUT, ...SPECIAL }).filter((name) => !names.includes(name)),
    [],
    "these settings do not exist",
  );
  const trials = [];
  for (const setting of table.filter(({ name }) => !LEFT_OUT[name]).flatMap(casesOf)) {
    const { base, before, alone, openConnections } = setting;
    const isBatch = openConnections === STAY && !alone && !before;
    const batch =
      isBatch && trials.find((trial) => trial.isBatch && trial.base === base && trial.settings.length < BATCH_SIZE);
    if (batch) batch.settings.push(setting);
    else trials.push({ base, before, openConnections, isBatch, settings: [setting] });
  }
  const titleOf = ({ name, label }) => (label ? `${name} (${label})` : name);
  return trials.map((trial) => ({
    ...trial,
    title: `${trial.openConnections}: ${trial.settings.map(titleOf).join(", ")}`,
  }));
}
