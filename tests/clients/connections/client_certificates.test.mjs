// A certificate that clients would reject does not replace one that they accept: not by a renewal, a reload or a restart.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { connect } from "node:tls";
import { Authority } from "../deploy/support/certificates.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { eventually } from "../harness/wait.mjs";

const HOST = "chat.example";
const FLAWS = {
  "leaf-alone": /lacks its intermediate certificate/,
  "self-signed": /is self-signed/,
  "other-name": /not valid for chat\.example/,
  "lost-name": /not valid for chat\.example/,
};

/// Writes the certificates of a test into `folder`. Each has its own name as its subject.
function issueAll(folder) {
  const issue = (name, { by, host }) => {
    const key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", `${name}.key`];
    const signer = by ? ["-CA", `${by}.pem`, "-CAkey", `${by}.key`] : [];
    const leaf = host ? ["-addext", "basicConstraints=CA:FALSE", "-addext", `subjectAltName=DNS:${host}`] : [];
    const args = ["req", "-x509", "-subj", `/CN=${name}`, "-out", `${name}.pem`, ...key, ...signer, ...leaf];
    execFileSync("openssl", args, { cwd: folder, stdio: "pipe" });
  };
  issue("root", {});
  issue("middle", { by: "root" });
  issue("self-signed", { host: HOST });
  issue("other-name", { by: "middle", host: "shop.example" });
  issue("first", { by: "middle", host: `${HOST},DNS:www.example` });
  issue("lost-name", { by: "middle", host: "www.example" });
  for (const name of ["renewed", "leaf-alone"]) issue(name, { by: "middle", host: HOST });
  for (const name of ["first", "renewed", "other-name", "lost-name"])
    writeFileSync(join(folder, `${name}.pem`), readFileSync(join(folder, "middle.pem")), { flag: "a" });
}

/// The subject of the certificate that a node presents.
async function presented(node) {
  const socket = connect({ host: "127.0.0.1", port: node.client, servername: HOST, rejectUnauthorized: false });
  await once(socket, "secureConnect");
  const { subject } = socket.getPeerCertificate();
  socket.destroy();
  return subject.CN;
}

const presents = (node, name) =>
  eventually(`${node.name} presents ${name}`, async () => (await presented(node)) === name);
const readiness = async (node) => (await http(node.admin, "/readyz")).text;
const isReady = (node) =>
  eventually(`${node.name} is ready`, async () => (await http(node.admin, "/readyz")).status === 200);

for (const isPublic of [true, false]) {
  test(
    `a certificate of a ${isPublic ? "public" : "private"} authority is replaced only by one that clients accept`,
    { skip: skipWithout("openssl") },
    withCluster({ start: false }, async ({ cluster, step }) => {
      const [node, second] = cluster.nodes;
      const file = (name) => join(cluster.folder, name);
      const install = (name, on = node) =>
        ["key", "pem"].forEach((type) => copyFileSync(file(`${name}.${type}`), file(`${on.name}.${type}`)));
      const run = (args, code) => moim([...args, ...adminOf(second)], { code });
      const restart = async (restarted) => {
        await eventually("the nodes are old enough", async () =>
          (await cluster.admin(restarted, "/v1/cluster")).nodes.every(({ uptime }) => uptime >= 5),
        );
        await restarted.term();
        restarted.start();
      };
      issueAll(cluster.folder);
      for (const each of cluster.nodes) {
        install("first", each);
        each.env = { MOIM_TLS_CERT: file(`${each.name}.pem`), MOIM_TLS_KEY: file(`${each.name}.key`) };
        if (isPublic) each.env.SSL_CERT_FILE = file("root.pem");
        each.start();
      }
      await Promise.all(cluster.nodes.map(isReady));

      for (const [name, flaw] of Object.entries(FLAWS)) {
        await step(`${name} is held back, and no command deploys it`, async () => {
          install("first");
          await eventually("the check passes", () => run(["status", "--check-all"], 0).then(() => true));
          assert.equal(await presented(node), "first");
          install(name);
          await eventually("the check fails", async () => flaw.test(await run(["status", "--check-all"], 1)));
          assert.match(await run(["upgrade", node.name], 3), flaw);
          assert.match(await run(["rolling-restart", "--restart", "false {name}"], 3), flaw);
          assert.equal(await presented(node), "first");
        });
      }

      await step("a complete renewal is installed", async () => {
        install("renewed");
        await presents(node, "renewed");
        await run(["status", "--check-all"], 0);
      });

      await step("a node that restarts with another name withdraws, until an operator overrides that", async () => {
        install("other-name");
        await restart(node);
        await eventually("it withdraws", async () => (await readiness(node)).includes("cannot_admit"));
        assert.match(await run(["status", "--check-all"], 1), FLAWS["other-name"]);
        await run(["undrain", node.name]);
        await isReady(node);
      });

      await step("--allow-refusals deploys the new name", async () => {
        install("other-name", second);
        await run(["upgrade", "--allow-refusals", second.name]);
        assert.equal(await presented(second), "other-name");
        await isReady(second);
      });
    }),
  );
}

test(
  "a certificate that was held back is installed once the old one has expired",
  { skip: skipWithout("openssl") },
  withCluster({ nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    issueAll(cluster.folder);
    const files = new Authority(cluster.folder, "authority").issue(node, "tls", { seconds: 20 });
    node.env = { MOIM_TLS_CERT: files["tls.cert"], MOIM_TLS_KEY: files["tls.key"] };
    node.start();
    await presents(node, node.name);
    copyFileSync(join(cluster.folder, "renewed.key"), files["tls.key"]);
    copyFileSync(join(cluster.folder, "renewed.pem"), files["tls.cert"]);
    await presents(node, "renewed");
  }),
);
