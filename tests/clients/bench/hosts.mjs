// Measures how long clients wait during the faults of `hosts/faults.mjs`, and prints a Markdown table.
import { BALANCERS } from "../hosts/balancer.mjs";
import { FAULTS } from "../hosts/faults.mjs";
import { runInSandbox, skipWithoutHosts } from "../hosts/sandbox.mjs";
import { CommandLine } from "./command_line.mjs";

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

const options = { balancer: "haproxy", "short-pings": false, seconds: 20, jobs: 1, "keep-logs": false };
const commandLine = new CommandLine(options, { usage: USAGE });
const { values, positionals } = commandLine;
const [balancer] = commandLine.choose("balancer", BALANCERS, [values.balancer]);
const seconds = commandLine.wholeNumber("seconds", 0);
const jobs = commandLine.wholeNumber("jobs");
const trials = (positionals.length > 0 ? positionals : Object.keys(FAULTS)).map((name) => name.split("+"));
for (const faults of trials) {
  for (const name of commandLine.choose("fault", FAULTS, faults)) {
    if (faults.length > 1 && !FAULTS[name].combines)
      commandLine.refuse(`${name} cannot be combined with another fault`);
  }
}
const missing = skipWithoutHosts(balancer);
if (missing) commandLine.refuse(missing);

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
