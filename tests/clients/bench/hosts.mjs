// Measures how long clients wait during the faults of `hosts/faults.mjs`, and prints a Markdown table.
import { parseArgs } from "node:util";
import { BALANCERS } from "../hosts/balancer.mjs";
import { FAULTS } from "../hosts/faults.mjs";
import { runInSandbox, skipWithoutHosts } from "../hosts/sandbox.mjs";

const USAGE = `node tests/clients/bench/hosts.mjs [OPTIONS] [FAULT…]     all faults unless some are named; A+B runs two at once

  --balancer NAME   haproxy (default), nginx or caddy
  --short-pings     use the timeouts that nginx.conf and the Caddyfile recommend
  --seconds N       shortest duration of a fault (20)
  --jobs N          faults that run side by side (1)
  --keep-logs       also keep the logs of faults that pass

The table has the longest wait for an ack, in seconds: of WebSocket clients on other nodes, of those on the hit nodes, and of
clients that begin with long-polling, on any node. The exit code is 1 if a check fails. MOIM_BIN names the binary.

${Object.entries(FAULTS)
  .map(([name, { what }]) => `  ${name.padEnd(23)}${what}`)
  .join("\n")}`;

function refuse(reason) {
  console.error(`hosts.mjs: ${reason}`);
  process.exit(2);
}

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    balancer: { type: "string", default: "haproxy" },
    "short-pings": { type: "boolean" },
    seconds: { type: "string", default: "20" },
    jobs: { type: "string", default: "1" },
    "keep-logs": { type: "boolean" },
    help: { type: "boolean" },
  },
});
if (values.help) {
  console.log(USAGE);
  process.exit();
}
const [balancer, seconds, jobs] = [values.balancer, Number(values.seconds), Number(values.jobs)];
const trials = (positionals.length > 0 ? positionals : Object.keys(FAULTS)).map((name) => name.split("+"));
for (const faults of trials) {
  for (const name of faults) {
    if (!Object.hasOwn(FAULTS, name)) refuse(`there is no fault ${name}; --help lists them`);
    if (faults.length > 1 && !FAULTS[name].combines) refuse(`${name} cannot be combined with another fault`);
  }
}
if (!Object.hasOwn(BALANCERS, balancer)) refuse(`--balancer is one of ${Object.keys(BALANCERS).join(", ")}`);
if (!(seconds >= 0 && jobs >= 1)) refuse("--seconds is a number from 0, and --jobs one from 1");
const missing = skipWithoutHosts(balancer);
if (missing) refuse(missing);

/// Runs a trial, and returns its row.
async function measure(faults) {
  const pings = values["short-pings"] ? "short" : "default";
  const { failures, waits, signals, terms } = await runInSandbox({
    faults,
    balancer,
    seconds,
    pings,
    keepLogs: values["keep-logs"],
  });
  const name = faults.join("+");
  for (const failure of failures) console.error(`${name}: ${failure}`);
  if (failures.length > 0) process.exitCode = 1;
  const cells = [
    `\`${name}\`${failures.length > 0 ? " **failed**" : ""}`,
    faults.map((fault) => FAULTS[fault].what).join("; "),
    ...[waits.others, waits.hit, waits.pollingFirst].map((ms) => (ms === undefined ? "" : (ms / 1000).toFixed(1))),
    [...signals, ...(terms > 0 ? ["new leader"] : [])].join("; ") || "nothing",
  ];
  return `| ${cells.join(" | ")} |`;
}

console.log(
  "| fault | what happens | other nodes | hit node | polling first | the operator is told |\n|---|---|--:|--:|--:|---|",
);
const [queue, rows] = [trials.entries(), []];
let printed = 0;
await Promise.all(
  Array.from({ length: jobs }, async () => {
    for (const [i, faults] of queue) {
      rows[i] = await measure(faults);
      while (rows[printed]) console.log(rows[printed++]);
    }
  }),
);
