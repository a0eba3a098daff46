// The cluster, the devices and the model, which advance together one step at a time.
//
// A step ends with a barrier, so that a missing event is known without a timeout. The operator sends a message in a namespace of its
// own, and each node reports it in `/v1/events`: all nodes have then applied the step. Each client then requests `blocks`, whose ack
// "arrives after all events up to that position".
import assert from "node:assert/strict";
import { Client } from "../../harness/client.mjs";
import { http } from "../../harness/http.mjs";
import { token } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";
import { checkCache, checkEvents } from "./checks.mjs";
import { Device } from "./device.mjs";
import { Feed } from "./feed.mjs";
import { pairUp } from "./match.mjs";
import { Tenant } from "./model.mjs";

export const USERS = ["ada", "bob", "cy"];
export const TENANTS = ["/a", "/b"];
const BARRIER = "barrier";

export class World {
  feeds = new Map();
  triedRows = new Set();
  focus = null; // { tenant, room } that the draws prefer

  constructor({ cluster, verdict, random, key, limits }) {
    Object.assign(this, { cluster, verdict, random, key });
    this.tenants = TENANTS.map((ns) => new Tenant(ns, limits));
    this.devices = this.tenants.flatMap((tenant) => [
      ...USERS.flatMap((user) => [1, 2].map((number) => new Device(this, tenant, user, number))),
      new Device(this, tenant),
    ]);
  }

  get connected() {
    return this.devices.filter(({ connected }) => connected);
  }

  async start() {
    await this.post(`/v1/users/${BARRIER}/join`, { room: BARRIER });
    await this.openFeeds(this.cluster.nodes);
  }

  async openFeeds(nodes) {
    // A node that is still catching up would report earlier steps again.
    for (const node of this.cluster.nodes)
      await eventually(`a quorum at ${node.name}`, () =>
        this.cluster.admin(node, "/v1/rooms?consistency=linearizable"),
      );
    for (const node of nodes) this.feeds.set(node, await Feed.open(node));
    const id = await this.barrier();
    for (const node of nodes) await this.feeds.get(node).until(id);
  }

  async post(path, body) {
    const { status, text, json } = await http(this.cluster.nodes[0].admin, path, { method: "POST", body });
    assert.equal(status, 200, `POST ${path}: ${text}`);
    return json;
  }

  async barrier() {
    return (await this.post(`/v1/rooms/${BARRIER}/messages`, { text: "" })).id;
  }

  /// Waits until the node has written the read marks that it has now: a later mark is in the same batch or in a later one.
  async marksWritten(node) {
    const user = `${BARRIER}-${node.name}`;
    const client = await Client.ready(node.url, { auth: { token: token(this.key, { sub: user, rooms: [BARRIER] }) } });
    await client.ok("join", BARRIER);
    const { id } = await client.ok("message", { room: BARRIER, text: "" });
    await client.ok("read", { room: BARRIER, id });
    await client.next("moim:read");
    client.close();
  }

  /// Waits until the cluster has noticed each lost connection, and until each user without one is offline.
  async presenceSettled() {
    for (const tenant of this.tenants) {
      const rows = (list) => this.cluster.list(this.cluster.nodes[0], `/v1/${list}?ns=${tenant.ns}`, list);
      const users = [...tenant.sessions].filter(({ connected }) => connected).map(({ user }) => user);
      await eventually(
        "lost connections",
        async () => (await rows("sids")).filter(({ attached }) => attached).length === users.length,
        { every: 5 },
      );
      await eventually("offline users", async () =>
        (await rows("users")).every(({ user, online }) => !online || users.includes(user)),
      );
      for (const user of tenant.users.keys()) if (!users.includes(user)) tenant.setOnline(user, false);
    }
  }

  /// Runs `action`, and checks everything that follows from it.
  async step(action) {
    const { verdict, tenants, devices } = this;
    verdict.step += 1;
    for (const tenant of tenants) tenant.step = verdict.step;
    const before = tenants.flatMap((tenant) => tenant.visibility());
    await action();
    for (const tenant of tenants) tenant.deleteUnusedProfiles();
    const unannounced = [];
    for (const { session, room } of tenants.flatMap((tenant) => tenant.announceVisibility(before))) {
      const device = devices.find((each) => each.session === session);
      device.cache.invalidate(room.name, { messages: false });
      unannounced.push(device);
    }

    const id = await this.barrier();
    for (const tenant of tenants) tenant.noteAccess(id);
    const due = tenants.flatMap(({ feed }) => feed.splice(0));
    for (const [node, feed] of this.feeds) {
      const events = (await feed.until(id)).filter(({ data }) => data.room !== BARRIER);
      verdict.events("/v1/events", node.name, pairUp(events, due));
    }
    await Promise.all(this.connected.map((device) => device.request("blocks", {})));
    for (const device of this.connected) checkEvents(device, verdict);
    await Promise.all(devices.filter(({ session }) => session).map((device) => checkCache(device, verdict)));
    // A device hears nothing of a shared room that is large, muted or beyond its token. The store's manual names this limit.
    for (const { checkedStore } of unannounced) checkedStore.store.refresh();
    await Promise.all(this.connected.map((device) => device.checkedStore.check(device, verdict)));
  }
}
