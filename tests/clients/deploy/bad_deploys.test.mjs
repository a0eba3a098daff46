// `moim rolling-restart` on a production-like cluster: bad deploys stop, healthy ones do not, and the command tells the truth.
// `nightly/deploys.test.mjs` has all rows of `support/rows.mjs`.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { readSettings } from "./changed_settings/table.mjs";
import { noNodeDrains, testBadDeploy } from "./support/bad_deploy.mjs";
import { addChurn, refusedClients, sendBadEvents } from "./support/churn.mjs";
import { EXIT } from "./support/command.mjs";
import { IN_PLACE, METHODS, RESTART, address, withDeployment } from "./support/deployment.mjs";
import { HARMFUL_VALUES } from "./support/harmful_values.mjs";
import { healthyDeploy } from "./support/healthy_deploy.mjs";
import { metric, serviceOf } from "./support/service_report.mjs";
import { ISSUER } from "./support/services.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

testBadDeploy("a wrong jwt.issuer", RESTART);
testBadDeploy("a wrong jwt.issuer", IN_PLACE, { repair: true });
testBadDeploy("the URL of the keys is down", RESTART);
testBadDeploy("a wrong backend.url", IN_PLACE);
testBadDeploy("a second node is killed during the first drain or upgrade", RESTART);

test("every setting has a harmful value for the nightly test, or a reason why there is none", () => {
  assert.deepEqual(
    Object.keys(HARMFUL_VALUES).sort(),
    readSettings()
      .map(({ name }) => name)
      .sort(),
  );
});

test(
  "healthy deploys under churn reach every node, and report it",
  withDeployment({}, async (given) => {
    const { deployment, traffic, step } = given;
    const versions = Object.fromEntries(
      [...(await deployment.rows())].map(([{ name }, { version }]) => [name, version]),
    );
    addChurn(traffic);
    await traffic.visited(15);

    await step("by restart, with the plan first and the versions last", async () => {
      const { stdout } = await healthyDeploy(given, RESTART);
      assert.match(stdout, /^plan: /);
      for (const { name } of deployment.nodes) {
        assert.match(
          stdout,
          new RegExp(`^${name}: draining \\(.*^${name}: restarting$.*^${name}: \\d+ clients? moved`, "ms"),
        );
      }
      const [versionLine, totalLine] = stdout.trimEnd().split("\n").slice(-2);
      assert.match(versionLine, /^versions: /);
      assert.deepEqual(
        Object.fromEntries(
          versionLine
            .slice("versions: ".length)
            .split(", ")
            .map((pair) => pair.split(" ")),
        ),
        versions,
      );
      assert.match(totalLine, /^all: /);
      assert.doesNotMatch(stdout, /was not upgraded/);
    });

    await step("in place, with --json", async () => {
      const { stdout, stderr } = await healthyDeploy(given, IN_PLACE, { flags: ["--json"] });
      const report = JSON.parse(stdout);
      assert.deepEqual([report.ok, report.error, report.versions, report.behind], [true, null, versions, []]);
      assert.ok(report.plan, stdout);
      for (const field of ["moved", "recovered", "lost", "away", "gap_ms", "took_ms"])
        assert.ok(field in report, field);
      assert.deepEqual(report.nodes.map(({ node }) => node).sort(), Object.keys(versions));
      for (const { name } of deployment.nodes) assert.match(stderr, new RegExp(`^${name}: upgrading in place$`, "m"));
    });
  }),
);

test(
  "the plan says what would change, and touches nothing",
  withDeployment({ clients: false }, async ({ deployment, services, step }) => {
    const before = await deployment.rows();
    const dryRun = (method, code) => deployment.deploy(method, { flags: ["--dry-run"] }).exits(code);
    const [first, , last] = deployment.nodes;

    for (const method of METHODS) {
      await step(`${method}: each node's version`, async () => {
        const { stdout } = await dryRun(method, EXIT.done);
        assert.match(stdout, /^plan: /);
        for (const [{ name }, { version }] of before)
          assert.ok(stdout.split("\n").includes(`  ${name}: ${version}, unchanged`), stdout);
        assert.doesNotMatch(stdout, /->|^(all|node\d): /m);
      });
    }

    const client = address(await freePort());
    await deployment.configure({
      "jwt.issuer": ["https://next.example"],
      "backend.url": `${services.backend.url}hidden-path?key=hidden-query`,
    });
    first.configure({ client });
    for (const method of METHODS) {
      await step(
        `${method}: changed settings without the path and query of a URL, and a note for the balancer`,
        async () => {
          const { stdout, transcript } = await dryRun(method, EXIT.done);
          assert.match(stdout, new RegExp(`^ {4}jwt\\.issuer: .*"${ISSUER}".* -> .*"https://next.example"`, "m"));
          assert.match(stdout, /^ {4}backend\.url: /m);
          assert.doesNotMatch(transcript, /hidden-/);
          assert.ok(
            stdout.split("\n").some((line) => line.includes(client) && line.includes("balancer")),
            stdout,
          );
        },
      );
    }

    last.configure({ "ping.interval": "soon" });
    for (const method of METHODS) {
      await step(`${method}: the preflight refuses a setting of the last node, also with --json`, async () => {
        assert.match((await dryRun(method, EXIT.refused)).stderr, /node3.*soon/s);
        const { ok, error } = JSON.parse(
          (await deployment.deploy(method, { flags: ["--json"] }).exits(EXIT.refused)).stdout,
        );
        assert.deepEqual([ok, error.exit_code], [false, EXIT.refused]);
        assert.match(error.message, /node3.*soon/s);
      });
    }
    assert.equal((await deployment.untouchedSince(before)).length, deployment.nodes.length);
  }),
);

