// What the pages of `src/docs/operate/` must lead to. Each trial follows the install guide, and then one other page.
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { Client } from "../../harness/client.mjs";
import { http } from "../../harness/http.mjs";
import { leaks } from "../../harness/secrets.mjs";
import { eventually } from "../../harness/wait.mjs";
import { ROUTER, readdress } from "../network.mjs";
import { Site } from "./site.mjs";

/// The user and the room of the install guide's client, which has written "hello" there.
const room = "lobby";
const ADA = { sub: "ada", rooms: [room] };

const texts = async (client) => (await client.ok("history", { room })).messages.map(({ text }) => text);

/// A page's own words about what a command says.
const promised = (page, words) => assert.ok(page.text.includes(`\`${words}\``), `the page explains "${words}"`);

function assertListsVoters(output) {
  for (const name of ["a", "b", "c"]) assert.match(output, new RegExp(`^${name} .*voter`, "m"), output);
}

/// On a busy machine, HAProxy may take a reloading node for frozen and disconnect its clients. They must recover then.
const assertKeptSession = (client) =>
  assert.deepEqual(
    client.readies.slice(1).filter(({ recovered }) => !recovered),
    [],
  );

/// The last step of a page that has rebuilt the cluster.
async function checkRebuiltCluster(site, page) {
  await site.allVote();
  assertListsVoters(await page.next("moim status"));
  await site.assertSameState();
}

async function assertRoomIsPrivate(site) {
  const eve = await site.client("balancer", { sub: "eve" });
  for (const [event, payload] of [
    ["join", room],
    ["join", { room, only: "session" }],
    ["history", { room }],
  ]) {
    assert.equal(
      (await eve.request(event, payload)).error?.code,
      "forbidden",
      `${event} with a token that has no rooms`,
    );
  }
  eve.close();
}

async function install(site, { hasPackage }) {
  const guide = site.open("install.md");
  const byHand = guide.steps.pop();
  assert.equal(byHand.heading, "Without a package");
  if (!hasPackage) guide.steps[0] = byHand;
  await guide.next(hasPackage ? "apt install" : "useradd");
  await guide.next("moim token secret");
  await guide.next("rights.rooms");
  const summary = await guide.next("moim config check");
  assert.ok(guide.text.includes(`\`\`\`text\n${summary}\`\`\``), `the guide shows this summary:\n${summary}`);
  await guide.next("scp");
  await guide.next("scp");
  await guide.next("systemctl enable");
  await site.allVote();
  await guide.next("haproxy");
  assertListsVoters(await guide.next("moim status"));
  for (const hostname of ["a", "b", "c"]) {
    const files = await site.machines[hostname].run("cd /etc/moim; stat -c '%U:%G %a' *.secret admin.token operators");
    assert.equal(files, "root:moim 640\n".repeat(4));
  }

  await guide.next("socket.io-client");
  assert.equal((await guide.next("--user ada")).match(/ok: true/g)?.length, 2);
  assert.equal((await guide.next("--user eve")).match(/'forbidden'/g)?.length, 2);
  const ada = await site.client("balancer", ADA);
  const incarnations = async () => (await site.admin("a", "/v1/cluster")).nodes.map(({ incarnation }) => incarnation);
  const before = await incarnations();
  await guide.next("systemctl reload moim");
  await eventually("each node runs anew", async () =>
    (await incarnations()).every((incarnation, nth) => incarnation > before[nth]),
  );
  assert.deepEqual(await texts(ada), ["hello"]);
  assertKeptSession(ada);
  ada.close();
  await assertRoomIsPrivate(site);
  assert.match(await guide.next("moim backup"), /^first\.backup contains 1 room, 1 membership, 1 message, 0 bans/m);
  assert.match(await guide.next("moim-backup.timer"), /^moim-000001-.*\.backup$/m);
  guide.assertFinished();
}

