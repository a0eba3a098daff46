// Measures what a connect, a join and a message cost with three, five and seven nodes: processor time, wake-ups of threads, and
// bytes on the links.
//
//   node bench/costs.mjs [NODES…]
//
// The links are encrypted. Each figure is the sum over all nodes. Needs `ss`; MOIM_BIN names the moim to measure.
import { execFile, execFileSync } from "node:child_process";
import { readFileSync, readdirSync } from "node:fs";
import { promisify } from "node:util";
import { BIN, Cluster } from "../harness/cluster.mjs";
import { print, processorTime, sum } from "./common.mjs";

/// Bytes that the nodes have sent to each other over the links that are open.
function linkBytes({ nodes }) {
  const filter = nodes.flatMap(({ peer }) => [`sport = :${peer}`, `dport = :${peer}`]).join(" or ");
  const links = execFileSync("ss", ["-tinH", filter], { encoding: "utf8" });
  return sum([...links.matchAll(/bytes_sent:(\d+)/g)].map(([, bytes]) => Number(bytes)));
}

/// Number of times that a thread of the node has gone to sleep, and so was woken.
function wakeUps({ pid }) {
  const status = (thread) => readFileSync(`/proc/${pid}/task/${thread}/status`, "utf8");
  return sum(
    readdirSync(`/proc/${pid}/task`).map((thread) =>
      Number(status(thread).match(/^voluntary_ctxt_switches:\s*(\d+)/m)[1]),
    ),
  );
}

const perSecond = (name) => (figures) => figures[name] * 5;
/// Arguments of `moim bench`, and the number of operations in its result. Messages have 100 characters and 7 readers.
const RUNS = {
  connect_at_300: [["connect", "--rate", "300", "--sockets", "1500"], ({ sockets }) => sockets],
  join_or_leave: [["rooms", "--seconds", "5"], perSecond("requests_per_second")],
  message_at_100: [["fanout", "--sockets", "7", "--rate", "100", "--seconds", "5"], perSecond("messages_per_second")],
  message_at_3000: [["fanout", "--sockets", "7", "--rate", "3000", "--seconds", "5"], perSecond("messages_per_second")],
};

for (const size of process.argv.length > 2 ? process.argv.slice(2).map(Number) : [3, 5, 7]) {
  console.log(`== ${size} nodes`);
  const cluster = await Cluster.start({ nodes: size, encrypted: true });
  const used = () => [sum(cluster.nodes.map(processorTime)), sum(cluster.nodes.map(wakeUps)), linkBytes(cluster)];
  for (const [name, [args, count]] of Object.entries(RUNS)) {
    const before = used();
    const { stdout } = await promisify(execFile)(BIN, [
      "bench",
      ...args,
      "--json",
      "--url",
      cluster.nodes.map(({ url }) => url).join(","),
    ]);
    const [ms, woken, bytes] = used().map((now, nth) => (now - before[nth]) / count(JSON.parse(stdout)));
    print({
      [`${name}_cpu_ms`]: Number(ms.toFixed(2)),
      [`${name}_wake_ups`]: Number(woken.toFixed(1)),
      [`${name}_link_bytes`]: Math.round(bytes),
    });
  }
  await cluster.destroy();
}
process.exit(0);
