// Every bad deploy of `deploy/support/rows.mjs` by restart and in place, healthy rolls under churn that may never stop, and the problems
// that a node reports. MOIM_TEST_ROLLS sets the number of healthy rolls.
import test from "node:test";
import assert from "node:assert/strict";
import { testBadDeploy } from "../deploy/support/bad_deploy.mjs";
import { SHORT_PINGS, addChurn, refusedClients } from "../deploy/support/churn.mjs";
import { EXIT } from "../deploy/support/command.mjs";
import { IN_PLACE, METHODS, RESTART, address, withDeployment } from "../deploy/support/deployment.mjs";
import { healthyDeploy } from "../deploy/support/healthy_deploy.mjs";
import { ROWS } from "../deploy/support/rows.mjs";
import { metric, readiness, reportsProblem, serviceOf } from "../deploy/support/service_report.mjs";
import { ISSUER, ORIGIN, SigningKey, deadUrl } from "../deploy/support/services.mjs";
import { BIN } from "../harness/cluster.mjs";
import { freePort } from "../harness/ports.mjs";
import { skipWithoutRelease } from "../harness/releases.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";

const ROLLS = Number(process.env.MOIM_TEST_ROLLS ?? 100);
/// The last release whose nodes report nothing about their service.
const RELEASE = "a7cd9a8";
/// A certificate that expires while a node uses it. A running node does not load one that has expired already.
const SHORT_LIVED = { seconds: 15 };

for (const [name, { methods = METHODS }] of Object.entries(ROWS)) {
  for (const method of methods) testBadDeploy(name, method, { repair: true });
}

/// Changes that harm no client, as functions of the roll's number. Their count is odd, so that each meets both methods.
const HARMLESS_CHANGES = [
  () => ({}),
  (roll) => ({ "jwt.issuer": [ISSUER, `https://login${roll}.example`] }),
  (roll) => ({ "presence.grace": `${20 + roll}s` }),
  (roll) => ({ origins: [ORIGIN, `https://chat${roll}.example`] }),
  (roll) => ({ "limits.connections": 20_000 + roll }),
];

test(
  `${ROLLS} healthy rolls under churn never stop`,
  withDeployment({ settings: () => SHORT_PINGS }, async (given) => {
    const { deployment, traffic, t } = given;
    addChurn(traffic);
    await traffic.visited(15);
    await serviceOf(
      deployment,
      deployment.nodes[0],
      ({ clients, events }) => clients.refused.ping_timeout && events.refused.forbidden,
    );
    for (let roll = 0; roll < ROLLS; roll++) {
      const method = METHODS[roll % METHODS.length];
      const changes = HARMLESS_CHANGES[roll % HARMLESS_CHANGES.length](roll);
      await deployment.configure(changes);
      const { stdout } = await healthyDeploy(given, method);
      t.diagnostic(
        `roll ${roll + 1} ${method}, changing ${Object.keys(changes)[0] ?? "nothing"}: ${stdout.trimEnd().split("\n").at(-1)}`,
      );
    }
  }),
);

