// The files of scripts/deploy/ for containers, Kubernetes, Prometheus and Grafana. Nothing here runs those programs, so the files
// are checked against schemas, and what they expect of moim is tried on real nodes.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { moim } from "./harness/cli.mjs";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { spawnGuarded } from "./harness/guard.mjs";
import { http } from "./harness/http.mjs";
import { interpreter, missing } from "./harness/python.mjs";
import { token } from "./harness/tokens.mjs";

const FOLDER = fileURLToPath(new URL("../../scripts/deploy/", import.meta.url));
const read = (name) => readFileSync(join(FOLDER, name), "utf8");
const CHECK = fileURLToPath(new URL("python/deploy.py", import.meta.url));
const PROMTOOL = process.env.PROMTOOL_BIN ?? "promtool";

/// Makes the secrets in `folder` with the commands at the top of kubernetes.yaml.
function makeSecrets(folder) {
  mkdirSync(join(folder, "bin"));
  symlinkSync(BIN, join(folder, "bin", "moim"));
  const commands = [...read("kubernetes.yaml").matchAll(/^# {5}((?:umask|moim|tail) .*)$/gm)].map(([, command]) => command);
  assert.equal(commands.length, 6);
  const env = { PATH: `${join(folder, "bin")}:${process.env.PATH}` };
  execFileSync("sh", ["-ec", commands.join("\n")], { cwd: folder, env, timeout: 300_000 });
}

/// Starts the nodes of a cluster as the pods of `set`, with loopback addresses in the place of theirs.
async function startPods(cluster, set) {
  const [{ args }] = set.spec.template.spec.containers;
  assert.equal(cluster.nodes.length, set.spec.replicas);
  cluster.nodes.forEach((node, nth) => {
    const own = args.map((arg) => {
      let text = arg.replaceAll("$(POD_NAME)", `moim-${nth}`).replace("/var/lib/moim/node", node.data);
      text = text.replace("/etc/moim", cluster.folder).replace("0.0.0.0:3200", `127.0.0.1:${node.peer}`).replace("0.0.0.0:3100", `127.0.0.1:${node.admin}`);
      text = text.replace("$(POD_IP):3200", `127.0.0.1:${node.peer}`);
      cluster.nodes.forEach(({ peer, admin }, other) => {
        text = text.replace(`moim-${other}.moim-peers:3200`, `127.0.0.1:${peer}`).replace(`moim-${other}.moim-peers:3100`, `127.0.0.1:${admin}`);
      });
      return text;
    });
    assert.doesNotMatch(own.join(" "), /0\.0\.0\.0|moim-peers|\$\(/);
    // Kubernetes describes the service "moim" in variables that begin like moim's own.
    const env = { MOIM_PORT: "tcp://10.0.0.9:80", MOIM_SERVICE_HOST: "10.0.0.9", MOIM_SERVICE_PORT_HTTP: "80" };
    node.start = () => (node.child = spawnGuarded(BIN, [...own, "--workers-namespaces=/app", `--client=127.0.0.1:${node.client}`], { env, logFile: node.logFile }));
    node.start();
  });
  await cluster.allReady();
}

/// Seconds that a duration such as "30s" has.
const seconds = (text) => Number(text.match(/^(\d+)s?$/)[1]);

test("the files for containers, Kubernetes, Prometheus and Grafana fit moim", { skip: missing() },
  withCluster({ start: false }, async ({ cluster, step }) => {
    const checked = execFileSync(interpreter(), [CHECK, FOLDER], { encoding: "utf8", timeout: 300_000 });
    const { manifests, metrics } = JSON.parse(checked);
    const set = manifests.find(({ kind }) => kind === "StatefulSet");
    makeSecrets(cluster.folder);
    await startPods(cluster, set);
    const [node] = cluster.nodes;

    await step("a client with a token gets in, and the pods are one cluster", async () => {
      const jwt = token(readFileSync(join(cluster.folder, "jwt.secret"), "utf8").trim(), { sub: unique("ada"), rooms: ["lobby"] });
      const client = await Client.ready(node.url, { auth: { token: jwt } });
      await client.ok("join", "lobby");
    });

    const secret = readFileSync(join(cluster.folder, "prometheus.token"), "utf8").split("\n")[0];
    const scrape = await http(node.admin, "/metrics", { headers: { authorization: `Bearer ${secret}` } });
    assert.equal(scrape.status, 200, scrape.text);

    await step("each metric that the alerts and the dashboard name exists, with the labels that they ask for", () => {
      const samples = scrape.text.split("\n");
      const own = metrics.filter(({ name }) => name !== "up"); // Prometheus makes that one
      assert.ok(own.length > 15);
      for (const { name, labels: { job, ...labels } } of own) {
        const these = samples.filter((line) => line.startsWith(`${name} `) || line.startsWith(`${name}{`));
        assert.ok(these.length, `there is no ${name}`);
        for (const [label, values] of Object.entries(labels)) {
          for (const value of values) assert.ok(these.some((line) => line.includes(`${label}="${value}"`)), `${name} has no ${label}="${value}"`);
        }
      }
    });

    await step("the files for workers fit those of the nodes", () => {
      const { env } = manifests.find(({ kind }) => kind === "Deployment").spec.template.spec.containers[0];
      const [, advertised] = read("kubernetes.yaml").match(/--advertise-admin=(.*)/);
      const addresses = cluster.nodes.map((_, nth) => advertised.replace("$(POD_NAME)", `moim-${nth}`));
      assert.equal(env.find(({ name }) => name === "MOIM_NODES").value, addresses.join());
      const backend = (name) => read(name).match(/^backend moim.*/ms)[0];
      assert.equal(backend("workers-haproxy.cfg"), backend("haproxy.cfg"));
    });

    await step("the balancer of Compose routes and retries as haproxy.cfg does", () => {
      const rules = (name) => read(name).match(/^ +(stick|http-request (set-var|disable-l7-retry)|retry-on).*/gm);
      assert.deepEqual(rules("compose-haproxy.cfg"), rules("haproxy.cfg"));
    });

    await step("promtool takes the configuration, the alerts and the names of the metrics", (t) => {
      if (spawnSync(PROMTOOL, ["--version"]).status !== 0) return t.skip("needs promtool");
      const promtool = (args, input) => spawnSync(PROMTOOL, args, { input, encoding: "utf8", timeout: 300_000 });
      const config = promtool(["check", "config", "--syntax-only", join(FOLDER, "prometheus.yml")]);
      for (const { status, stdout, stderr } of [config, promtool(["check", "rules", join(FOLDER, "moim-alerts.yml")]), promtool(["check", "metrics"], scrape.text)]) {
        assert.equal(status, 0, stdout + stderr);
      }
    });

    await step("each stop is given more time than a drain may take", () => {
      const byDefault = seconds(execFileSync(BIN, ["config", "init"], { encoding: "utf8" }).match(/^# drain\.deadline = "(.*)"$/m)[1]);
      const deadline = seconds(read("../../src/docs/operate/install.md").match(/^drain.deadline = "(.*)"/m)[1]);
      assert.equal(seconds(read("compose.yaml").match(/MOIM_DRAIN_DEADLINE: (.*)/)[1]), deadline);
      assert.equal(seconds(read("kubernetes.yaml").match(/--drain-deadline=(.*)/)[1]), deadline);
      const pod = set.spec.template.spec;
      const before = seconds(pod.containers[0].lifecycle.preStop.exec.command[1]);
      assert.ok(pod.terminationGracePeriodSeconds > before + deadline);
      assert.ok(seconds(read("moim.service").match(/^TimeoutStopSec=(.*)$/m)[1]) > deadline);
      assert.ok(seconds(read("compose.yaml").match(/stop_grace_period: (.*)/)[1]) > deadline);
      assert.ok(seconds(read("Dockerfile").match(/--stop-timeout (\d+)/)[1]) > byDefault);
    });

    await step("the CronJob takes a backup while the first pod is down, and is no node itself", async () => {
      const { metadata, spec } = manifests.find(({ kind }) => kind === "CronJob").spec.jobTemplate.spec.template;
      const [{ args, image }] = spec.containers;
      assert.equal(image, set.spec.template.spec.containers[0].image);
      assert.notDeepEqual(metadata.labels, set.spec.selector.matchLabels);
      const local = (arg) => arg.replace(/^\/backups|\/etc\/moim/, cluster.folder)
        .replace(/moim-(\d)\.moim-peers:3100/g, (_, nth) => `127.0.0.1:${cluster.nodes[nth].admin}`);
      await node.term();
      assert.match(await moim(args.map(local)), /moim-000001-\S+ contains 1 room/);
    });
  }),
);
