// `jwt.keys` with an https:// address: a login service changes its keys and is away at times, and no client is
// disconnected. And with files: a key ends when an operator takes it away, and never by a fault.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { createServer as createProxy } from "node:http";
import { createServer } from "node:https";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { adminOf, moim } from "./harness/cli.mjs";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { stayed, upgrade } from "./harness/in_place.mjs";
import { skipWithout } from "./harness/installed.mjs";
import { Ledger, numbered } from "./harness/ledger.mjs";
import { publish } from "./harness/load.mjs";
import { freePort } from "./harness/ports.mjs";
import { during } from "./harness/program.mjs";
import { newSecret, pairs, token } from "./harness/tokens.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-keys-"));
after(() => rmSync(folder, { recursive: true }));

/// A login service that publishes its public keys at an https:// address of this machine.
class LoginService {
  keys = {};
  current = null;
  hasIds = true;
  reads = 0;

  static async start() {
    const service = new LoginService();
    service.certificate = join(folder, "certificate.pem");
    const key = join(folder, "key.pem");
    const made = spawnSync("openssl", ["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "2",
      "-subj", "/CN=login", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE",
      "-keyout", key, "-out", service.certificate]);
    assert.equal(made.status, 0, String(made.stderr));
    service.options = { key: readFileSync(key), cert: readFileSync(service.certificate) };
    service.port = await freePort();
    service.url = `https://127.0.0.1:${service.port}/keys`;
    service.add("one");
    await service.open();
    return service;
  }

  /// Signs with a new key from now on. The old ones stay published until they are taken away.
  add(kid) {
    this.keys[kid] = pairs().ES256;
    this.current = kid;
  }

  async open() {
    this.server = createServer(this.options, (request, response) => {
      this.reads += 1;
      // Firewalls have this rule.
      if (!request.headers["user-agent"]) return response.writeHead(403).end();
      const id = (kid) => (this.hasIds ? { kid } : {});
      const jwk = ([kid, { publicKey }]) => ({ ...publicKey.export({ format: "jwk" }), ...id(kid), use: "sig", alg: "ES256" });
      response.end(this.page ?? JSON.stringify({ keys: Object.entries(this.keys).map(jwk) }));
    });
    await new Promise((resolve) => this.server.listen(this.port, "127.0.0.1", resolve));
  }

  async close() {
    this.server.closeAllConnections();
    await new Promise((resolve) => this.server.close(resolve));
  }

  token(sub, claims) {
    return token(this.keys[this.current].privateKey, { sub, iss: "login", ...claims }, { alg: "ES256", header: { kid: this.current } });
  }
}

const skip = skipWithout("openssl");
const login = skip ? undefined : await LoginService.start();
after(() => login?.close());
// The node also has a file with a private key. The log warns of it once.
const own = join(folder, "own.pem");
writeFileSync(own, pairs().EdDSA.privateKey.export({ type: "pkcs8", format: "pem" }));
const settings = { "jwt.keys": `${login?.url},${own}`, "jwt.issuer": "login", "jwt.leeway": "0s" };

