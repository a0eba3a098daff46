// Three workers behind three nodes, beside the same program on three servers with Redis, under 1,000 stock clients each.
// Needs redis-server. With recovery, the peer has the redis-streams adapter, and Redis syncs every write as moim does.
// `deploys` measures only moim: the deploy of one worker and of three, under 1,000 and 10,000 clients.
// `await` compares an emit after an `await`, which waits for the other workers, with one in the listener.
//
//     MOIM_BIN=target/release/moim node tests/clients/bench/workers.mjs [plain|recovery|deploys|await]
import { CommandLine } from "./command_line.mjs";
import { RATES, compareWithRedis, measureAwait, measureDeploy } from "./workers_stack.mjs";

function printRow(name, [ours, theirs]) {
  const cells = [ours, theirs, ours / theirs].map((value) =>
    (Number.isFinite(value) ? String(Number(value.toFixed(2))) : "").padStart(10),
  );
  console.log(name.padEnd(36) + cells.join(""));
}

async function compare(mode) {
  const results = await compareWithRedis({ recovery: mode === "recovery" });
  const each = (select) => results.map(select);
  console.log(`== ${mode}`.padEnd(36) + ["moim", "Redis", "ratio"].map((name) => name.padStart(10)).join(""));
  for (const size of Object.keys(RATES)) {
    printRow(
      `room of ${size}: p50 ms`,
      each(({ rooms }) => rooms[size].p50),
    );
    printRow(
      `room of ${size}: CPU ms an event`,
      each(({ rooms }) => rooms[size].cpu),
    );
  }
  for (const figure of ["disconnects", "lost", "doubled"])
    printRow(
      `deploy: ${figure}`,
      each(({ deploy }) => deploy[figure]),
    );
  printRow(
    "deploy: longest pause ms",
    each(({ deploy }) => deploy.longest),
  );
}

async function measureDeploys() {
  const print = (cells) => console.log(cells.map((cell) => String(cell).padStart(12)).join(""));
  print(["clients", "workers", "recovery", "disconnects", "lost", "doubled", "pause ms"]);
  for (const clientCount of [1000, 10_000]) {
    for (const programCount of [1, 3]) {
      for (const recovery of [false, true])
        print([
          clientCount,
          programCount,
          recovery ? "yes" : "no",
          ...(await measureDeploy(recovery, { clientCount, programCount })),
        ]);
    }
  }
}

async function measureAwaits() {
  console.log("== await".padEnd(36) + ["await", "listener", "ratio"].map((name) => name.padStart(10)).join(""));
  for (const programCount of [2, 3]) {
    for (const recovery of [false, true]) {
      const { inListener, afterAwait } = await measureAwait({ recovery, size: { clientCount: 300, programCount } });
      printRow(`${programCount} workers${recovery ? ", recovery" : ""}: p50 ms`, [afterAwait, inListener]);
    }
  }
}

const MODES = { plain: compare, recovery: compare, deploys: measureDeploys, await: measureAwaits };
for (const mode of new CommandLine({}).choose("mode", MODES)) await MODES[mode](mode);
