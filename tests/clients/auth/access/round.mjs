// One seed on a cluster of its own. The oracle (`table`, `model`, `messages`, `views`, `requests`, `replay`) is written from the
// manuals alone: change it when they change, never to follow the server.
import { execFileSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { BIN, withCluster } from "../../harness/cluster.mjs";
import { rng } from "../../harness/rng.mjs";
import { newSecret } from "../../harness/tokens.mjs";
import { CLIENT_STEPS, crowd, tryNewRows } from "./client_steps.mjs";
import { CONNECTION_STEPS, connect } from "./connection_steps.mjs";
import { DEFAULT_RIGHTS } from "./device.mjs";
import * as draw from "./draws.mjs";
import { endsOfAccess } from "./ends_of_access.mjs";
import { OPERATOR_STEPS } from "./operator_steps.mjs";
import { receives } from "./table.mjs";
import { Aborted, Verdict } from "./verdict.mjs";
import { TENANTS, World } from "./world.mjs";

const STEPS = { ...CLIENT_STEPS, ...CONNECTION_STEPS, ...OPERATOR_STEPS, busyGap };
const WEIGHTS = {
  join: 12,
  leave: 8,
  message: 16,
  direct: 7,
  edit: 4,
  delete: 6,
  react: 7,
  block: 3,
  look: 8,
  race: 4,
  read: 0.8,
  renew: 3,
  away: 2,
  busyGap: 3,
  close: 0.6,
  connect: 4,
  addUser: 3,
  removeUser: 2,
  post: 2,
  deleteMessage: 1,
  deleteReactions: 1,
  deleteRoom: 0.8,
  disconnectUser: 0.1,
  deleteUser: 0.4,
};

/// Two of four consecutive seeds trim histories, and two have large rooms.
const limitsOf = (seed) => ({ historySize: seed & 1 ? 4 : 1000, presenceLimit: seed & 2 ? 2 : 1000 });

/// A release without receipts does not know `all`, and should fail for its faults and not for a setting.
const abilities = () =>
  execFileSync(BIN, ["serve", "--help"]).includes("receipts") ? "all" : "edit,delete,react,read,direct";

const settingsOf = ({ historySize, presenceLimit }) => ({
  can: abilities(),
  namespaces: ["/", ...TENANTS],
  relay: "cursor",
  "user-info": "info",
  "jwt.guests": true,
  "rights.rooms": DEFAULT_RIGHTS.rooms,
  "rights.read": DEFAULT_RIGHTS.read,
  "history.size": historySize,
  "presence.limit": presenceLimit,
  "presence.grace": "10ms",
  "drain.delay": "10ms",
  "drain.window": "100ms",
  // Nothing ends by itself, however slow the machine is.
  "session.ttl": "1h",
  "mid.window": "1h",
  "node.timeout": "60s",
  "node.isolation": "120s",
});

/// A device is away while much happens in one of its rooms.
async function busyGap(world) {
  const { random } = world;
  const device = !world.focus && (await STEPS.away(world));
  if (!device) return;
  world.focus = { tenant: device.tenant, room: draw.room(world, device.session, 1) };
  for (let left = 4 + random.below(20); left > 0; left--)
    await STEPS[random.weighed({ ...WEIGHTS, message: 30, connect: 1 })](world);
  world.focus = null;
  if (!device.connected) await connect(world, device);
}

/// One room gets more messages than a small history keeps.
async function fillRoom(world) {
  const { tenant, session } = world.devices.find(
    (each) => each.connected && each.tenant.allRooms().some((room) => receives(each.session, room)),
  );
  world.focus = { tenant, room: draw.room(world, session, 1) };
  for (let left = 25; left > 0; left--) await STEPS.post(world);
  world.focus = null;
}

async function run(world, draws, planned) {
  const connectAll = async () => {
    for (const device of world.devices) if (!device.connected) await connect(world, device);
  };
  await world.start();
  await connectAll();
  for (const name of [undefined, ...planned]) {
    if (name) await STEPS[name](world);
    for (let i = 0; i < draws / (planned.length + 1); i++) {
      await STEPS[world.random.weighed(WEIGHTS)](world);
      await tryNewRows(world);
    }
  }
  await connectAll();
  await crowd(world);
  await endsOfAccess(world);
  await fillRoom(world);
  await world.cluster.stateHashes();
}

/// A test body. `planned` names rare steps, such as those that stop nodes, which are spread evenly among the `draws`. `counts` gets what was exercised.
export function round({ seed, draws, planned, counts = new Map() }) {
  const limits = limitsOf(seed);
  return withCluster({ auth: "jwt", settings: settingsOf(limits), start: false }, async ({ cluster, t }) => {
    const key = newSecret();
    cluster.settings["jwt.keys"] = join(cluster.folder, "jwt.secret");
    writeFileSync(cluster.settings["jwt.keys"], key);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();

    const verdict = new Verdict(seed, counts);
    try {
      await run(new World({ cluster, verdict, random: rng(seed, "access"), key, limits }), draws, planned);
    } catch (error) {
      if (!(error instanceof Aborted)) verdict.fault("error", error.message);
    }
    t.diagnostic(`${verdict.step} steps with ${JSON.stringify(limits)}`);
    verdict.conclude(join(cluster.folder, "steps.txt"));
  });
}
