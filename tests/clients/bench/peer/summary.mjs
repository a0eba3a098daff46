// The summary: a Markdown table with moim's figures, those of each peer, and the ratios of moim's to the peer's.
import { median } from "../common.mjs";

function cell(values) {
  const value = median(values.filter(Number.isFinite));
  return value?.toLocaleString("en-US", { maximumSignificantDigits: 3 }) ?? "";
}

/// Formats `results`, a list of `{ title, runs }`. A run has the figures of each stack by its name, and none of a stack that failed.
/// A cell is the median over the runs. Ratios are taken within a run, because the speed of a machine changes over time.
export function formatSummary(results, peers) {
  const header = ["", "moim", ...peers.flatMap((peer) => [peer, "ratio"])];
  const rows = results.flatMap(({ title, runs }) => {
    const figures = runs.flatMap(Object.values).flatMap(Object.entries);
    const names = new Set(figures.filter(([, value]) => value !== undefined).map(([name]) => name));
    return [...names].map((name) => {
      const of = (stack) => runs.map((run) => run[stack]?.[name]);
      const ratios = (peer) => runs.map((run) => run.moim?.[name] / run[peer]?.[name]);
      return [`${title}: ${name}`, cell(of("moim")), ...peers.flatMap((peer) => [cell(of(peer)), cell(ratios(peer))])];
    });
  });
  return [header, header.map(() => "---"), ...rows].map((cells) => `| ${cells.join(" | ")} |`).join("\n");
}
