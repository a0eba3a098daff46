// Programs that are made with the library, as three nodes behind a balancer. They come from `cargo test` or
// `cargo build --examples`.
import { fileURLToPath } from "node:url";
import { withCluster } from "./cluster.mjs";
import { Haproxy } from "./haproxy.mjs";

export const BUILT = process.env.MOIM_TEST_EXAMPLES ?? fileURLToPath(new URL("../../../target/debug/examples", import.meta.url));
const QUICK = { "drain.delay": "50ms", "drain.window": "100ms" };

/// A test body that gets three nodes of the program `name`, and the balancer in front of them.
export function withProgram(name, { settings } = {}, body) {
  return withCluster({ program: `${BUILT}/${name}`, settings: { ...QUICK, ...settings } }, async (given) => {
    const balancer = await Haproxy.start(given.cluster);
    given.cleanup(() => balancer.close());
    await body({ ...given, balancer });
  });
}

/// A test body that gets nodes of `tests/library/port.rs`. `keep` is "events", "connections" or empty.
export function withPort({ nodes, settings, keep = "" }, body) {
  return withCluster({ program: `${BUILT}/port`, nodes, settings: { ...QUICK, ...settings }, start: false }, async (given) => {
    for (const node of given.cluster.nodes) Object.assign(node, { env: { KEEP: keep } }).start();
    await given.cluster.allReady();
    await body(given);
  });
}

/// Restarts one node after another.
export async function restartEach({ cluster, balancer }, nodes = cluster.nodes) {
  for (const node of nodes) await cluster.restart(node, [balancer]);
}

/// Does `act(0)`, `act(1)` and so on, one after another, for as long as `meanwhile` takes, and at least `least` times.
/// Returns their number.
export async function during(meanwhile, act, least) {
  let over = false;
  const end = meanwhile.finally(() => (over = true));
  end.catch(() => {}); // reported below
  let n = 0;
  for (; !over || n < least; n++) await act(n);
  await end;
  return n;
}