test("a login service changes its keys under load, and is away", { skip },
  withCluster({ auth: "jwt", settings, start: false }, async ({ cluster, step }) => {
    const [one, two, three] = cluster.nodes;
    for (const node of cluster.nodes) {
      node.env = { SSL_CERT_FILE: login.certificate };
      node.start();
    }
    await cluster.allReady();

    await step("tokens run out and keys change during a rolling restart, and nothing is lost", async () => {
      const ledger = new Ledger();
      const room = unique("room");
      for (const node of [one, two, three]) {
        const user = unique("user");
        // Each token ends after some seconds, so that all of them come back with one of the new key.
        const auth = (give) => give({ token: login.token(user, { exp: Date.now() / 1000 + 10 }) });
        const client = await Client.ready(node.url, { user, auth });
        ledger.add(user, client);
        await client.ok("join", room);
        ledger.joined(user, room);
      }
      login.add("two");
      const deploy = (async () => {
        for (const node of cluster.nodes) await cluster.restart(node);
        delete login.keys.one;
      })();
      // Each of them comes back after the restart of its node, and again when its token has ended.
      const cameBack = () => [...ledger.receivers.values()].every(({ client }) => client.readies.length > 2);
      await during(Promise.all([deploy, eventually("all are back twice", cameBack)]), async (n) => {
        for (const [user, { client }] of ledger.receivers) await publish(ledger, user, client, room, numbered(n));
        await sleep(50);
      }, 10);
      await eventually("everything delivered", () => ledger.settled());
      assert.deepEqual(ledger.check(), []);
      for (const { client } of ledger.receivers.values()) {
        assert.deepEqual(client.finals, []);
        client.close();
      }
    });

    await step("a token that names an unknown key is refused for good, and the address is not read for each of them", async () => {
      const reads = login.reads;
      const stranger = pairs().ES256.privateKey;
      const reasons = await Promise.all(Array.from({ length: 20 }, async () => {
        const client = new Client(two.url, { auth: { token: token(stranger, { sub: "eve", iss: "login" }, { alg: "ES256", header: { kid: unique("kid") } }) } });
        const error = await new Promise((resolve) => client.socket.on("connect_error", resolve));
        return error.data?.reason;
      }));
      assert.deepEqual(new Set(reasons), new Set(["unknown key"]));
      assert.ok(login.reads - reads < reasons.length, `${login.reads - reads} reads`);
    });

    await step("while the address is away known keys stay, and nobody is refused for good", async () => {
      await login.close();
      assert.equal((await Client.ready(one.url, { auth: { token: login.token("ada") } })).last.user, "ada");
      await three.term();
      three.start();
      await cluster.ready(three);
      const waiting = new Client(three.url, { auth: { token: login.token("bob") } });
      await eventually("it asks again", () => waiting.connects.length > 1);
      assert.deepEqual([waiting.readies, waiting.finals], [[], []]);
      await login.open();
      assert.equal((await waiting.waitReady(1)).user, "bob");
      await three.logged(/jwt\.keys: https:.*cannot connect until/);
      const starts = three.log().split("moim starts").length;
      assert.equal(three.log().split("contains a private key").length, starts, "each start warns once");
    });
  }));

test("a page that is no set of keys is never taken for a secret", { skip },
  withCluster({ nodes: 1, auth: "jwt", settings, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const page = "<html><body>This page is down for maintenance.</body></html>";
    const k = Buffer.from(page).toString("base64url");
    node.env = { SSL_CERT_FILE: login.certificate };
    for (const [published, why] of [
      [page, /neither a JWKS nor PEM/],
      [JSON.stringify({ keys: [{ kty: "oct", k }] }), /publishes only a secret/],
    ]) {
      login.page = published;
      node.start();
      await cluster.ready(node);
      const client = new Client(node.url, { auth: { token: token(page, { sub: "eve", iss: "login" }) } });
      await eventually("it asks again", () => client.connects.length > 1);
      assert.deepEqual([client.readies, client.finals], [[], []]);
      await node.logged(why);
      client.close();
      await node.term();
    }
    delete login.page;
  }));

test("an address is read through a proxy, and a new key needs no id", { skip },
  withCluster({ nodes: 1, auth: "jwt", settings, start: false }, async ({ cluster, cleanup }) => {
    const [node] = cluster.nodes;
    let tunnels = 0;
    const proxy = createProxy().on("connect", (request, socket) => {
      tunnels += 1;
      const { hostname, port } = new URL(`http://${request.url}`);
      const service = connect(port, hostname, () => {
        socket.write("HTTP/1.1 200 OK\r\n\r\n");
        service.pipe(socket).pipe(service);
      });
      for (const [end, other] of [[service, socket], [socket, service]]) end.on("error", () => other.destroy());
    });
    await new Promise((resolve) => proxy.listen(0, "127.0.0.1", resolve));
    cleanup(() => proxy.close());
    node.env = { SSL_CERT_FILE: login.certificate, HTTPS_PROXY: `http://127.0.0.1:${proxy.address().port}` };
    login.hasIds = false;
    node.start();
    await cluster.ready(node);
    await Client.ready(node.url, { auth: { token: login.token("ada") } });
    assert.ok(tunnels > 0);
    // Its token is signed with a key that the node does not know. The old ones have no id, so each of them could be meant.
    login.add("new");
    assert.equal((await Client.ready(node.url, { auth: { token: login.token("bob") } })).last.user, "bob");
    login.hasIds = true;
  }));