async function restoreBackup(site) {
  const page = site.open("backup.md");
  const ada = await site.client("a", ADA);
  const kept = await ada.ok("message", { room, text: "kept", mid: "1" });
  assert.match(await page.next("moim backup"), /^chat\.backup contains 1 room, 1 membership, 2 messages, 0 bans/m);
  assert.match(
    await page.next("--admin-token-file"),
    /^chat\.backup contains 1 room, 1 membership, 2 messages, 0 bans/m,
  );
  const lost = await ada.ok("message", { room, text: "too late" });
  await site.machines.a.run("moim user ban eve");

  await page.next("systemctl stop haproxy");
  await page.next("systemctl stop moim");
  assert.match(await page.next("moim restore"), /contains 1 room, 1 membership, 2 messages, 0 bans/);
  assert.equal(await site.machines.a.run("find /var/lib/moim ! -user moim"), "");
  await site.ready("a");
  const ready = await ada.waitReady(2);
  assert.deepEqual([ready.recovered, ready.rooms], [false, [room]]);
  assert.deepEqual(await texts(ada), ["hello", "kept"]);
  const { trimmed, messages } = await ada.ok("history", { room, after: lost.id });
  assert.deepEqual([trimmed, messages], [true, []]);
  assert.equal((await ada.ok("message", { room, text: "kept", mid: "1" })).id, kept.id);
  const next = await ada.ok("message", { room, text: "after it" });
  assert.ok(next.id > lost.id, `${next.id} names no message of the old cluster`);

  await page.next("systemctl start");
  await checkRebuiltCluster(site, page);
  assert.deepEqual(await texts(await site.client("b", ADA)), ["hello", "kept", "after it"]);
  await assert.rejects(http(80, "/", { host: ROUTER }), "no client gets in before the ban is repeated");
  assert.deepEqual((await site.admin("a", "/v1/bans")).bans, []);
  await page.next("systemctl start haproxy");
  await assertRoomIsPrivate(site);
  await page.next("rm -rf");
  page.assertFinished();
}

async function recoverLostMajority(site) {
  const page = site.open("lost-majority.md");
  const { b, c } = site.machines;
  const ada = await site.client("a", ADA);
  await ada.ok("message", { room, text: "before" });
  const old = (await site.admin("a", "/v1/cluster")).cluster;
  await Promise.all([b.crash(), c.crash()]);

  assert.match(await page.next("--stale"), /^last\.backup contains 1 room, 1 membership, 2 messages, 0 bans/m);
  const plan = await page.next("moim node recover", { code: 3 });
  assert.match(plan, /nothing was changed/);
  assert.match(plan, /^b +voter +no/m);
  assert.match(await page.next("--force"), /1 room, 1 membership, 2 messages, 0 bans/);
  await site.ready("a");
  assert.deepEqual([(await ada.waitReady(2)).recovered, ada.last.rooms], [false, [room]]);
  await ada.ok("message", { room, text: "alone" });
  assert.deepEqual(await texts(ada), ["hello", "before", "alone"]);

  // Both were lost "for ever", and come back with their disks. Together they had the majority. They may exit before systemctl returns.
  await Promise.all([b, c].map((machine) => machine.attempt("systemctl start moim")));
  for (const machine of [b, c]) {
    assert.deepEqual(await machine.services.get("moim").exit, { code: 3, signal: null });
    assert.match(readFileSync(machine.logFile("moim"), "utf8"), /has recovered cluster/);
  }
  promised(page, "has recovered cluster");
  // The node may have been not ready while the others answered, because they could have had their majority.
  await site.ready("a");
  await ada.ok("message", { room, text: "still alone" });
  assert.equal(ada.readies.length, 2, "its client has noticed nothing");

  await c.run("rm -r /var/lib/moim/*"); // a new disk
  await page.next("systemctl start");
  await checkRebuiltCluster(site, page);
  assert.notEqual((await site.admin("b", "/v1/cluster")).cluster, old);
  assert.deepEqual(await texts(await site.client("c", ADA)), ["hello", "before", "alone", "still alone"]);
  page.assertFinished();
}

async function changeNodes(site) {
  const page = site.open("nodes.md");
  assertListsVoters(await page.next("moim node list"));

  await site.newMachine("b");
  await page.next("apt install");
  await page.next("systemctl enable");
  await site.learns("b");
  assert.match(await page.next("moim node list"), /^b +learner/m);
  assert.match(await page.next("moim node replace", { mayBeEarly: true }), /is now a voter in place of b/);
  await site.allVote();
  assertListsVoters(await site.machines.b.run("moim status"));
  const ada = await site.client("b", ADA);
  assert.deepEqual(await texts(ada), ["hello"]);

  await page.next('name = "d"');
  await site.learns("d");
  await site.ready("d");
  await page.next("moim node promote", { mayBeEarly: true });
  await site.allVote(["a", "b", "c", "d"]);
  await page.next("moim node remove");
  await page.next("systemctl disable");
  await site.allVote();

  await page.next("systemctl stop");
  await readdress(site.machines.c, "10.0.0.5");
  await page.next("systemctl start");
  await site.allVote();
  await page.next("systemctl reload haproxy");
  await eventually(
    "the balancer sends a client to c",
    async () => (await site.client("balancer", ADA)).last.node === "c",
  );
  await page.next("systemctl reload moim");

  const oldSecret = site.secret("cluster.secret");
  for (const about of ["moim token secret", "scp", "chgrp", "systemctl reload", "rm "]) await page.next(about);
  assert.notEqual(site.secret("cluster.secret"), oldSecret);
  await site.allVote();
  await ada.ok("message", { room, text: "after it" });
  await site.assertSameState();
  page.assertFinished();
}

