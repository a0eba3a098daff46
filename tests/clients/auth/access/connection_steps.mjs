// Steps in which clients come and go, and nodes stop.
import { http } from "../../harness/http.mjs";
import { eventually } from "../../harness/wait.mjs";
import * as draw from "./draws.mjs";

export const connect = (world, device) =>
  world.step(async () => {
    const former = device.session;
    if (!former) device.useClaims(draw.claims(world));
    await device.connect(world.random.pick(world.cluster.nodes));
    // The session that was not recovered may end after the `ready` of the new one.
    if (former && !device.recovered) await world.presenceSettled();
  });

/// Waits until these clients have lost their connections.
export async function disconnected(devices) {
  for (const { name, client, session } of devices) {
    await eventually(`${name} disconnected`, () => client.socket.disconnected, { every: 2 });
    session.connected = false;
  }
}

/// A device loses its connection. It returns with a token that has `claims`, if these are given, and that decides what is replayed.
export const goAway = (world, device, claims) =>
  world.step(async () => {
    world.verdict.note(`${device.name} loses its connection`);
    device.client.dropTransport();
    await disconnected([device]);
    if (claims) device.useClaims(claims);
    await world.presenceSettled();
  });

/// Stops nodes with `term` or `kill9`, and starts them again. Their clients then return one by one.
async function restart(world, nodes, how) {
  const { cluster, random, verdict } = world;
  const devices = world.connected.filter(({ session }) => nodes.some(({ name }) => name === session.node));
  await world.step(async () => {
    const snapshot = random.chance(0.5);
    verdict.note(
      `${how} of ${nodes.map(({ name }) => name)}${snapshot ? " after a snapshot" : ""}, with ${devices.map(({ name }) => name)}`,
    );
    if (snapshot) for (const node of nodes) await http(node.admin, "/v1/snapshot", { method: "POST" });
    await Promise.all(nodes.map((node) => node[how]()));
    await disconnected(devices);
    for (const node of nodes) node.start();
    await cluster.allReady();
    await world.openFeeds(nodes);
    await world.presenceSettled();
  });
  for (const device of devices) if (random.chance(0.7)) await connect(world, device);
}

export const CONNECTION_STEPS = {
  async away(world) {
    const device = draw.device(world);
    if (!device) return;
    await goAway(world, device, world.random.chance(0.25) && draw.claims(world));
    return device;
  },

  /// A device that is away abandons its session. A guest does not, because it would stay in its rooms until `session.ttl`.
  async close(world) {
    const device = draw.device(world, ({ connected, session, account }) => connected || (session && account));
    if (!device) return;
    await world.step(async () => {
      world.verdict.note(`${device.name} closes`);
      if (!device.connected) device.tenant.abandoned.push(device.session);
      device.close();
      await world.presenceSettled();
    });
  },

  async connect(world) {
    const device = draw.device(world, ({ connected }) => !connected);
    if (device) await connect(world, device);
  },

  restart: (world) => restart(world, [world.random.pick(world.cluster.nodes)], "term"),
  kill: (world) => restart(world, [world.random.pick(world.cluster.nodes)], "kill9"),
  killAll: (world) => restart(world, world.cluster.nodes, "kill9"),
};
