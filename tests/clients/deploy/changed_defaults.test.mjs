// No default takes away what a cluster is using: nodes ask for the missing lines, and the previous release accepts each of them.
import test from "node:test";
import assert from "node:assert/strict";
import { appendFileSync, readFileSync, renameSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { readComposeFile } from "../harness/compose_file.mjs";
import { change } from "../harness/export.mjs";
import { stayed } from "../harness/in_place.mjs";
import { skipWithoutRelease, unpack } from "../harness/releases.mjs";
import { superviseOnce } from "../harness/rolling_restart.mjs";
import { newSecret, token } from "../harness/tokens.mjs";

const RELEASE = "d2e3560";
const needsRelease = { skip: skipWithoutRelease(RELEASE) };
const room = "lobby";
const FOREIGN = { extraHeaders: { origin: "https://elsewhere.example" }, reconnection: false };

const script = (name) => readFileSync(new URL(`../../../scripts/${name}`, import.meta.url), "utf8");
/// The lines that an error offers, with their comments.
const offered = (output) => output.match(/(?<=^ {4})\S+ = .*/gm) ?? [];
const withoutComment = (line) => line.split("  #")[0];

/// A cluster whose nodes share one settings file, and a link to their binary, as on a machine with the package.
class Site {
  constructor(cluster, settings) {
    this.cluster = cluster;
    this.file = join(cluster.folder, "moim.toml");
    this.link = join(cluster.folder, "moim");
    this.keys = join(cluster.folder, "jwt.secret");
    this.secret = newSecret();
    this.admin = adminOf(cluster.nodes[0]);
    writeFileSync(this.keys, this.secret, { mode: 0o600 });
    this.write(settings);
    for (const node of cluster.nodes) Object.assign(node, { bin: this.link, env: { MOIM_CONFIG: this.file } });
  }

  write(settings) {
    writeFileSync(this.file, `${settings.replace("KEYS", this.keys)}\n`);
  }

  add(...lines) {
    appendFileSync(this.file, `${lines.join("\n")}\n`);
  }

  install(binary) {
    symlinkSync(binary, `${this.link}.new`);
    renameSync(`${this.link}.new`, this.link);
  }

  async start(binary) {
    this.install(binary);
    for (const node of this.cluster.nodes) node.start();
    await this.cluster.allReady();
  }

  login(user, options) {
    const auth = { token: token(this.secret, { sub: user, exp: Math.floor(Date.now() / 1000) + 3600 }) };
    return Client.ready(this.cluster.nodes[0].url, { user, auth, ...options });
  }

  /// Restarts a node, which must refuse to start. Returns the lines that it offers.
  async refusedRestart(node) {
    if (node.running) await node.term();
    const logged = node.log().length;
    node.start();
    assert.deepEqual(await node.exit, { code: 2, signal: null }, node.log().slice(logged));
    return offered(node.log().slice(logged));
  }
}

const withSite = (nodes, settings, body) =>
  withCluster({ nodes, auth: null, start: false }, (context) => {
    const { cluster } = context;
    return body({ ...context, site: new Site(cluster, settings), released: () => unpack(RELEASE, cluster.folder) });
  });

const JWT = 'auth = "jwt"\njwt.keys = ["KEYS"]';
const KEEPING = ['rights.rooms = ["*"]', 'namespaces = ["/", "/normal-chat", "/group-chat"]', 'text-type = "any"'];
const ENDING = ["rights.rooms = []", 'namespaces = ["/"]', 'text-type = "string"'];

for (const method of ["a rolling restart", "an upgrade in place"]) {
  test(
    `the preflight of ${method} from 0.5.0 prints all missing lines, and with them nothing is lost`,
    needsRelease,
    withSite(3, JWT, async ({ cluster, site, released }) => {
      await site.start(released());
      const ada = await site.login("ada", { ns: "/normal-chat" });
      await ada.ok("join", room);
      await ada.ok("message", { room, text: { poll: "lunch?" } });
      site.install(BIN);
      const inPlace = method === "an upgrade in place";
      const deploy = ["rolling-restart", ...(inPlace ? [...site.admin, "--in-place"] : superviseOnce(cluster))];

      const refusal = await moim(deploy, { code: 3 });
      assert.deepEqual(offered(refusal).map(withoutComment).sort(), [...KEEPING, ...ENDING].sort(), refusal);
      assert.match(refusal, /No node was restarted/);
      const known = await moim(["config", "check", "--config", site.file], { code: 2 });
      assert.deepEqual(offered(known).map(withoutComment), [ENDING[0], KEEPING[0]]);

      const line = (wanted) => offered(refusal).find((each) => withoutComment(each) === wanted);
      site.add(line(KEEPING[0]));
      for (const command of [deploy, ["upgrade", ...site.admin]]) {
        const rest = offered(await moim(command, { code: 3 })).map(withoutComment);
        assert.deepEqual(rest, [KEEPING[1], ENDING[1], KEEPING[2], ENDING[2]]);
      }
      stayed(ada);

      site.add(line(KEEPING[1]), line(KEEPING[2]));
      assert.doesNotMatch(await moim(deploy, { timeout: 120_000 }), /is not set/);
      if (inPlace) stayed(ada);
      await ada.waitReady(inPlace ? 1 : 2);
      await ada.ok("message", { room, text: { poll: "dinner?" } });
      assert.equal((await ada.ok("history", { room })).messages.length, 2);
    }),
  );
}

test(
  "the plan of an upgrade from 0.5.0 shows which history limits end, and one that is set stays",
  needsRelease,
  withSite(3, `${JWT}\n${KEEPING[0]}\nhistory.ttl = "30d"`, async ({ cluster, site, released }) => {
    await site.start(released());
    site.install(BIN);
    const ending = /these limits end, .*: history.size \(1000\), history.bytes \(4MiB\)\. If you rely on deletion/;
    const plan = await moim(["rolling-restart", "--in-place", "--dry-run", ...site.admin]);
    assert.match(plan, /history.size: "1000" -> "none"/);
    assert.match(plan, /history.grace: "0s" -> "1d"/);
    assert.match(plan, ending);

    assert.match(await moim(["upgrade", ...site.admin]), ending);
    await cluster.nodes[0].logged(ending);
    const { chat } = await cluster.admin(cluster.nodes[0], "/v1/cluster");
    const none = Number.MAX_SAFE_INTEGER;
    assert.deepEqual(chat.retention, { messages: none, bytes: none, ttl_ms: 30 * 86_400_000 });
    await cluster.stateHashes();
  }),
);

test(
  "a node that no preflight has checked refuses to start, and can still go back to 0.5.0",
  needsRelease,
  withSite(1, `${JWT}\n${KEEPING[0]}`, async ({ cluster, site, released }) => {
    const [node] = cluster.nodes;
    const old = released();
    await site.start(old);
    const ada = await site.login("ada", { ns: "/group-chat" });
    await ada.ok("join", room);
    await ada.ok("message", { room, text: 42 });

    site.install(BIN);
    await change(node, `/v1/nodes/${node.name}/upgrade`).catch(() => {}); // The response may be lost.
    await node.logged(/not upgraded, continuing with the current binary/);
    await ada.ok("history", { room });
    stayed(ada);

    const expected = [KEEPING[1], ENDING[1], KEEPING[2], ENDING[2]];
    assert.deepEqual((await site.refusedRestart(node)).map(withoutComment), expected);
    assert.deepEqual((await site.refusedRestart(node)).map(withoutComment), expected, "a second start changes nothing");

    site.add(ENDING[1], ENDING[2]);
    await site.start(old);
    await node.term();
    await site.start(BIN);
    await new Client(node.url, { ns: "/group-chat" }).next("connect_error", (why) => why === "Invalid namespace");
  }),
);

test(
  "a new node checks the data of the cluster that it joins",
  needsRelease,
  withSite(2, 'auth = "open"', async ({ cluster, site, released }) => {
    const [old, fresh] = cluster.nodes;
    site.install(BIN);
    Object.assign(old, { bin: released(), join: [] }).start();
    await cluster.ready(old);
    await change(old, "/v1/users/ada/join?ns=/normal-chat", { room });
    Object.assign(fresh, { join: [], addresses: { join: `127.0.0.1:${old.peer}` } });
    assert.deepEqual((await site.refusedRestart(fresh)).map(withoutComment), [KEEPING[1], ENDING[1]]);
  }),
);

test(
  "a removed line is asked for again, but nothing that a user does keeps a node from restarting",
  withSite(1, 'auth = "open"\nnamespaces = ["/", "/t/{id}"]\ntext-type = "any"', async ({ cluster, site }) => {
    const [node] = cluster.nodes;
    await site.start(BIN);
    await change(node, "/v1/users/ada/join?ns=/t/acme", { room });
    await change(node, `/v1/rooms/${room}/messages`, { text: ["old"] });

    site.write('auth = "open"');
    const expected = ['namespaces = ["/", "/t/{id}"]', ENDING[1], KEEPING[2], ENDING[2]];
    assert.deepEqual(offered(await moim(["upgrade", ...site.admin], { code: 3 })).map(withoutComment), expected);
    assert.deepEqual((await site.refusedRestart(node)).map(withoutComment), expected);

    site.add(ENDING[1], ENDING[2]);
    await site.start(BIN);
    await moim(["upgrade", ...site.admin]);
    site.write('auth = "open"');
    await cluster.restart(node);
  }),
);

test(
  "the Debian package's own settings upgrade as they are, unless another website is connected",
  needsRelease,
  withSite(1, script("package.sh").match(/<<'SETTINGS'\n(.*)\nSETTINGS/s)[1], async ({ cluster, site, released }) => {
    const [node] = cluster.nodes;
    await site.start(released());
    const ada = await Client.ready(node.url, { user: "ada", extraHeaders: { origin: "http://localhost:5173" } });
    await ada.ok("join", room);
    await ada.ok("message", { room, text: "hello" });
    const page = await Client.ready(node.url, { user: "page", ...FOREIGN });

    site.install(BIN);
    const refusal = await moim(["upgrade", ...site.admin], { code: 3 });
    assert.deepEqual(offered(refusal).map(withoutComment), ['origins = ["*"]', "origins = []"], refusal);
    await page.ok("rooms");
    await new Promise((resolve) => page.manager.engine.once("close", resolve) && page.close());

    await moim(["upgrade", ...site.admin]);
    await ada.ok("message", { room, text: "still here" });
    stayed(ada);
    await new Client(node.url, { user: "ada", ...FOREIGN }).next("connect_error");
  }),
);

test(
  "an open chat that other machines reach must choose its origins when it upgrades",
  needsRelease,
  withSite(1, 'auth = "open"\ntrusted-proxies = ["127.0.0.1"]', async ({ cluster, site, released }) => {
    const [node] = cluster.nodes;
    await site.start(released());
    site.install(BIN);
    const lines = offered(await moim(["upgrade", ...site.admin], { code: 3 }));
    assert.deepEqual(await site.refusedRestart(node), lines);
    site.add(lines[0]);
    await site.start(BIN);
    await Client.ready(node.url, { user: "page", ...FOREIGN });
  }),
);

/// For each container file: its settings for the chat, and how a printed line is added to them.
const CONTAINER_FILES = {
  "compose.yaml": {
    read: () => readComposeFile().services.node1.environment,
    names: { auth: "MOIM_AUTH", keys: "MOIM_JWT_KEYS", rooms: "MOIM_RIGHTS_ROOMS" },
    form: /(MOIM_\w+)=(.*)/,
    field: "env",
  },
  "kubernetes.yaml": {
    read: () =>
      Object.fromEntries(
        script("deploy/kubernetes.yaml")
          .matchAll(/^ +- --([\w-]+)=(.*)/gm)
          .map(([, ...pair]) => pair),
      ),
    names: { auth: "auth", keys: "jwt-keys", rooms: "rights-rooms" },
    form: /# --([\w-]+)=(\S*)/,
    field: "addresses",
  },
};

for (const [name, { read, names, form, field }] of Object.entries(CONTAINER_FILES)) {
  test(
    `with the ${name} of 0.5.0, the first new node halts the rollout and prints a line that both versions accept`,
    needsRelease,
    withSite(3, "", async ({ cluster, site, released }) => {
      const shipped = read();
      const configure = (node, ...added) =>
        (node[field] = { [names.auth]: shipped[names.auth], [names.keys]: site.keys, ...Object.fromEntries(added) });
      for (const node of cluster.nodes) configure(node);
      await site.start(released());
      const ada = await site.login("ada");
      await ada.ok("join", room);

      const [first, second, third] = cluster.nodes;
      third.bin = BIN;
      const [closed, open] = (await site.refusedRestart(third)).map((line) => line.match(form).slice(1));
      assert.deepEqual(closed, [names.rooms, shipped[names.rooms]], "the new file has the line for private rooms");
      await ada.ok("message", { room, text: "the others keep serving" });

      configure(third, open);
      third.start();
      await cluster.ready(third);
      configure(second, open);
      await cluster.restart(second);

      // The way to private rooms: add the members who joined on their own, and then change the line.
      await change(third, "/v1/users/ada/join", { room });
      for (const bin of [site.link, BIN]) {
        first.bin = bin;
        configure(first, closed);
        await cluster.restart(first);
        await (await site.login("ada")).ok("message", { room, text: "private" });
        assert.equal((await (await site.login("eve")).request("join", room)).error.code, "forbidden");
      }
    }),
  );

  test(
    `the new ${name} makes the rooms of a new cluster private, but asks first in a cluster of 0.5.0`,
    needsRelease,
    withSite(1, "", async ({ cluster, site, released }) => {
      const [node] = cluster.nodes;
      const shipped = read();
      const [preset] = script(`deploy/${name}`).match(/PRIVATE_ROOMS_PRESET/);
      node.env = {};
      node[field] = { [names.auth]: shipped[names.auth], [names.keys]: site.keys };
      await site.start(released());
      await (await site.login("ada")).ok("join", room);

      node[field][names.rooms] = shipped[names.rooms];
      node.env[preset] = "true";
      site.install(BIN);
      assert.deepEqual((await site.refusedRestart(node)).map(withoutComment), [KEEPING[0], ENDING[0]]);

      const startsPrivate = async () => {
        await site.start(BIN);
        assert.equal((await (await site.login("eve")).request("join", room)).error.code, "forbidden");
        await node.term();
      };
      delete node.env[preset];
      await startsPrivate();
      node.env[preset] = "true";
      node.data += "-new";
      await startsPrivate();
    }),
  );
}
