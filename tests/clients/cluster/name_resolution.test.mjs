// Nodes and backends that are known by name: a name server that is slow or dead stops nothing, and a name may get another address.
//
// `harness/name_server.c` replaces the resolver through LD_PRELOAD, so the binary must be dynamically linked.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { existsSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { ISSUER, SigningKey } from "../deploy/support/services.mjs";
import { Backend } from "../harness/backend.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { stayed, upgrade } from "../harness/in_place.mjs";
import { NameServer } from "../harness/name_server.mjs";
import { SignedBackend } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

const room = "lobby";
/// Longer than the timeout of a handshake between nodes.
const SLOW_LOOKUP_MS = 2500;

const failingLookups = async (node) =>
  Number((await http(node.admin, "/metrics")).text.match(/^moim_name_lookups_failing (\d+)/m)[1]);
const warningsOf = async (cluster, node) =>
  (await cluster.admin(node, "/v1/cluster")).nodes.find(({ name }) => name === node.name).warnings;
const isAboutLookups = (warning) => warning.includes("name resolution");

/// The application's services, each under its own name. They close every connection, so that each request needs an address.
class NamedServices {
  static async start(folder, names) {
    const services = Object.assign(new NamedServices(), { folder, names });
    [services.backend, services.keyServer, services.hook] = [
      await SignedBackend.start(folder),
      await Backend.start(),
      await Backend.start(),
    ];
    services.servers = [services.backend, services.keyServer, services.hook].map(({ server }) => server);
    for (const server of services.servers)
      server.prependListener("request", (_, response) => response.setHeader("connection", "close"));
    services.keyServer.answer = () => ({ status: 200, body: services.key.jwks });
    services.rotateKey();
    return services;
  }

  /// The settings of a node with this `auth`. Afterwards `hosts` has the names in them.
  settings(auth) {
    this.hosts = [];
    const named = (host, { url }) => {
      this.hosts.push(this.names.register(host));
      return url.replace("127.0.0.1", this.hosts.at(-1));
    };
    return {
      ...(auth === "hook"
        ? { "hook.url": named("hook", this.hook) }
        : { "jwt.keys": named("keys", this.keyServer), "jwt.plain-http": true, "jwt.issuer": ISSUER }),
      "backend.url": named("backend", this.backend),
      "webhook.url": named("webhook", this.backend),
      "backend.check": "message,react",
      "backend.secret-file": this.backend.secretFile,
      "hook.timeout": "60s",
    };
  }

  /// Publishes another key, which a node has to fetch for the next client.
  rotateKey() {
    this.key = new SigningKey(this.folder, "login");
  }

  /// Moves all services to another address. They keep their ports.
  async moveTo(address) {
    for (const server of this.servers) {
      const { port } = server.address();
      server.close().closeAllConnections();
      await once(server.listen(port, address), "listening");
    }
    for (const host of this.hosts) this.names.write(host, address);
  }

  /// Connects a member of the room. It has a token for `jwt`, and a name for the hook.
  async member(node) {
    const user = unique("user");
    const client = await Client.ready(node.url, {
      user,
      auth: { name: user, token: this.key.sign(user, { exp: Date.now() / 1000 + 3600 }) },
    });
    await eventually(`${node.name} takes a join`, () => client.ok("join", room));
    return client;
  }

  /// Sends a message, and waits until it has been checked, stored, and delivered to the webhook.
  async expectMessageFrom(client) {
    const message = { room, text: unique("text"), mid: unique("mid") };
    await eventually("a message is stored", async () => (await client.request("message", message)).ok);
    assert.ok(this.backend.requests.some(({ type, text }) => type === "check" && text === message.text));
    await eventually("the webhook has the message", () =>
      this.backend.dataOf("message").some(({ text }) => text === message.text),
    );
  }

  close() {
    for (const server of this.servers) server.close().closeAllConnections();
  }
}

