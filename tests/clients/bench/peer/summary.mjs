// The summary: a Markdown table with moim's figures, those of each peer, and the ratios of moim's to the peer's.
import { median } from "../common.mjs";

const cell = (value) => (Number.isFinite(value) ? value.toLocaleString("en-US", { maximumSignificantDigits: 3 }) : "");

/// Formats `results`, a list of `{ title, runs }`. A run has the figures of each stack by its name, and none of a stack that failed.
/// A figure is the median over the runs, and a ratio is the quotient of two such medians.
export function formatSummary(results, peers) {
  const header = ["", "moim", ...peers.flatMap((peer) => [peer, "ratio"])];
  const rows = results.flatMap(({ title, runs }) => {
    const figures = runs.flatMap(Object.values).flatMap(Object.entries);
    const names = new Set(figures.filter(([, value]) => value !== undefined).map(([name]) => name));
    return [...names].map((name) => {
      const of = (stack) => median(runs.map((run) => run[stack]?.[name]).filter(Number.isFinite));
      return [
        `${title}: ${name}`,
        cell(of("moim")),
        ...peers.flatMap((peer) => [cell(of(peer)), cell(of("moim") / of(peer))]),
      ];
    });
  });
  return [header, header.map(() => "---"), ...rows].map((cells) => `| ${cells.join(" | ")} |`).join("\n");
}
