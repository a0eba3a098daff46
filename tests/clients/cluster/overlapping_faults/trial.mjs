// One cluster through rounds of overlapping faults. The seed fixes the faults and their order, but not the scheduling of the processes.
import { rng } from "../../harness/rng.mjs";
import { withBackend } from "../../harness/signed_backend.mjs";
import { AdminTls } from "./admin_tls.mjs";
import { chooseTargets, planRounds } from "./plan.mjs";
import { System } from "./system.mjs";
import { NAMESPACES } from "./workers.mjs";

const SETTINGS = {
  "workers.namespaces": NAMESPACES.join(),
  "node.timeout": "2s",
  "ping.interval": "2s",
  "ping.timeout": "8s",
  // No limit may explain a missing message or a refused recovery.
  "history.size": 1_000_000,
  "history.bytes": "1GiB",
};
/// Most messages by which a fault begins later than its round.
const OFFSET_MESSAGES_MAX = 6;

async function round(system, faults, random) {
  const targets = await chooseTargets(faults, system, random);
  await Promise.all(
    faults.map(async ({ inject }, index) => {
      const target = { ...targets[index], random: rng(random.below(2 ** 32)) };
      await system.progress(random.below(OFFSET_MESSAGES_MAX + 1));
      await inject(system, target);
    }),
  );
  await system.healed();
}

async function run(context, { seed, passes }, workerConfig) {
  const { t } = context;
  const system = await System.start(context, seed, workerConfig);
  const rounds = Array.from({ length: passes }, (_, pass) => planRounds(rng(seed, "plan", pass))).flat();
  for (const [index, faults] of rounds.entries()) {
    t.diagnostic(
      `seed ${seed}, round ${index + 1} at ${new Date().toISOString()}: ${faults.map(({ name }) => name).join(" + ")}`,
    );
    system.workers.resume();
    await round(system, faults, rng(seed, "round", index));
  }
  await system.workers.deployUnnoticed();
  await system.finish();
  t.diagnostic(JSON.stringify({ messages: system.chat.messages.length, ...system.workers.counts }));
}

/// A test body. Each of its `passes` has every fault once. The workers have `option`, and with `tls` their links are encrypted.
export const trial =
  ({ seed, passes, option, tls }) =>
  (t) => {
    const adminTls = tls ? new AdminTls(t) : undefined;
    return withBackend({ links: true, settings: { ...SETTINGS, ...adminTls?.settings } }, async (context) => {
      await run(context, { seed, passes }, { option, env: await adminTls?.openTunnels(context) });
    })(t);
  };
