// `webhook.url`: the cluster posts its events in order and at least once.
import test from "node:test";
import assert from "node:assert/strict";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { during, restartEach } from "../harness/program.mjs";
import { ALLOW, SignedBackend, gate, never, refusal, withBackend } from "../harness/signed_backend.mjs";
import { PATIENCE, eventually, sleep } from "../harness/wait.mjs";

const room = "lobby";
const metric = async (node, name) =>
  Number((await http(node.admin, "/metrics")).text.match(new RegExp(`^moim_webhook_${name} (\\d+)`, "m"))[1]);
const post = async (node, text) =>
  (await http(node.admin, `/v1/rooms/${room}/messages`, { method: "POST", body: { text } })).json.id;
const idsAt = (backend) => backend.dataOf("message").map(({ id }) => id);

test(
  "every acknowledged message reaches the webhook in order, and no refused one is stored",
  withBackend({ links: true, settings: { "history.size": 100_000 } }, async ({ cluster, backend, cleanup }) => {
    const balancer = await Haproxy.start(cluster);
    cleanup(() => balancer.close());
    const clients = await Promise.all(["ada", "bob", "cy"].map((user) => Client.ready(balancer.url, { user })));
    for (const client of clients) await client.ok("join", room);
    const [acked, isForbidden] = [[], (n) => n % 5 === 4];
    const check = ({ text }) =>
      isForbidden(Number(text)) ? refusal("no") : [200, { ok: true, fields: { attempt: backend.requests.length } }];
    backend.check = check;
    async function write(client, n) {
      const ack = await eventually("a final ack", async () => {
        const ack = await client.request("message", { room, text: `${n}`, mid: `${n}` });
        return !ack.error?.retry && ack;
      });
      assert.equal(ack.error?.code, isForbidden(n) ? "no" : undefined);
      if (ack.ok) acked.push(ack.id);
      await sleep(100);
    }
    const deliveryContinues = (count = acked.length) =>
      eventually("more deliveries", () => idsAt(backend).length > count + 5);
    async function faults() {
      await restartEach({ cluster, balancer });
      await upgrade(await cluster.leader());
      const killed = await cluster.leader();
      await killed.kill9();
      await deliveryContinues();
      killed.start();
      await cluster.ready(killed);
      const links = cluster.linksOf(await cluster.leader());
      links.forEach((link) => link.cut());
      await deliveryContinues();
      links.forEach((link) => link.heal());
      await cluster.allReady();

      backend.events = () => [503];
      backend.check = (request) => (backend.requests.length % 2 ? undefined : check(request));
      await restartEach({ cluster, balancer });
      await eventually(
        "the backend has failed for a minute",
        async () => (await metric(cluster.nodes[0], "backlog_age_seconds")) >= 60,
        { within: 3 * PATIENCE, every: 1000 },
      );
      await eventually("the status names the cause", async () =>
        /webhook.url: status 503/.test(await moim(["status", ...adminOf(cluster.nodes[0])])),
      );
      await Promise.all(cluster.nodes.map((node) => node.kill9()));
      Object.assign(backend, { check, events: () => ALLOW });
      cluster.nodes.forEach((node) => node.start());
      await cluster.allReady();
    }
    const running = faults();
    await Promise.all(clients.map((client) => during(running, (n) => write(client, n), 1)));
    await eventually("the last message is delivered", () => idsAt(backend).includes(acked.sort().at(-1)));
    assert.deepEqual(idsAt(backend), acked);
    const history = [];
    for (let page = { more: true }; page.more; history.unshift(...page.messages)) {
      page = await cluster.admin(
        cluster.nodes[0],
        `/v1/rooms/${room}/messages?consistency=linearizable&before=${page.next ?? "zzzzzzzzzzz"}`,
      );
    }
    assert.deepEqual(
      history.filter(({ what }) => what === "message").map(({ id }) => id),
      acked,
    );
    await cluster.stateHashes();
  }),
);

