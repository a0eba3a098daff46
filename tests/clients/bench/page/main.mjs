// The command line of scripts/bench.sh. Checks the machine, builds moim unless one is given, and prints each section's table.
import { readFileSync } from "node:fs";
import { resolve } from "node:path";
import { findProgram } from "../../harness/installed.mjs";
import { CommandLine, releaseBinary } from "../command_line.mjs";
import { describeEnvironment } from "./environment.mjs";
import { table } from "./markdown.mjs";

const isBuiltHere = !process.env.MOIM_BIN;
// The harness reads MOIM_BIN when it is imported.
process.env.MOIM_BIN = isBuiltHere ? releaseBinary("moim") : resolve(process.env.MOIM_BIN);
const { SECTIONS } = await import("./sections.mjs");

const DEBIAN_PACKAGES = { cc: "gcc" };
const USAGE = `scripts/bench.sh [OPTIONS] [SECTION…]     all sections unless some are named

Measures the tables of src/docs/reference/benchmarks.md. All sections take about 75 minutes on two cores, which must be otherwise idle.

  --quick            use small sizes, to try the script; the figures then mean little
  --runs N           runs of the deploy section (default 5)
  --drain-window MS  time over which a server of the deploy section closes its clients (default 10000)
  --messages N       messages in the large cluster of the scale section (default 10000000)
  MOIM_BIN           a built moim; without it, a release is built

${Object.entries(SECTIONS)
  .map(([name, { summary }]) => `  ${name.padEnd(19)}${summary}`)
  .join("\n")}

The Markdown goes to stdout, and progress to stderr. If a section fails, the others still run, and the exit code is 1.`;

const OPTIONS = { quick: false, runs: undefined, "drain-window": undefined, messages: undefined };
const commandLine = new CommandLine(OPTIONS, { program: "bench.sh", usage: USAGE });
const names = commandLine.choose("section", SECTIONS);
const preset = commandLine.values.quick ? "quick" : "full";
const { deploy, scale } = SECTIONS;
deploy[preset].runs = commandLine.wholeNumber("runs") ?? deploy[preset].runs;
deploy[preset].drainWindowMs = commandLine.wholeNumber("drain-window") ?? deploy[preset].drainWindowMs;
scale[preset].messages = commandLine.wholeNumber("messages", scale[preset].baseline) ?? scale[preset].messages;

function checkMachine() {
  const programs = new Set(names.flatMap((name) => SECTIONS[name].programs));
  const missing = [...programs].filter((program) => !findProgram(program));
  if (missing.length > 0) {
    const packages = missing.map((program) => DEBIAN_PACKAGES[program] ?? program);
    commandLine.refuse(`missing: ${missing.join(", ")}. On Debian: apt-get install ${packages.join(" ")}`);
  }
  if (isBuiltHere && !findProgram("cargo")) commandLine.refuse("missing: cargo. Install Rust, or set MOIM_BIN");
  // Node.js has raised its limit to the hard one, and the programs that it starts inherit that.
  const limit = Number(readFileSync("/proc/self/limits", "utf8").match(/^Max open files +(\S+)/m)[1]);
  const needed = Math.max(...names.map((name) => SECTIONS[name][preset].openFiles ?? 0));
  if (limit < needed) {
    commandLine.refuse(`needs ${needed} open files, but the limit is ${limit}. Raise it as root: ulimit -n ${needed}`);
  }
}

/** Returns the Markdown of a section. After a failure, it has the rows that were measured until then. */
async function measureSection(section) {
  const skipped = section.skipReason?.();
  if (skipped) return `**Skipped:** ${skipped}`;
  const sizes = section[preset];
  const tables = [];
  const addTable = (header) => {
    const rows = [];
    tables.push({ header, rows });
    return (...cells) => {
      console.error(cells.join(" | "));
      rows.push(cells);
    };
  };
  let failure;
  try {
    await section.run(sizes, addTable(section.header(sizes)), addTable);
  } catch (error) {
    console.error(error);
    failure = `**Failed:** ${error.message.split("\n")[0]}`;
    process.exitCode = 1;
  }
  const measured = tables.map(({ header, rows }) => rows.length > 0 && table(header, rows));
  return [...measured, failure].filter(Boolean).join("\n\n");
}

// What a failed section leaves behind must not end the run.
process.on("unhandledRejection", (error) => {
  console.error(error);
  process.exitCode = 1;
});

checkMachine();
const binary = isBuiltHere ? commandLine.buildBinary("moim", "moim") : commandLine.givenBinary("MOIM_BIN");
console.log(describeEnvironment(binary) + (preset === "quick" ? " Reduced sizes (`--quick`)." : ""));
for (const name of names) {
  const began = performance.now();
  console.error(`== ${name}`);
  console.log(`\n## ${SECTIONS[name].title}\n\n${await measureSection(SECTIONS[name])}`);
  console.error(`== ${name} took ${Math.round((performance.now() - began) / 1000)} s`);
}
// A failed section may have left clients that keep reconnecting.
process.stdout.write("", () => process.exit());
