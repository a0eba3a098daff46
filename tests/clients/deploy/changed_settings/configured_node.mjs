// A node whose settings are all in its file, and the operator who follows its admin port through a change.
import { readFileSync } from "node:fs";
import { once } from "node:events";
import http from "node:http";
import https from "node:https";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { Command } from "../support/command.mjs";
import { address } from "../support/deployment.mjs";
import { SupervisedNode } from "../support/supervised_node.mjs";
import { BIN, withCluster } from "../../harness/cluster.mjs";
import { SignedBackend } from "../../harness/signed_backend.mjs";
import { PATIENCE, eventually } from "../../harness/wait.mjs";

/// No test here cuts a node off, so a stall of a busy machine must not count as that.
const SETTINGS = { "drain.delay": "0s", "drain.window": "100ms", "node.isolation": "40s" };

export class ConfiguredNode extends SupervisedNode {
  supervised = false;
  /// `{ token, tokenFile, ca }` if the admin port needs a token and TLS.
  operator;
  #commands = 0;

  /// `node` has the fields `cluster`, `name`, `client`, `admin` and `peer`.
  constructor(node, settings) {
    super(node);
    const own = {
      name: this.name,
      data: this.data,
      client: address(this.client),
      admin: address(this.admin),
      peer: address(this.peer),
    };
    this.install(BIN);
    this.configure({ ...own, ...SETTINGS, ...settings });
  }

  get clientUrl() {
    return `${this.settings["tls.cert"] ? "https" : "http"}://${this.settings.client}`;
  }

  get adminUrl() {
    return `${this.operator ? "https" : "http"}://${this.settings.admin}`;
  }

  /// The node's own row in `GET /v1/cluster`.
  async row() {
    const { token, ca } = this.operator ?? {};
    const secured = this.operator && { ca: readFileSync(ca), headers: { authorization: `Bearer ${token}` } };
    const options = { agent: false, signal: AbortSignal.timeout(PATIENCE), ...secured };
    const [response] = await once((secured ? https : http).get(`${this.adminUrl}/v1/cluster`, options), "response");
    const { node, nodes } = await json(response);
    return nodes.find(({ name }) => name === node);
  }

  async ready() {
    await eventually(`${this.name} is ready`, async () => !this.running || (await this.row()).ready);
    if (!this.running) throw new Error(`${this.name} has ended:\n${this.log().slice(-2000)}`);
  }

  /// Starts `moim ARGS` for the admin port at `url`.
  run(args, url = this.adminUrl) {
    const credentials = this.operator
      ? ["--admin-token-file", this.operator.tokenFile, "--admin-ca", this.operator.ca]
      : [];
    return new Command(
      [...args, "--admin", url, ...credentials],
      join(this.cluster.folder, `${this.name}-command${++this.#commands}`),
    );
  }

  /// Writes these changes to the settings file, and starts `moim upgrade`.
  reload(changes) {
    const url = this.adminUrl;
    this.configure(changes);
    return this.run(["upgrade"], url);
  }
}

/// A test body that gets running `nodes` of this kind, with `auth = "open"` unless `settings` say otherwise. `settings` may be a function
/// of the cluster's folder. `start: false` leaves the start to the test.
export function withConfiguredNodes({ nodes = 1, settings = {}, start = true }, body) {
  return withCluster({ nodes, start: false }, async (given) => {
    const { cluster } = given;
    const formation = nodes > 1 && { join: cluster.join, expect: nodes };
    const common = {
      auth: "open",
      ...formation,
      ...(typeof settings === "function" ? settings(cluster.folder) : settings),
    };
    cluster.nodes = cluster.nodes.map((node) => new ConfiguredNode(node, common));
    if (start) {
      for (const node of cluster.nodes) node.start();
      await cluster.allReady();
    }
    await body({ ...given, nodes: cluster.nodes });
  });
}

/// A test body that gets one running `node`, and the `backend` to which it forwards `search`.
export function withSearchBackend(body) {
  return withConfiguredNodes({ start: false }, async ({ cluster, nodes: [node], cleanup }) => {
    const backend = await SignedBackend.start(cluster.folder);
    cleanup(() => backend.close());
    node.configure({
      "backend.url": backend.url,
      "backend.forward": ["search"],
      "backend.secret-file": [backend.secretFile],
      "hook.timeout": "1m",
    });
    node.start();
    await node.ready();
    await body({ node, backend });
  });
}