for (const method of METHODS) {
  test(
    `a deploy ${method} without clients follows nodes that change`,
    withDeployment(
      {
        clients: false,
        settings: () => ({ "admin-tls.cert": undefined, "admin-tls.key": undefined }),
      },
      async ({ deployment, step }) => {
        const changes = {
          "admin TLS": (node) => deployment.authority.issue(node, "admin-tls"),
          "admin address": async () => ({ admin: address(await freePort()) }),
          name: (node) => ({ name: `${node.name}-renamed` }),
        };
        for (const [what, change] of Object.entries(changes)) {
          await step(`their ${what}`, async () => {
            const { adminArgs } = deployment;
            await deployment.configure(change);
            const { stdout } = await deployment.deploy(method, { flags: ["--json"], adminArgs }).exits(EXIT.done);
            assert.deepEqual(
              Object.keys(JSON.parse(stdout).versions).sort(),
              deployment.nodes.map(({ settings }) => settings.name),
            );
            for (const node of deployment.nodes) assert.equal((await deployment.row(node)).ready, true);
          });
        }
      },
    ),
  );

  test(
    `--allow-refusals continues a deploy ${method} that locks clients out`,
    withDeployment({}, async ({ deployment }) => {
      const before = await deployment.rows();
      await deployment.configure({ "jwt.issuer": ["https://next.example"] });
      await deployment.deploy(method, { flags: ["--allow-refusals"] }).exits(EXIT.done);
      assert.equal((await deployment.untouchedSince(before)).length, 0);
    }),
  );

  test(
    `churn that begins with a deploy ${method} does not stop it`,
    withDeployment({ settings: () => SHORT_PINGS }, async (given) => {
      // The old nodes have refused nobody so far, and the balancer prefers the restarted node, which has the fewest connections.
      const { deployment, traffic } = given;
      const before = await deployment.rows();
      await deployment.configure({ "limits.rooms-per-user": 2000 });
      const deployed = healthyDeploy(given, method);
      const isAnyNodeBack = async () => (await deployment.untouchedSince(before)).length < before.size;
      await Promise.all([deployed, eventually("the first node is back", isAnyNodeBack).then(() => addChurn(traffic))]);
    }),
  );

  test(
    `a problem that was there before does not stop a deploy ${method}`,
    withDeployment({}, async (given) => {
      const { deployment, services } = given;
      // The webhook is called by the leader only, so its problem moves to another node during the deploy.
      await deployment.configure({ "webhook.url": services.backend.url });
      await healthyDeploy(given, IN_PLACE);
      services.backend.events = () => [500, "down"];
      const [leader] = [...(await deployment.rows())].find(([, row]) => row.leader);
      await reportsProblem(deployment, leader, "webhook");
      await healthyDeploy(given, method);
    }),
  );

  test(
    `a deploy ${method} from a release under churn names the node that stayed behind`,
    { skip: skipWithoutRelease(RELEASE) },
    withDeployment({ release: RELEASE }, async (given) => {
      const { deployment, traffic } = given;
      const [first, forgotten, last] = deployment.nodes;
      const { version: oldVersion } = await deployment.row(first);
      addChurn(traffic);
      for (const node of [first, last]) node.install(BIN);
      const { stdout } = await deployment.deploy(method).exits(EXIT.done);
      const { version: newVersion } = await deployment.row(first);
      assert.notEqual(newVersion, oldVersion, "the program under test has the version of the release");
      assert.deepEqual(stdout.match(/^\S+(?= was not upgraded: )/gm), [forgotten.name], stdout);

      const again = await deployment.deploy(method, { flags: ["--json"] }).exits(EXIT.done);
      assert.deepEqual(JSON.parse(again.stdout).versions, { node1: newVersion, node2: oldVersion, node3: newVersion });
      forgotten.install(BIN);
      assert.deepEqual(JSON.parse((await healthyDeploy(given, method, { flags: ["--json"] })).stdout).behind, []);
    }),
  );
}

test(
  "the plan has the old and the new version, and --json names a node that stayed behind",
  { skip: skipWithoutRelease(RELEASE) },
  withDeployment({ release: RELEASE, clients: false }, async ({ deployment }) => {
    const [first, forgotten, last] = deployment.nodes;
    const { version: released } = await deployment.row(first);
    for (const node of [first, last]) node.install(BIN);
    const { versions, behind } = JSON.parse(
      (await deployment.deploy(RESTART, { flags: ["--json"] }).exits(EXIT.done)).stdout,
    );
    assert.deepEqual(behind, [forgotten.name]);
    // A released node cannot tell the version of its next program, so the plan of a rollback is checked.
    first.install(deployment.initialProgram);
    const { stdout } = await deployment.deploy(RESTART, { flags: ["--dry-run"] }).exits(EXIT.done);
    assert.ok(stdout.split("\n").includes(`  ${first.name}: ${versions[first.name]} -> ${released}`), stdout);
  }),
);

