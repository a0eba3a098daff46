// Measures the longest wait for an ack during faults of the leader's host, for WebSocket clients behind HAProxy.
import { runInSandbox, skipWithoutHosts } from "../../hosts/sandbox.mjs";

/** Labels by the names in `hosts/faults.mjs`. */
const FAULTS = {
  "vanish-leader": "Leader loses power",
  "stop-leader-30": "Leader is frozen for 30 s",
  "cut-leader": "Leader is partitioned",
  "disk-leader-hang": "Leader's disk hangs",
};

export const faults = {
  title: "Waits during faults",
  summary: "waits while the leader's host fails; skipped without network namespaces, which usually need root",
  programs: [],
  skipReason: skipWithoutHosts,
  full: { names: Object.keys(FAULTS), seconds: 12 },
  quick: { names: ["vanish-leader"], seconds: 1 },
  header: () => ["Longest wait for an ack (s)", "Other nodes", "Faulty node"],
  async run({ names, seconds }, addRow) {
    // The trials run side by side, because they spend most of their time waiting.
    const trial = (name) => runInSandbox({ faults: [name], balancer: "haproxy", pings: "default", seconds });
    const reports = await Promise.all(names.map(trial));
    for (const [nth, { waits }] of reports.entries()) {
      const cells = [waits.others, waits.hit].map((ms) => (ms === undefined ? "n/a" : (ms / 1000).toFixed(1)));
      addRow(FAULTS[names[nth]], ...cells);
    }
    const failures = reports.flatMap(({ failures }, nth) => failures.map((failure) => `${names[nth]}: ${failure}`));
    if (failures.length > 0) throw new Error(failures.join("; "));
  },
};
