// The Dockerfile and compose.yaml of scripts/deploy/, without a Docker engine: cargo reads the files that the image is built from,
// Compose validates its file, and real nodes and HAProxy run with the file's settings.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdtempSync, readFileSync, readdirSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { Client, unique } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { makeComposeSecrets, readComposeFile } from "../harness/compose_file.mjs";
import { startDns } from "../harness/dns.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { requireProgram, skipWithout } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { missing } from "../harness/python.mjs";
import { token } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const ROOT = fileURLToPath(new URL("../../../", import.meta.url));
const FOLDER = join(ROOT, "scripts/deploy");
const read = (...path) => readFileSync(join(...path), "utf8");

test("the Dockerfile's first stage has every file that cargo needs", { skip: skipWithout("cargo") }, (t) => {
  const stage = mkdtempSync(join(tmpdir(), "moim-image-"));
  t.after(() => rmSync(stage, { recursive: true }));
  const context = read(ROOT, ".dockerignore").match(/(?<=^!).*/gm);
  for (const line of read(FOLDER, "Dockerfile")
    .split(/^FROM /m)[1]
    .match(/(?<=^COPY ).*/gm)) {
    const sources = line.split(" ");
    const destination = sources.pop();
    for (const source of sources) {
      assert.ok(context.includes(source), `.dockerignore excludes ${source}`);
      cpSync(join(ROOT, source), join(stage, destination === "./" ? source : destination), { recursive: true });
    }
  }

  const args = ["metadata", "--no-deps", "--offline", "--format-version=1", `--manifest-path=${stage}/Cargo.toml`];
  const { packages } = JSON.parse(execFileSync("cargo", args, { cwd: ROOT }));
  const targets = packages.flatMap(({ targets }) => targets.map((target) => target.src_path));
  const sources = readdirSync(stage, { recursive: true }).filter(
    (file) => /^(raft\/)?src\/.*\.rs$/.test(file) && !file.endsWith("tests.rs"),
  );
  const included = sources.flatMap((file) => {
    const [code] = read(stage, file).split(/^mod tests \{/m);
    return [...code.matchAll(/include_(?:str|bytes)!\("(.*?)"/g)].map(([, path]) => join(stage, dirname(file), path));
  });
  assert.ok(included.length > 0);
  assert.deepEqual(
    [...targets, ...included].filter((file) => !existsSync(file)),
    [],
  );
  assert.ok(
    read(FOLDER, "Dockerfile").includes(`BUILD_IMAGE=rust:${packages[0].rust_version}-`),
    "the image has the project's version of Rust",
  );
});

test(
  "the image's health check passes on either port while the node lives, and only then",
  withCluster({ nodes: 1 }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const [program, ...args] = JSON.parse(read(FOLDER, "Dockerfile").match(/^HEALTHCHECK .*CMD (\[.*\])$/m)[1]);
    assert.equal(program, "moim");
    const check = (client, admin) =>
      spawnSync(BIN, args, {
        env: { MOIM_CLIENT: `0.0.0.0:${client}`, MOIM_ADMIN: `0.0.0.0:${admin}` },
        timeout: 300_000,
      }).status;
    assert.deepEqual([check(node.client, 0), check(0, node.admin)], [0, 0]);
    await node.term();
    assert.equal(check(node.client, node.admin), 1);
  }),
);

test("Compose accepts compose.yaml", (t) => {
  const run = (command) => spawnSync(command, { shell: true, cwd: FOLDER, encoding: "utf8" });
  const compose = ["docker compose", "docker-compose"].find((command) => run(`${command} version`).status === 0);
  if (!compose) return t.skip("needs docker-compose");
  const { status, stderr } = run(`${compose} --file compose.yaml config --quiet`);
  assert.equal(status, 0, stderr);
});

/// The services of compose.yaml as processes on loopback. The client port of a node gets a new address at each start, as a
/// container may. The nodes reach each other at fixed addresses, because they would ask the machine's own DNS server for a name.
class Project {
  addresses = new Map();
  environments = new Map();
  starts = 0;

  constructor(cluster) {
    this.file = readComposeFile();
    this.cluster = cluster;
  }

  /// Path of the file that a service sees as /run/secrets/`name`.
  secretFile(service, name) {
    const { source } = service.volumes.find(({ target }) => target === "/run/secrets");
    const file = join(this.cluster.folder, source, name);
    assert.ok(statSync(file).mode & 0o004 && statSync(dirname(file)).mode & 0o001, `the image's user can read ${name}`);
    return file;
  }

  node(name) {
    return this.cluster.nodes.find((node) => node.name === name);
  }

  startNode(node) {
    const service = this.file.services[node.name];
    this.addresses.set(node.name, `127.0.0.${++this.starts}`);
    const env = {
      MOIM_DATA: node.data,
      MOIM_CLIENT: `${this.addresses.get(node.name)}:${node.client}`,
      MOIM_DRAIN_WINDOW: "100ms",
    };
    for (const [name, value] of Object.entries(service.environment)) {
      env[name] = value
        .replace(/^\/run\/secrets\/(.*)/, (_, secret) => this.secretFile(service, secret))
        .replace(service.ports[0].replace(/:3100$/, ""), "0.0.0.0:3100")
        .replace("0.0.0.0:3100", `127.0.0.1:${node.admin}`)
        .replace("0.0.0.0:3200", `127.0.0.1:${node.peer}`)
        .replace(/(\w+):3200\b/g, (_, host) => `127.0.0.1:${this.node(host).peer}`);
    }
    this.environments.set(node.name, env);
    node.child = spawnGuarded(BIN, ["serve"], { env, logFile: node.logFile });
  }

  isHealthy({ name }) {
    const [, program, ...args] = this.file.services[name].healthcheck.test;
    return (
      program === "moim" && spawnSync(BIN, args, { env: this.environments.get(name), stdio: "ignore" }).status === 0
    );
  }

  /// Starts HAProxy and its DNS server, and returns HAProxy's port.
  async startBalancer(cleanup) {
    const [program, port, dns] = [requireProgram("haproxy"), await freePort(), await startDns(this.addresses)];
    cleanup(dns.close);
    const {
      volumes: [volume],
      ports: [published],
    } = this.file.services.balancer;
    const config = read(FOLDER, volume.split(":")[0])
      .replace("127.0.0.11:53", `127.0.0.1:${dns.port}`)
      .replace(`bind :${published.split(":")[1]}`, `bind 127.0.0.1:${port}`)
      .replace(/(\w+):3000$/gm, (_, host) => `${host}:${this.node(host).client}`);
    const file = join(this.cluster.folder, "haproxy.cfg");
    writeFileSync(file, config);
    const child = spawnGuarded(program, ["-db", "-f", file], { logFile: join(this.cluster.folder, "haproxy.log") });
    cleanup(() => child.kill("SIGKILL") && child.exit);
    return port;
  }
}

test(
  "the services of compose.yaml work together",
  { skip: missing() },
  withCluster({ start: false }, async ({ cluster, step, cleanup }) => {
    const project = new Project(cluster);
    const secret = (name) => read(cluster.folder, "secrets", name).split("\n")[0];
    const healthy = (node) => eventually(`${node.name} is healthy`, () => project.isHealthy(node), { every: 100 });
    const [first, ...others] = cluster.nodes;
    makeComposeSecrets(cluster.folder, [BIN]);
    const port = await project.startBalancer(cleanup);

    await step("the balancer starts before any name resolves", async () => {
      assert.equal((await eventually("HAProxy responds", () => http(port, "/readyz"))).status, 503);
    });

    await step("a node is healthy only when it has found the others", async () => {
      project.startNode(first);
      await eventually("the node responds", () => http(first.client, "/livez"));
      assert.equal(project.isHealthy(first), false);
      for (const node of others) project.startNode(node);
      await Promise.all(cluster.nodes.map(healthy));
    });

    await step("the operator's token opens the admin port", async () => {
      const { json } = await http(first.admin, "/v1/cluster", {
        headers: { authorization: `Bearer ${secret("admin.token")}` },
      });
      assert.deepEqual(json.nodes.map(({ name }) => name).sort(), ["node1", "node2", "node3"]);
    });

    await step("a client recovers its session while each node is recreated at a new address", async () => {
      await eventually("HAProxy has found a node", async () => (await http(port, "/readyz")).status === 200);
      const jwt = token(secret("nodes/jwt.secret"), {
        sub: unique("ada"),
        rooms: ["lobby"],
        exp: Math.floor(Date.now() / 1000) + 3600,
      });
      const client = await Client.ready(`http://127.0.0.1:${port}`, { auth: { token: jwt } });
      await client.ok("join", "lobby");
      for (const node of cluster.nodes) {
        assert.deepEqual(await node.term(), { code: 0, signal: null });
        project.startNode(node);
        await healthy(node);
      }
      assert.equal((await client.waitReady(2)).recovered, true);
      await client.ok("message", { room: "lobby", text: "hello" });
    });
  }),
);
