// Runs a trial in namespaces of its own. Its network has no route out, its mounts are private, and the kernel ends all its processes
// with the first one. So trials can run side by side with the same addresses, and a killed run leaves nothing but its logs.
import { spawnSync } from "node:child_process";
import { existsSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { spawnGuarded } from "../harness/guard.mjs";
import { skipWithout } from "../harness/installed.mjs";

const MAIN = fileURLToPath(new URL("main.mjs", import.meta.url));
const UNSHARE = [
  ...(process.getuid?.() === 0 ? [] : ["--map-root-user"]),
  "--net",
  "--pid",
  "--kill-child",
  "--mount-proc",
];
/// Ends a trial that hangs in spite of the timeouts of its own waits.
const TRIAL_TIMEOUT = 480_000;
const env = {
  ...Object.fromEntries(Object.entries(process.env).filter(([key]) => /^(MOIM|HAPROXY|NGINX|CADDY)_BIN$/.test(key))),
  PATH: `${process.env.PATH}:/usr/sbin:/sbin`,
};

/// Runs shell commands in namespaces like those of a trial. Returns the first line of their error, or undefined if they succeed.
export function tryInSandbox(commands) {
  const script = `mount -t tmpfs tmpfs /run || exit; ${commands}`;
  const { status, stderr } = spawnSync("unshare", [...UNSHARE, "sh", "-c", script], { env, encoding: "utf8" });
  return status === 0 ? undefined : stderr.split("\n")[0];
}

/// Reason why no trial can run on this machine, or false.
export function skipWithoutHosts(balancer = "haproxy") {
  const missing = skipWithout("unshare", "nsenter", "ip", "nft", "cc", balancer);
  if (missing) return missing;
  const error = tryInSandbox("ip netns add probe && ip link add type veth && nft add table ip probe");
  return error !== undefined && `needs network namespaces with veth and nftables (${error})`;
}

/// Runs `trial.mjs`, or the module that the option `trial` names, with these options. Returns its report.
/// The logs are kept after a failure, or with `keepLogs`.
export async function runInSandbox({ keepLogs = false, timeout = TRIAL_TIMEOUT, ...options }) {
  const folder = mkdtempSync(join(tmpdir(), "moim-test-hosts-"));
  const [logFile, reportFile] = ["trial.log", "report.json"].map((name) => join(folder, name));
  const child = spawnGuarded(
    "unshare",
    [...UNSHARE, process.execPath, MAIN, reportFile, JSON.stringify({ folder, ...options })],
    { env, logFile },
  );
  const timer = setTimeout(() => child.kill("SIGKILL"), timeout);
  const { code, signal } = await child.exit;
  clearTimeout(timer);
  const report = existsSync(reportFile)
    ? JSON.parse(readFileSync(reportFile, "utf8"))
    : {
        failures: [`the trial ended with ${code ?? signal}: ${readFileSync(logFile, "utf8").slice(-2000)}`],
        waits: {},
        signals: [],
      };
  if (keepLogs || report.failures.length > 0)
    console.error(
      `${options.page ?? options.scenario ?? options.faults?.join(" + ") ?? options.trial}: logs kept in ${folder}`,
    );
  else rmSync(folder, { recursive: true });
  return report;
}