test("a key that is taken out of its file takes its clients along", async (t) => {
  const files = { lost: join(folder, "lost.secret"), kept: join(folder, "kept.secret") };
  const keys = { lost: newSecret(), kept: newSecret() };
  for (const [name, file] of Object.entries(files)) writeFileSync(file, keys[name]);
  await withCluster({ nodes: 1, auth: "jwt", settings: { "jwt.keys": Object.values(files).join(",") } }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    const of = (key) => token(key, { sub: unique("user") });
    const stolen = await Client.ready(node.url, { auth: { token: of(keys.lost) } });
    const other = await Client.ready(node.url, { auth: { token: of(keys.kept) } });
    const tokens = [keys.lost, keys.kept].map((key) => token(key, { sub: "ada" }));
    const renewed = await Client.ready(node.url, { auth: (give) => give({ token: tokens.length > 1 ? tokens.shift() : tokens[0] }) });
    writeFileSync(files.lost, keys.kept);
    await eventually("the thief is refused for good", () => stolen.finals.length > 0);
    assert.equal((await renewed.waitReady(2)).recovered, true);
    assert.deepEqual([other.readies.length, other.outages.length], [1, 0]);
  })(t);
});

test("a rotation ends the key of a deleted file, and a missing folder ends none",
  withCluster({ nodes: 1, auth: "jwt", start: false }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const volume = join(cluster.folder, "volume");
    mkdirSync(volume);
    const files = { old: join(cluster.folder, "old.secret"), next: join(cluster.folder, "next.secret"), mounted: join(volume, "key") };
    const keys = { old: newSecret(), next: newSecret(), mounted: newSecret() };
    for (const [name, file] of Object.entries(files)) writeFileSync(file, keys[name]);
    const setting = Object.values(files).join(",");
    cluster.settings = { "jwt.keys": setting };
    node.start();
    await cluster.ready(node);
    const clientOf = (name) => new Client(node.url, { auth: { token: token(keys[name], { sub: unique("user") }) } });
    const refused = (client) => eventually("it is refused for good", () => client.finals.length > 0);
    const warnings = async () => (await cluster.admin(node, "/v1/cluster")).nodes[0].warnings.join("\n");
    const check = (options) => moim(["config", "check", "--auth", "jwt", "--rights-rooms=", "--jwt-keys", setting], options);
    const [old, next, mounted] = Object.keys(files).map(clientOf);
    await Promise.all([old, next, mounted].map((client) => client.waitReady()));

    await step("the deleted key ends, and that of an unmounted volume stays", async () => {
      renameSync(volume, `${volume}.away`);
      mkdirSync(volume);
      await eventually("the node warns", async () => /volume.key, which cannot be used.*stay in use/.test(await warnings()));
      rmSync(files.old);
      await Promise.all([old, clientOf("old")].map(refused));
      await clientOf("mounted").waitReady();
      [next, mounted].forEach(stayed);
      rmSync(volume, { recursive: true });
      renameSync(`${volume}.away`, volume);
    });

    await step("the same settings pass the check, an upgrade in place and a restart, with a warning", async () => {
      assert.match(await check(), /warning: jwt\.keys names\s+\S+old\.secret,.*is valid/s);
      await upgrade(node);
      [next, mounted].forEach(stayed);
      await cluster.restart(node);
      await node.logged(/moim has stopped[^]*WARN.*old\.secret, which provides no key/);
      await moim(["status", "--check-all", ...adminOf(node)]);
      assert.match(await moim(["status", ...adminOf(node)]), /old\.secret, which provides no key/);
      await refused(clientOf("old"));
    });

    await step("a file that returns is used again", async () => {
      writeFileSync(files.old, keys.old);
      await eventually("the warning ends", async () => (await warnings()) === "");
      await clientOf("old").waitReady();
    });

    await step("a node without any key does not start", async () => {
      await node.term();
      for (const file of Object.values(files)) rmSync(file);
      node.start();
      assert.equal((await node.exit).code, 1);
      assert.match(await check({ code: 2 }), /No such file/);
    });
  }));