test(
  "--watch keeps each restarted node under watch for that long",
  withDeployment({ clients: false }, async (given) => {
    const WATCH_SECONDS = 4;
    const begun = performance.now();
    await healthyDeploy(given, IN_PLACE, { flags: ["--watch", String(WATCH_SECONDS)] });
    assert.ok(performance.now() - begun >= given.deployment.nodes.length * WATCH_SECONDS * 1000);
  }),
);

/// Problems with which a node can admit nobody, by their kind. `cause` prepares one for the node's next start.
const ADMISSION_PROBLEMS = {
  keys: { auth: "key URL", cause: async (_, node) => node.configure({ "jwt.keys": [await deadUrl()] }) },
  client_certificate: {
    cause: ({ authority }, node) => node.configure(authority.issue(node, "tls", { seconds: -60 })),
  },
  hook: { auth: "hook", cause: async (_, node) => node.configure({ "hook.url": await deadUrl() }) },
};

for (const [kind, { auth, cause }] of Object.entries(ADMISSION_PROBLEMS)) {
  test(
    `a node with the problem "${kind}" is ready only if no node can admit clients`,
    withDeployment({ auth }, async ({ deployment, step }) => {
      const [first, ...others] = deployment.nodes;
      const breakNode = async (node) => {
        await cause(deployment, node);
        await deployment.restartByHand(node);
        await reportsProblem(deployment, node, kind);
      };
      const rightSettings = first.settings;

      await breakNode(first);
      await readiness(deployment, first, 503, /cannot_admit/);
      await serviceOf(deployment, first, ({ withdrawn }) => withdrawn);
      assert.equal(await metric(deployment, first, `moim_problem{kind="${kind}"}`), 1);
      assert.match((await deployment.run(["status", "--check-all"]).exits(EXIT.stopped)).stderr, /node1/);

      await step("all nodes have it", async () => {
        for (const node of others) await breakNode(node);
        for (const node of deployment.nodes) await readiness(deployment, node, 200);
        await deployment.run(["status", "--check-all"]).exits(EXIT.stopped);
      });
      await step("one node is repaired", async () => {
        first.settings = {};
        first.configure(rightSettings);
        await deployment.restartByHand(first);
        await readiness(deployment, first, 200);
        for (const node of others) await readiness(deployment, node, 503, /cannot_admit/);
      });
    }),
  );
}

/// Waits until a node has refused no client for a minute, and checks that it is withdrawn all that time.
async function staysWithdrawn(deployment, node) {
  await readiness(deployment, node, 503, /cannot_admit/);
  const isSettled = async () => {
    const { service } = await deployment.row(node);
    return (!service.withdrawn || Object.keys(service.clients.refused).length === 0) && service;
  };
  assert.ok(
    (await eventually("the refusals are no longer recent", isSettled, { within: 2 * PATIENCE, every: 500 })).withdrawn,
  );
}

for (const name of ["a wrong jwt.issuer", "a mistyped path"]) {
  test(
    `a withdrawal lasts: ${name}`,
    withDeployment(ROWS[name].fixture ?? {}, async ({ deployment }) => {
      const [node] = deployment.nodes;
      node.configure(ROWS[name].settings());
      await deployment.restartByHand(node);
      await staysWithdrawn(deployment, node);
    }),
  );
}

test(
  "a node stays withdrawn until its new hook responds",
  withDeployment({ auth: "hook" }, async ({ deployment, services, traffic }) => {
    const [node] = deployment.nodes;
    const { answer } = services.hook;
    services.hook.answer = (request) =>
      request.path.endsWith("/failing") ? { status: 500, body: "down" } : answer(request);
    node.configure({ "hook.url": `${services.hook.url}/failing` });
    await deployment.restartByHand(node);
    await serviceOf(deployment, node, ({ clients }) => clients.refused.hook > 0);
    await staysWithdrawn(deployment, node);
    traffic.stop();
    services.hook.answer = answer;
    await readiness(deployment, node, 200);
    await deployment.healthy();
  }),
);