/// A test body that gets nodes which know each other and their `services` by name, and their name server `names`. Like containers,
/// the nodes have one peer port and an address each. `place(node, address)` gives a node another one for its next start.
function withNames({ nodes = 3, auth = "jwt", delay = 0 }, body) {
  return withCluster({ nodes, auth, encrypted: true, start: false }, async (given) => {
    const { cluster, cleanup } = given;
    const names = await NameServer.start(cluster.folder);
    const services = await NamedServices.start(cluster.folder, names);
    cleanup(() => services.close());
    Object.assign(cluster.settings, services.settings(auth));
    const port = cluster.nodes[0].peer;
    function place(node, address) {
      Object.assign(node, { address, host: names.register(node.name, address), env: names.env });
      node.addresses = { peer: `${address}:${port}`, "advertise-peer": `${node.host}:${port}` };
    }
    cluster.nodes.forEach((node, nth) => place(node, `127.0.0.${11 + nth}`));
    cluster.join = cluster.nodes.map(({ addresses }) => addresses["advertise-peer"]);
    names.delay(delay);
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await body({ ...given, names, services, place });
    assert.deepEqual(names.overlappingNames(), [], "a process has at most one pending look-up of a name");
  });
}

/// Waits until each node has resolved the names of the other nodes and of its URLs, although it has not needed all of them.
async function allNamesAreResolved({ cluster, names, services }) {
  for (const node of cluster.nodes) {
    for (const host of [...services.hosts, ...cluster.others(node).map(({ host }) => host)]) {
      await eventually(`${node.name} resolves ${host}`, () => names.resolvedBy(node.pid).has(host));
    }
  }
}

const addressFile = (node) => join(node.data, "addresses");

function addressesAreSaved(node, hosts) {
  const isSaved = (host) => existsSync(addressFile(node)) && readFileSync(addressFile(node), "utf8").includes(host);
  return eventually(`${node.name} has saved the addresses`, () => hosts.every(isSaved));
}

for (const fault of ["hang", "fail"]) {
  test(
    `the chat survives its leader while look-ups ${fault}`,
    withNames({}, async (given) => {
      const { cluster, names, services, step } = given;
      await allNamesAreResolved(given);
      const leader = await cluster.leader();
      const survivors = cluster.others(leader);
      const clients = await Promise.all(survivors.map((node) => services.member(node)));
      names[fault]();
      await leader.kill9();

      await step("messages are checked, stored and delivered to the webhook", async () => {
        for (const client of clients) await services.expectMessageFrom(client);
      });

      await step("a new key is fetched", async () => {
        services.rotateKey();
        await services.member(survivors[0]);
      });

      await step("the status and a metric name the cause", async () => {
        const node = await cluster.leader(survivors[0]);
        const warning = await eventually("a warning", async () =>
          (await warningsOf(cluster, node)).find(isAboutLookups),
        );
        assert.match(warning, /\b\w+\.moim\.test\b/);
        await eventually("the metric", () => failingLookups(node));
        const status = await moim(["status", ...adminOf(node)]);
        assert.match(status, /name resolution/);
        assert.doesNotMatch(status, /MTU/);
      });

      await step("the warning ends when look-ups work again", async () => {
        names.heal();
        for (const node of survivors) {
          await eventually(
            `${node.name} has no warning`,
            async () => !(await warningsOf(cluster, node)).some(isAboutLookups),
          );
          await eventually(`${node.name} counts no name`, async () => (await failingLookups(node)) === 0);
        }
      });
    }),
  );
}

test(
  "a node keeps its addresses while look-ups hang",
  withNames({}, async (given) => {
    const { cluster, names, services, step } = given;
    await allNamesAreResolved(given);
    const [upgraded, restarted] = cluster.others(await cluster.leader());
    for (const node of [upgraded, restarted])
      await addressesAreSaved(node, [...services.hosts, ...cluster.others(node).map(({ host }) => host)]);
    const client = await services.member(upgraded);
    names.hang();

    await step("in an upgrade in place", async () => {
      assert.deepEqual(await upgrade(upgraded), [1, 0]);
      await services.expectMessageFrom(client);
      stayed(client);
      await services.member(upgraded);
    });

    await step("in a restart", async () => {
      await cluster.restart(restarted);
      await services.expectMessageFrom(await services.member(restarted));
    });
  }),
);