async function replaceMachines(site) {
  const page = site.open("replace-machines.md");
  await site.addMachine("e", "10.0.0.5");
  await site.addMachine("f", "10.0.0.6");
  await site.publishName("moim.internal", ["a", "b", "c", "d", "e", "f"]);
  const ada = await site.client("balancer", ADA);
  for (const about of ["apt install", "node.take-votes", "/readyz", "systemctl reload haproxy"]) await page.next(about);
  await page.next("moim drain");
  await eventually("the client is off a", () => ada.socket.connected && ada.last.node !== "a");
  for (const about of ["--check-all", "/readyz"]) await page.next(about);
  await ada.ok("message", { room, text: "beside them" });
  await page.next("systemctl disable");
  const status = await page.next("moim status");
  for (const name of ["a", "b", "c"]) assert.match(status, new RegExp(`^${name} +learner`, "m"));
  for (const name of ["d", "e", "f"]) assert.match(status, new RegExp(`^${name} +voter`, "m"));
  await eventually("the client is on a new node", () => ada.socket.connected && "def".includes(ada.last.node));
  assertKeptSession(ada);
  await ada.ok("message", { room, text: "on new machines" });
  assert.deepEqual(await texts(ada), ["hello", "beside them", "on new machines"]);
  const backup = "moim backup new.backup --admin moim.internal:3100 --token-file /etc/moim/admin.token";
  assert.match(await site.machines.a.run(backup), /3 messages/);
  page.assertFinished();
}

async function encrypt(site) {
  const page = site.open("encryption.md");
  const { a, balancer } = site.machines;
  const certificate = (name, options = "") =>
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 " +
    `-subj /CN=${name.split("/").at(-1)} -keyout ${name}.key -out ${name}.pem ${options}`;

  await balancer.run(certificate("chat", `-addext subjectAltName=IP:${ROUTER}`));
  await page.next("ssl crt");
  const token = (await a.run("moim token create --key /etc/moim/jwt.secret --user ada --rooms lobby")).trim();
  const ada = await Client.ready(`https://${ROUTER}`, { auth: { token }, ca: readFileSync(balancer.path("chat.pem")) });

  for (const about of ["openssl", "scp", "admin-tls.cert"]) await page.next(about);
  assertListsVoters(await page.next("moim status"));
  await assert.rejects(site.admin("a", "/v1/nodes"), "the admin port refuses plain HTTP");

  await a.run(certificate("authority"));
  const signed = `-CA ${a.path("authority.pem")} -CAkey ${a.path("authority.key")} -addext basicConstraints=critical,CA:FALSE`;
  for (const hostname of ["a", "b", "c"]) {
    await site.machines[hostname].run(
      `${certificate("/etc/moim/peer", signed)}; cp ${a.path("authority.pem")} /etc/moim/peer-ca.pem`,
    );
  }
  await page.next("peer-tls.cert");
  await page.next("peer-tls.ca");
  await site.ready("a", "b", "c");
  await ada.ok("message", { room, text: "encrypted" });
  assert.deepEqual(await texts(ada), ["hello", "encrypted"]);
  assertKeptSession(ada);
  page.assertFinished();
}

const PAGES = {
  "backup.md": restoreBackup,
  "lost-majority.md": recoverLostMajority,
  "nodes.md": changeNodes,
  "replace-machines.md": replaceMachines,
  "encryption.md": encrypt,
};

/// Follows the install guide and then `page`. `folder` gets the logs. Returns a report with the failure, if there is one.
export async function runTrial({ folder, page, hasPackage = true }) {
  process.umask(0o022);
  try {
    const site = await Site.create(folder);
    await install(site, { hasPackage });
    site.secret("cluster.secret");
    await PAGES[page](site);
    const logs = readdirSync(folder).filter((name) => name.endsWith(".moim.log"));
    assert.deepEqual(leaks(logs.map((name) => join(folder, name))), [], "a secret is in a log");
    return { failures: [] };
  } catch (error) {
    return { failures: [error.stack] };
  }
}