/// True if the process exists and is not a zombie.
function isRunning(pid) {
  try {
    return !/^State:\s+Z/m.test(readFileSync(`/proc/${pid}/status`, "utf8"));
  } catch {
    return false;
  }
}

test(
  "a restart command that hangs is ended, and its node returns to service",
  withDeployment({ clients: false }, async ({ deployment, step }) => {
    const before = await deployment.rows();
    /// Starts a deploy whose restart command waits for a child, calls `interrupt` once that child runs, and checks what is left.
    async function hang(name, flags, interrupt) {
      const pidFile = deployment.file(`${name}.child`);
      const command = deployment.deploy(RESTART, {
        flags,
        restart: `: {name}; sleep 300 & echo $! > ${pidFile}; wait`,
      });
      const child = await eventually("the restart command runs", () => Number(readFileSync(pidFile, "utf8")));
      try {
        interrupt?.(command);
        await command.exits(EXIT.stopped);
        await eventually("the child of the restart command has ended", () => !isRunning(child));
      } finally {
        if (isRunning(child)) process.kill(child, "SIGKILL");
      }
      await noNodeDrains(deployment);
      await deployment.healthy();
      return command;
    }

    await step("by --timeout, which --json reports", async () => {
      const { stdout } = await hang("timeout", ["--timeout", "5", "--json"]);
      const { ok, error, versions, behind } = JSON.parse(stdout);
      assert.deepEqual(
        [ok, error.exit_code, Object.keys(versions).length, behind],
        [false, EXIT.stopped, deployment.nodes.length, []],
      );
      assert.match(error.message, /node\d.*(5 s|timeout)/s);
    });
    for (const signal of ["SIGINT", "SIGTERM"]) {
      await step(`by ${signal}`, async () => {
        const command = await hang(signal, [], ({ child }) => child.kill(signal));
        assert.match(command.stderr, new RegExp(`${await command.step(1)}.*service`, "s"));
      });
    }
    assert.equal((await deployment.untouchedSince(before)).length, deployment.nodes.length);
  }),
);

test(
  "a node counts a stranger's tokens and events by cause, and stays ready",
  withDeployment({ clients: false }, async ({ deployment, services, traffic }) => {
    const [node] = deployment.nodes;
    const ATTEMPTS = 20;
    for (const [cause, options] of Object.entries(refusedClients(services))) {
      const clients = Array.from({ length: ATTEMPTS }, () => traffic.connect({ url: node.url, ...options }));
      await Promise.all(clients.map((client) => client.next("connect_error")));
      await serviceOf(deployment, node, ({ clients }) => clients.refused[cause] === ATTEMPTS);
      assert.equal(await metric(deployment, node, `moim_clients_refused_total{cause="${cause}"}`), ATTEMPTS, cause);
    }
    // Another node admits clients, so that this one could be withdrawn.
    await traffic.connect({ url: deployment.nodes[1].url }).waitReady();
    assert.equal((await deployment.get(node, "/readyz")).status, 200);

    const stranger = traffic.connect({ url: node.url });
    await stranger.waitReady();
    for (let attempt = 0; attempt < ATTEMPTS; attempt++) await sendBadEvents(stranger);
    await stranger.ok("join", "lobby");
    const isCounted = ({ clients, events }) =>
      clients.accepted === 1 && events.accepted > 0 && Object.keys(events.refused).length > 0;
    const { problems, withdrawn, events } = await serviceOf(deployment, node, isCounted);
    assert.deepEqual([problems, withdrawn], [[], false]);
    assert.equal(await metric(deployment, node, "moim_clients_admitted_total"), 1);
    assert.ok((await metric(deployment, node, "moim_events_received_total")) > ATTEMPTS);
    for (const cause of Object.keys(events.refused))
      assert.ok(await metric(deployment, node, `moim_events_refused_total{cause="${cause}"}`), cause);
    assert.equal((await deployment.get(node, "/readyz")).status, 200);
    await deployment.run(["status", "--check-all"]).exits(EXIT.done);
  }),
);