test(
  "a stranger who never stops does not withdraw a node with a new key",
  withDeployment({ clients: false }, async ({ deployment, services, traffic }) => {
    const [node, old] = deployment.nodes;
    await eventually("the nodes are old enough", async () => (await deployment.row(old)).uptime >= 2);
    node.configure({ "jwt.keys": [services.key.file, new SigningKey(deployment.folder, "next").file] });
    await deployment.restartByHand(node);
    traffic.arrivals({
      intervalMs: 200,
      stayMs: 1000,
      options: () => ({ url: node.url, ...refusedClients(services).signature }),
    });
    await serviceOf(deployment, node, ({ clients }) => clients.refused.signature >= 50);
    assert.doesNotMatch(node.log(), /cannot_admit/);
  }),
);

test(
  "a node reports the problems that leave it ready",
  withDeployment({}, async ({ deployment, services, traffic, step }) => {
    const [first, second, last] = deployment.nodes;
    await step("backend", async () => {
      services.backend.close();
      await reportsProblem(deployment, first, "backend");
      await readiness(deployment, first, 200);
      assert.match((await deployment.run(["status", "--check-all"]).exits(EXIT.stopped)).stderr, /node1.*backend/s);
    });
    await step("connections without a PROXY header are counted", async () => {
      first.configure({ "proxy-protocol": true });
      await deployment.restartByHand(first);
      traffic.connect({ url: first.url });
      await serviceOf(deployment, first, ({ clients }) => clients.refused.proxy_header > 0);
    });
    for (const [node, section, kind] of [
      [second, "peer-tls", "peer_certificate"],
      [last, "admin-tls", "admin_certificate"],
    ]) {
      await step(kind, async () => {
        deployment.authority.issue(node, section, SHORT_LIVED);
        await reportsProblem(deployment, node, kind);
        assert.match(
          (await deployment.run(["status", "--check-all"]).exits(EXIT.stopped)).stderr,
          new RegExp(`${node.name}.*certificate`),
        );
      });
    }
  }),
);

test(
  "moim status --check-all --since compares with an earlier state",
  withDeployment({}, async ({ deployment, traffic, step }) => {
    const [first, second] = deployment.nodes;
    const saveState = async () => (await deployment.run(["status", "--json"]).exits(EXIT.done)).files[0];
    const check = (state, code) => deployment.run(["status", "--check-all", "--since", state]).exits(code);

    await step("a restarted node that serves passes", async () => {
      const state = await saveState();
      await check(state, EXIT.done);
      await deployment.restartByHand(first);
      await readiness(deployment, first, 200);
      await traffic.visited(15);
      await check(state, EXIT.done);
    });
    await step("a problem fails only if it is new", async () => {
      const state = await saveState();
      deployment.authority.issue(second, "peer-tls", SHORT_LIVED);
      await reportsProblem(deployment, second, "peer_certificate");
      assert.match((await check(state, EXIT.stopped)).stderr, /node2.*certificate/s);
      await check(await saveState(), EXIT.done);
    });
    deployment.authority.issue(second, "peer-tls");
    await serviceOf(deployment, second, ({ problems }) => problems.length === 0);
    await step("a restarted node that refuses what the others accept fails", async () => {
      const state = await saveState();
      first.configure({ "jwt.issuer": ["https://login.exampel"] });
      await deployment.restartByHand(first);
      await serviceOf(deployment, first, ({ clients, withdrawn }) => withdrawn || clients.refused.issuer >= 15);
      assert.match((await check(state, EXIT.stopped)).stderr, /node1.*issuer/s);
    });
  }),
);
