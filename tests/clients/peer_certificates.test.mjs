// Certificates of an operator's own authority between nodes: introduced in two rolling restarts under load, and then renewed.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { withCluster } from "./harness/cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { skipWithout } from "./harness/installed.mjs";
import { Load } from "./harness/load.mjs";
import { eventually } from "./harness/wait.mjs";

/// Makes a certificate and its key in `folder`, signed by `by` or by itself.
function certificate(folder, name, by) {
  const file = (end) => join(folder, end);
  const args = ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2", "-subj", `/CN=${name}`];
  args.push("-keyout", file(`${name}.key`), "-out", file(`${name}.pem`));
  if (by) args.push("-CA", file(`${by}.pem`), "-CAkey", file(`${by}.key`), "-addext", "basicConstraints=critical,CA:FALSE");
  const { status, stderr } = spawnSync("openssl", args, { encoding: "utf8" });
  assert.equal(status, 0, stderr);
}

test("nodes begin to demand certificates from each other, and clients lose nothing", { skip: skipWithout("openssl") },
  withCluster({ trace: true }, async ({ cluster, step, cleanup }) => {
    const file = (name) => join(cluster.folder, name);
    certificate(cluster.folder, "authority");
    for (const { name } of cluster.nodes) certificate(cluster.folder, name, "authority");

    await step("first each shows its own, then each demands them", async () => {
      const haproxy = await Haproxy.start(cluster);
      cleanup(() => haproxy.close());
      const load = await Load.start({ urls: [haproxy.url], clients: 12, rooms: 4, rate: 20 });
      cleanup(() => load.close());
      const steps = [
        ({ name }) => ({ MOIM_PEER_TLS_CERT: file(`${name}.pem`), MOIM_PEER_TLS_KEY: file(`${name}.key`) }),
        () => ({ MOIM_PEER_TLS_CA: file("authority.pem") }),
      ];
      for (const settings of steps) {
        for (const node of cluster.nodes) {
          Object.assign(node.env, settings(node));
          await cluster.restart(node, [haproxy]);
        }
      }
      assert.deepEqual(await load.finish({ demand: { reconnects: 24 } }), []);
      await cluster.stateHashes();
    });

    await step("the authority is replaced while the nodes run", async () => {
      const old = readFileSync(file("authority.pem"), "utf8");
      certificate(cluster.folder, "successor");
      const successor = readFileSync(file("successor.pem"), "utf8");
      const renewals = (node) => node.log().split("a new certificate is in use between nodes").length - 1;
      const changes = [
        () => writeFileSync(file("authority.pem"), old + successor),
        () => cluster.nodes.forEach(({ name }) => certificate(cluster.folder, name, "successor")),
        () => writeFileSync(file("authority.pem"), successor),
      ];
      for (const [done, change] of changes.entries()) {
        change();
        for (const node of cluster.nodes) await eventually(`${node.name} has read them`, () => renewals(node) === done + 1, { every: 200 });
      }
      await cluster.restart(cluster.nodes[0]);
    });

    await step("a node without one is told what it needs", async () => {
      const [, , three] = cluster.nodes;
      const { MOIM_PEER_TLS_CERT, MOIM_PEER_TLS_KEY, MOIM_PEER_TLS_CA } = three.env;
      await three.term();
      Object.assign(three.env, { MOIM_PEER_TLS_CERT: undefined, MOIM_PEER_TLS_KEY: undefined, MOIM_PEER_TLS_CA: undefined });
      three.start();
      await three.logged(/peer-tls\.ca, but \S+ presents none: start \S+ with such a certificate \(--peer-tls-cert and --peer-tls-key\)/);
      assert.notEqual((await http(three.client, "/readyz")).status, 200);
      Object.assign(three.env, { MOIM_PEER_TLS_CERT, MOIM_PEER_TLS_KEY, MOIM_PEER_TLS_CA });
      await cluster.restart(three);
    });
  }));

test("a cluster with the secret but without a demanded certificate cannot claim a new node's address", { skip: skipWithout("openssl") },
  withCluster({ encrypted: true }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const file = (name) => join(cluster.folder, name);
    certificate(cluster.folder, "authority");
    certificate(cluster.folder, "own", "authority");
    await node.kill9();
    const env = { MOIM_PEER_TLS_CERT: file("own.pem"), MOIM_PEER_TLS_KEY: file("own.key"), MOIM_PEER_TLS_CA: file("authority.pem") };
    Object.assign(node, { env, join: [], data: file("empty") }).start();
    await node.logged(/a peer connection was refused: expected node \w+, but reached/);
    await cluster.ready(node);
    assert.equal((await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { text: "served" } })).status, 200);
  }));
