// What a backend costs: the latency that a check adds beside a bare HTTP request, an emit, a webhook's CPU, and the lookup for a push.
//
//     MOIM_BIN=target/release/moim node tests/clients/bench/backend.mjs
import { fork } from "node:child_process";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { Agent, createServer, request } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { Client, closeAll } from "../harness/client.mjs";
import { Cluster } from "../harness/cluster.mjs";
import { newWebhookSecret } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";
import { print, processorTime, sum } from "./common.mjs";

const [ROUNDS, BURST, MEMBERS] = [3000, 20_000, 20_000];
const message = { room: "lobby", text: "x".repeat(100) };
const agent = new Agent({ keepAlive: true, maxSockets: 16 });
const times = (length, act) => Promise.all(Array.from({ length }, (_, n) => act(n)));

async function call(port, path, body) {
  const sent = request({ host: "127.0.0.1", port, path, agent, method: body ? "POST" : "GET" }).end(
    JSON.stringify(body),
  );
  return text((await once(sent, "response"))[0]);
}

async function offlineRecipients(admin, id, after) {
  const query = after ? `?after=${after}` : "";
  const { users, next } = JSON.parse(await call(admin, `/v1/rooms/all/messages/${id}/offline${query}`));
  return next ? [...users, ...(await offlineRecipients(admin, id, next))] : users;
}

async function cpuOf({ nodes }, act) {
  const before = sum(nodes.map(processorTime));
  await act();
  return sum(nodes.map(processorTime)) - before;
}

/// The actions take turns, so that all meet the same machine.
async function compareLatency(actions) {
  const samples = Object.entries(actions).map(([name, act]) => ({ name, act, ms: [] }));
  for (let round = 0; round < ROUNDS; round++) {
    for (const { act, ms } of round % 2 ? samples : samples.toReversed()) {
      const began = performance.now();
      await act();
      ms.push(performance.now() - began);
    }
  }
  for (const { name, ms } of samples)
    print({ [`${name}, p50 ms`]: ms.sort((a, b) => a - b)[ROUNDS / 2], [`${name}, p99 ms`]: ms[ROUNDS * 0.99] });
}

async function measure(port, clusters) {
  const [url, actions] = [`http://127.0.0.1:${port}/`, { "bare request": () => call(port, "/", message) }];
  for (const [name, settings] of Object.entries({
    plain: {},
    check: { "backend.url": url, "backend.check": "message,react" },
    webhook: { "webhook.url": url },
  })) {
    const cluster = (clusters[name] = await Cluster.start({ start: false }));
    const file = join(cluster.folder, "backend.secret");
    writeFileSync(file, newWebhookSecret());
    cluster.settings = { ...settings, "backend.secret-file": file };
    cluster.nodes.forEach((node) => node.start());
    await cluster.allReady();
    const leader = await cluster.leader();
    const clients = await times(20, (n) => Client.ready(leader.url, { user: `u${n}`, transports: ["websocket"] }));
    for (const client of clients) await client.ok("join", client.user);
    const send = (client) => client.ok("message", { ...message, room: client.user });
    const cpu = await cpuOf(cluster, async () => {
      for (let n = 0; n < BURST; n += clients.length) await Promise.all(clients.map(send));
      await eventually("all is delivered", async () =>
        (await call(leader.admin, "/metrics")).includes("moim_webhook_backlog_events 0"),
      );
    });
    print({ [`${name}, CPU µs a message`]: (cpu * 1000) / BURST });
    actions[name] = () => send(clients[0]);
  }
  const [{ admin }] = clusters.plain.nodes;
  const emit = (volatile) => call(admin, "/v1/emit", { users: ["u0"], event: "notice", args: [message], volatile });
  await compareLatency({ ...actions, emit: () => emit(false), "volatile emit": () => emit(true) });

  await times(MEMBERS, (n) => call(admin, `/v1/users/member${n}/join`, { room: "all" }));
  const { id } = JSON.parse(await call(admin, "/v1/rooms/all/messages", { text: "news" }));
  // After a restart, the rows come from the checkpoint instead of from memory.
  await clusters.plain.restart(clusters.plain.nodes[0]);
  let users;
  const cpu = await cpuOf(clusters.plain, async () => {
    for (let n = 0; n < 10; n++) users = await offlineRecipients(admin, id);
  });
  print({ [`push to ${users.length} members, CPU ms`]: cpu / 10 });
}

if (process.send) {
  const server = createServer((asked, response) => asked.resume().on("end", () => response.end('{"ok":true}')));
  server.listen(0, "127.0.0.1", () => process.send(server.address().port));
  process.on("disconnect", () => process.exit());
} else {
  const [backend, clusters] = [fork(process.argv[1]), {}];
  try {
    await measure((await once(backend, "message"))[0], clusters);
  } finally {
    closeAll();
    backend.kill();
    await Promise.all(Object.values(clusters).map((cluster) => cluster.destroy()));
  }
}
