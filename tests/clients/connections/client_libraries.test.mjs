// Every client library returns after each transient ending, and is counted as back. The libraries are played by stand-ins, which
// follow `harness/profiles.mjs`. Each step has new clients, so that its failure names every library that it concerns.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { ProfileClient } from "../harness/profile_client.mjs";
import { PROFILES } from "../harness/profiles.mjs";
import { rollingRestart } from "../harness/rolling_restart.mjs";
import { newSecret, token } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const KEY = newSecret();
const tokenOf = (user, seconds) => token(KEY, { sub: user, rooms: ["*"], exp: Date.now() / 1000 + seconds });

/// One client of each profile, in one room. Their next connections go to `port`.
class Fleet {
  room = unique("room");
  posted = [];

  constructor(port) {
    this.port = port;
    this.clients = PROFILES.map((profile) => {
      const user = unique("user");
      return new ProfileClient(profile, { port: () => this.port, token: () => tokenOf(user, 3600) });
    });
  }

  /// Clients that have not failed. The others are reported at the end of the step.
  get working() {
    return this.clients.filter(({ failure }) => !failure);
  }

  /// Waits until `condition` holds for each client that has not failed.
  until(what, condition) {
    return eventually(what, () => {
      const pending = this.working.filter((client) => !condition(client));
      if (pending.length > 0)
        throw new Error(
          pending.map(({ profile, endings }) => `${profile.name}, last ending ${endings.at(-1)}`).join("; "),
        );
      return true;
    });
  }

  /// Joins the room. Each client also sends a message, which shows that its frames are understood.
  async join() {
    await this.until("all are connected", (client) => client.connected);
    for (const client of this.working) {
      client.emit("join", this.room);
      client.emit("message", { room: this.room, text: client.profile.name });
    }
    await this.until("all have sent a message", ({ messages, profile }) =>
      messages.some(({ text }) => text === profile.name),
    );
  }

  /// Posts a message as the server. It is long enough for a poll with it to be compressed.
  async post(node) {
    const response = await http(node.admin, `/v1/rooms/${this.room}/messages`, {
      method: "POST",
      body: { text: "long ".repeat(500) },
    });
    assert.ok(response.json?.id, response.text);
    this.posted.push(response.json.id);
    return response.json.id;
  }

  /// Waits until all have reconnected and get messages again. Clients that recover must have every posted message once.
  async expectBack(node) {
    await this.until("all are back", (client) => client.connected && client.readies.length > 1);
    const last = await this.post(node);
    await this.until("all get messages again", ({ messages }) => messages.some(({ id }) => id === last));
    for (const { profile, readies, messages } of this.working) {
      assert.equal(readies.at(-1).recovered, profile.recovers, profile.name);
      if (profile.recovers)
        assert.deepEqual(
          messages.filter(({ user }) => user === null).map(({ id }) => id),
          this.posted,
          profile.name,
        );
    }
  }
}

test(
  "client libraries",
  { timeout: 300_000 },
  withCluster({ auth: "jwt", start: false }, async ({ cluster, step, cleanup }) => {
    const keyFile = join(cluster.folder, "key");
    writeFileSync(keyFile, KEY);
    Object.assign(cluster.settings, { "jwt.keys": keyFile, "jwt.leeway": "0s" });
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    const haproxy = await Haproxy.start(cluster, { mode: "offered", bySid: false });
    cleanup(() => haproxy.close());
    const [one, two] = cluster.nodes;

    /// A step with a new fleet, which connects to `port`.
    const fleetStep = (name, port, body) =>
      step(name, async () => {
        const fleet = new Fleet(port);
        try {
          await body(fleet);
          assert.deepEqual(
            fleet.clients.filter(({ failure }) => failure).map(({ profile, failure }) => `${profile.name}: ${failure}`),
            [],
          );
        } finally {
          await Promise.all(fleet.clients.map((client) => client.disconnect()));
        }
      });
    const operate = async (node, action) => {
      const { status, text } = await http(node.admin, `/v1/${action}`, { method: "POST" });
      assert.ok(status < 300, `${action}: ${status} ${text}`);
    };

    await fleetStep("each connects through a balancer at its first attempt", haproxy.port, async (fleet) => {
      await fleet.join();
      for (const { profile, endings, pid } of fleet.working) {
        assert.deepEqual(endings, [], profile.name);
        if (String(profile.auth.csr) === "false") assert.equal(pid, undefined, `${profile.name}: has a pid`);
      }
    });

    await fleetStep("rolling-restart and the dashboard count each as back", haproxy.port, async (fleet) => {
      await fleet.join();
      const report = JSON.parse(await rollingRestart(cluster, "--json"));
      await cluster.allReady();
      await fleet.expectBack(one);
      const { deploy } = await cluster.admin(one, "/v1/cluster");
      const counts = ({ moved, recovered, lost, away }) => ({ moved, recovered, lost, away });
      const returns = fleet.clients.reduce((sum, { readies }) => sum + readies.slice(1).length, 0);
      assert.deepEqual(counts(deploy), { moved: returns, recovered: returns, lost: 0, away: 0 });
      assert.deepEqual(counts(report), counts(deploy));
      assert.deepEqual(report.gap_ms, deploy.gap_ms);
    });

    await fleetStep("each returns when its token expires", haproxy.port, async (fleet) => {
      await fleet.join();
      for (const client of fleet.working) client.emit("moim:token", { token: tokenOf(client.readies[0].user, 3) });
      await fleet.expectBack(one);
    });

    await fleetStep(
      "each returns after a drain, although it first retries at the drained node",
      one.client,
      async (fleet) => {
        await fleet.join();
        await operate(one, "drain");
        await fleet.until("all were disconnected, and then rejected", ({ endings }) => endings.length >= 2);
        await fleet.post(two);
        fleet.port = two.client;
        await fleet.expectBack(two);
      },
    );

    await fleetStep("each retries until its node is ready", one.client, async (fleet) => {
      await fleet.until("all were rejected twice", ({ endings }) => endings.length >= 2);
      await operate(one, "undrain");
      await fleet.join();
    });

    const leader = await cluster.leader();
    const [victim] = cluster.others(leader);
    await fleetStep("each returns after kill -9", victim.client, async (fleet) => {
      await fleet.join();
      await victim.kill9();
      await fleet.until("all are disconnected", ({ endings }) => endings.length > 0);
      await fleet.post(leader);
      fleet.port = leader.client;
      // A killed process sends no close frame. A library that needs one reconnects at its ping timeout, which the test skips.
      for (const client of fleet.clients) if (client.failure === "waits after tcpEnd") client.connect();
      await fleet.expectBack(leader);
    });
  }),
);
