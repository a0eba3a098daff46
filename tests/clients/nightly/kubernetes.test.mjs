// kubectl applies manifests of scripts/deploy/ to a real API server, which checks more than the schemas do. No pod starts,
// because there is no kubelet. scripts/nightly.sh fetches the programs.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { spawnGuarded } from "../harness/guard.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { newSecret, pairs } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const read = (name) => readFileSync(new URL(`../../../scripts/deploy/${name}`, import.meta.url), "utf8");

/// Starts etcd and the API server on loopback. Returns a function that runs kubectl against them.
async function startApiServer(t) {
  const cwd = mkdtempSync(join(tmpdir(), "moim-kubernetes-"));
  // HOME is replaced, so that kubectl does not read the user's configuration.
  const options = { cwd, env: { PATH: process.env.PATH, HOME: cwd } };
  const start = (program, args) => spawnGuarded(program, args, { ...options, logFile: join(cwd, `${program}.log`) });
  const [etcd, port, token] = [`http://127.0.0.1:${await freePort()}`, await freePort(), newSecret()];
  writeFileSync(join(cwd, "tokens.csv"), `${token},admin,1,system:masters\n`);
  writeFileSync(join(cwd, "key.pem"), pairs().RS256.privateKey.export({ type: "pkcs1", format: "pem" }));
  const servers = [
    start("etcd", [`--listen-client-urls=${etcd}`, `--advertise-client-urls=${etcd}`, `--listen-peer-urls=http://127.0.0.1:${await freePort()}`]),
    start("kube-apiserver", [
      `--etcd-servers=${etcd}`, `--secure-port=${port}`, "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
      "--endpoint-reconciler-type=none", "--cert-dir=.", "--token-auth-file=tokens.csv", "--service-account-issuer=test",
      "--service-account-key-file=key.pem", "--service-account-signing-key-file=key.pem",
    ]),
  ];
  t.after(async () => {
    for (const server of servers) server.kill("SIGKILL");
    await Promise.all(servers.map(({ exit }) => exit));
    rmSync(cwd, { recursive: true });
  });
  const connection = [`--server=https://127.0.0.1:${port}`, "--certificate-authority=apiserver.crt", `--token=${token}`];
  const kubectl = (command, input) => spawnSync("kubectl", [...connection, ...command.split(" ")], { ...options, input, encoding: "utf8" });
  await eventually("the API server is ready", () => kubectl("get --raw /readyz").status === 0, { every: 500 });
  return kubectl;
}

test("Kubernetes accepts the manifests in a namespace for restricted pods", { skip: skipWithout("etcd", "kube-apiserver", "kubectl") }, async (t) => {
  const kubectl = await startApiServer(t);
  assert.equal(kubectl("create namespace chat").status, 0);
  assert.equal(kubectl("label namespace chat pod-security.kubernetes.io/warn=restricted").status, 0);
  const apply = (text) => kubectl("apply --namespace=chat --validate=strict --warnings-as-errors --filename=-", text);
  for (const manifests of ["kubernetes.yaml", "backup-kubernetes.yaml"].map(read)) {
    const { status, stderr } = apply(manifests);
    assert.equal(status, 0, stderr);
    assert.match(apply(manifests.replace("runAsNonRoot: true", "runAsNonRoot: false")).stderr, /would violate PodSecurity/);
  }
  assert.equal(kubectl("create job --namespace=chat --from=cronjob/moim-backup first-backup").status, 0);
});