test(
  "nodes are found at a new address",
  withNames({}, async ({ cluster, services, place, step }) => {
    async function expectServing(nodes) {
      for (const node of nodes) node.start();
      await cluster.allReady();
      for (const node of nodes) await services.expectMessageFrom(await services.member(node));
      await cluster.stateHashes();
    }

    await step("one that no node had before", async () => {
      const node = await cluster.leader();
      await node.kill9();
      place(node, "127.0.0.21");
      await expectServing([node]);
    });

    await step("one that another node had before", async () => {
      const nodes = cluster.others(await cluster.leader());
      await Promise.all(nodes.map((node) => node.kill9()));
      const swapped = nodes.map(({ address }) => address).reverse();
      nodes.forEach((node, nth) => place(node, swapped[nth]));
      await expectServing(nodes);
    });
  }),
);

test(
  "nodes that start while look-ups are slow form a cluster",
  withNames({ delay: SLOW_LOOKUP_MS }, async ({ cluster, services }) => {
    await services.expectMessageFrom(await services.member(await cluster.follower()));
  }),
);

test(
  "the hook and the backend",
  withNames({ nodes: 1, auth: "hook" }, async (given) => {
    const {
      cluster: {
        nodes: [node],
      },
      names,
      services,
      step,
    } = given;
    await allNamesAreResolved(given);

    await step("are reached while look-ups hang", async () => {
      names.hang();
      await services.expectMessageFrom(await services.member(node));
    });

    await step("are found at a new address", async () => {
      await services.moveTo("127.0.0.2");
      names.heal();
      await services.expectMessageFrom(await services.member(node));
    });
  }),
);

test(
  "the backlog does not go to a saved address while look-ups are slow",
  withNames({ nodes: 1 }, async (given) => {
    const { cluster, names, services, cleanup } = given;
    const [node] = cluster.nodes;
    await addressesAreSaved(node, services.hosts);
    // The node does not learn of the move, so the message stays in the backlog.
    names.fail();
    await services.moveTo("127.0.0.2");
    await http(node.admin, `/v1/rooms/${room}/messages`, { method: "POST", body: { text: "backlog" } });
    await node.kill9();

    const stranger = createServer((_, response) => response.end());
    cleanup(() => stranger.close().closeAllConnections());
    await once(stranger.listen(services.backend.server.address().port, "127.0.0.1"), "listening");
    names.heal();
    names.delay(SLOW_LOOKUP_MS * 2);
    node.start();
    await eventually("the backend has the backlog", () =>
      services.backend.dataOf("message").some(({ text }) => text === "backlog"),
    );
  }),
);

test(
  "no second cluster begins while look-ups fail",
  withNames({}, async (given) => {
    const { cluster, names, step } = given;
    const [node, backup] = [await cluster.follower(), join(cluster.folder, "backup")];
    await moim(["backup", backup, ...adminOf(node)]);
    await addressesAreSaved(
      node,
      cluster.others(node).map(({ host }) => host),
    );
    await node.kill9();
    names.fail();
    const refusal = (...args) => moim(args, { code: 3, env: names.env });

    await step("by a restore", async () => {
      const old = cluster.join.join();
      assert.match(
        await refusal("restore", backup, "--data", join(cluster.folder, "restored"), "--join", old),
        /name resolution of .* fails/,
      );
    });

    await step("by a recovery", async () => {
      const recover = () => refusal("node", "recover", "--data", node.data, "--force");
      assert.match(await recover(), /is up and is a voter/);
      rmSync(addressFile(node));
      assert.match(await recover(), /name resolution of .* fails/);
    });

    await step("and a name that does not exist gets a warning", async () => {
      names.heal();
      const args = ["restore", backup, "--data", join(cluster.folder, "restored"), "--join", "mistyped.moim.test:3200"];
      assert.match(await moim(args, { env: names.env }), /the host name in mistyped.moim.test:3200 does not exist/);
    });
  }),
);
