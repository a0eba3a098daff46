// Fixed steps in which a user loses a room. Random steps seldom come in these orders.
import { connect, goAway } from "./connection_steps.mjs";
import { removeUser } from "./operator_steps.mjs";

/// All devices have to be connected.
export async function endsOfAccess(world) {
  const [tenant] = world.tenants;
  const devicesOf = (user) => world.devices.filter((device) => device.tenant === tenant && device.account === user);
  const [[ada], [bob, bobsOther]] = ["ada", "bob"].map(devicesOf);
  const renew = (device, claims) => world.step(() => device.renew(claims));
  async function send(device, event, payload) {
    let ack;
    await world.step(async () => (ack = await device.request(event, payload, { noted: true })));
    return ack;
  }

  const room = "ends";
  for (const device of [ada, bob, bobsOther]) await renew(device, { rooms: ["*"] });
  await send(ada, "join", { room });
  const byOperator = () => world.step(() => removeUser(world, tenant, tenant.room(room), "bob"));
  for (const [only, end] of [
    [undefined, byOperator],
    ["session", byOperator],
    [undefined, () => send(bobsOther, "leave", { room })],
  ]) {
    await send(bob, "join", { room, only });
    await goAway(world, bob);
    const { id } = await send(ada, "message", { room, text: "before" });
    await end();
    await send(ada, "edit", { room, id, text: "after" });
    await send(ada, "react", { room, id, emoji: "👍", remove: false });
    await connect(world, bob);
  }

  // Going offline ends nothing.
  await send(bob, "join", { room });
  for (const device of [bob, bobsOther]) await goAway(world, device);
  const { id } = await send(ada, "message", { room, text: "before" });
  await send(ada, "edit", { room, id, text: "after" });
  for (const device of [bob, bobsOther]) await connect(world, device);

  // The token loses the first room. It keeps the second only for as long as the user is a member.
  await send(bob, "join", { room: "@ends" });
  await renew(bob, { rooms: ["@*"], read: [] });
  for (const name of [room, "@ends"]) {
    for (const event of ["history", "join", "leave", "join", "history"]) await send(bob, event, { room: name });
  }
}