test(
  "the backlog is bounded, and batches fit the backend",
  withBackend(
    { settings: { "webhook.backlog": "128KiB", "webhook.events": "message", "webhook.timeout": "60s" } },
    async ({ cluster, backend, step }) => {
      const [node] = cluster.nodes;

      await step(
        "a full backlog drops the oldest events for a gap, and a batch that is too large is split",
        async () => {
          const [retries, sent] = [[], [await post(node, "first")]];
          await eventually("the first is delivered", () => idsAt(backend).length);
          backend.events = (_, headers) => (retries.push(headers["webhook-id"]), [500]);
          for (let n = 0; n < 40; n++) sent.push(await post(node, "x".repeat(8000)));
          await eventually("a retry with the same id", () => retries.length > new Set(retries).size);
          await eventually(
            "the metrics show it",
            async () => (await metric(node, "dropped_total")) === 24 && (await metric(node, "backlog_events")) === 16,
          );
          backend.events = ({ events }) => (events.length > 3 ? [413] : ALLOW);
          await eventually("the rest is delivered", async () => (await metric(node, "backlog_bytes")) === 0);
          assert.deepEqual(
            backend.delivered.slice(-17).map(({ type, data }) => data.id ?? type),
            ["gap", ...sent.slice(-16)],
          );
        },
      );

      await step(
        "a planned stop and the next sender wait for the batch in flight, and a compaction names it",
        async () => {
          const [slow, before, leader] = [gate(), backend.requests.length, await cluster.leader()];
          const [other] = cluster.others(leader);
          backend.events = () => slow;
          const id = await post(node, "regretted");
          await http(node.admin, `/v1/rooms/${room}/messages/${id}`, { method: "DELETE" });
          await eventually("the request", () => backend.requests.length > before);
          const restarted = cluster.restart(leader);
          await eventually("another leader", async () => (await cluster.leader(other)) !== leader);
          assert.match(
            (await http(other.admin, "/v1/compact", { method: "POST" })).json.warning,
            /webhook had not received/,
          );
          slow.open(ALLOW);
          await restarted;
          assert.equal(backend.requests.length, before + 1);
          await moim(["compact", ...adminOf(other)]);
        },
      );

      await step("a follower sends if the leader has no webhook", async () => {
        node.env = { MOIM_WEBHOOK_URL: "", MOIM_WEBHOOK_EVENTS: "" };
        await cluster.restart(node);
        await eventually(
          "it leads",
          async () =>
            (await http(node.admin, "/v1/cluster/leader", { method: "POST", body: { node: node.name } })) &&
            (await cluster.leader()) === node,
        );
        backend.events = () => [500];
        const id = await post(node, "last");
        await eventually("the leader reports the backlog", () => metric(node, "backlog_events"));
        backend.events = () => ALLOW;
        await eventually("it is delivered", () => idsAt(backend).includes(id));
      });
    },
  ),
);

test(
  "an upgrade that waits for the webhook and then for a check still tells the operator why it is refused",
  withBackend({}, async ({ cluster, backend }) => {
    const leader = await cluster.leader();
    const ada = await Client.ready(leader.url, { user: "ada" });
    const [batch, check] = [gate(), gate()];
    backend.events = () => (batch.open(), never());
    backend.check = () => (check.open(), never());
    await eventually("a batch at the webhook", async () => (await post(leader, "hi")) && backend.requests.length > 0);
    ada.socket.emit("join", room);
    await Promise.all([batch, check]);
    assert.match(
      await moim(["upgrade", leader.name, ...adminOf(cluster.others(leader)[0])], { code: 3 }),
      /still running/,
    );
  }),
);

test(
  "a message that is posted while a new cluster starts is refused, or reaches the webhook",
  withCluster({ start: false }, async ({ cluster, cleanup }) => {
    const backend = await SignedBackend.start(cluster.folder);
    cleanup(() => backend.close());
    cluster.settings = { ...cluster.settings, "webhook.url": backend.url, "backend.secret-file": backend.secretFile };
    for (const node of cluster.nodes) node.start();
    const postEarly = (node) => eventually("a post is accepted", () => post(node, "early"), { every: 1 });
    const acked = await Promise.all(cluster.nodes.map(postEarly));
    await cluster.allReady();
    const last = await post(cluster.nodes[0], "last");
    await eventually("the last message is delivered", () => idsAt(backend).includes(last));
    for (const id of acked) assert.ok(idsAt(backend).includes(id), id);
  }),
);
