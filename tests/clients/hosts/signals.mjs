// A record of what an operator is told during a fault: by logs, probes, metrics and exit codes.
import { sleep } from "../harness/wait.mjs";
import { REFUSED } from "./host.mjs";

const POLL_INTERVAL = 500;
/// Phrases of the logs that a report quotes.
const PHRASES = ["is considered down", "loses the quorum", "went back", "a copy", "ALARM"];

/// Causes for which a node's `moim_stall_seconds` is above zero.
export async function stallCauses(node) {
  const samples = (await node.request("/metrics")).text.matchAll(/^moim_stall_seconds\{.*cause="(\w+)".*\} (\S+)$/gm);
  return [...samples].filter(([, , seconds]) => Number(seconds) > 0).map(([, cause]) => cause);
}

/// Records the signals of all hosts. Returns a function that ends the recording, and gives a short text for each kind of signal.
export function recordSignals({ hosts }) {
  const offsets = hosts.map((host) => host.log().length);
  const [causes, words] = [new Set(), new Set()];
  let recording = true;
  const poll = async (host) => {
    const { status, text } = await host.request("/readyz");
    if (status === 503) words.add(text.trim());
    for (const cause of await stallCauses(host)) causes.add(cause);
  };
  hosts.forEach(async (host) => {
    // A node that is down gives no signal.
    for (; recording; await sleep(POLL_INTERVAL)) await poll(host).catch(() => {});
  });
  return () => {
    recording = false;
    const logs = hosts.map((host, i) => host.log().slice(offsets[i])).join("");
    const kinds = {
      stalled: [...causes],
      "not ready": [...words].map((word) => `\`${word}\``),
      log: PHRASES.filter((phrase) => logs.includes(phrase)).map((phrase) => `"${phrase}"`),
      "exit code": hosts.some(({ hasRefused }) => hasRefused) ? [REFUSED] : [],
    };
    return Object.entries(kinds)
      .filter(([, seen]) => seen.length > 0)
      .map(([kind, seen]) => `${kind}: ${seen.join(", ")}`);
  };
}
