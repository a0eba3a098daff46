// `--auth jwt`: tokens that let a client in, and their lifetime.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { Ledger, numbered, numberOf } from "./harness/ledger.mjs";
import { publish } from "./harness/load.mjs";
import { claimsOf, newSecret, pairs, token } from "./harness/tokens.mjs";
import { eventually } from "./harness/wait.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-token-"));
after(() => rmSync(folder, { recursive: true }));

let files = 0;
/// A new file in the test's folder.
function file(content) {
  const path = join(folder, `key${++files}`);
  writeFileSync(path, content);
  return path;
}

/// Runs the binary. Returns its exit code and its output.
function moim(...args) {
  const { status, stdout, stderr } = spawnSync(BIN, args, { encoding: "utf8", timeout: 60_000 });
  return { code: status, stdout, text: stdout + stderr };
}

test("keys are read in each form in which other programs write them", { timeout: 300_000 }, () => {
  for (const [alg, { publicKey, privateKey }] of Object.entries(pairs())) {
    const jwt = token(privateKey, { sub: "ada" }, { alg });
    const pem = (key, type) => key.export({ type, format: "pem" });
    const jwk = publicKey.export({ format: "jwk" });
    const forms = { spki: pem(publicKey, "spki"), pkcs8: pem(privateKey, "pkcs8"), jwk: JSON.stringify(jwk) };
    forms.set = JSON.stringify({ keys: [{ kty: "EC", crv: "P-521" }, { ...jwk, alg, use: "sig", kid: "a" }] });
    if (alg === "RS256") Object.assign(forms, { pkcs1: pem(publicKey, "pkcs1"), old: pem(privateKey, "pkcs1") });
    if (alg === "RS256") forms.mislabelled = pem(publicKey, "spki").replaceAll("PUBLIC KEY", "RSA PUBLIC KEY");
    if (alg.startsWith("ES")) forms.sec1 = pem(privateKey, "sec1");
    for (const [name, content] of Object.entries(forms)) {
      const { code, text } = moim("token", "check", "--key", file(content), jwt);
      assert.equal(code, 0, `${alg}, ${name}: ${text}`);
      assert.match(text, /authenticates ada/);
    }
    const made = moim("token", "create", "--key", file(forms.pkcs8), "--user", "ada", "--ttl", "2h");
    const { sub, exp, iat } = claimsOf(made.stdout.trim(), publicKey, alg);
    assert.deepEqual([sub, exp - iat], ["ada", 7200]);
    const unable = moim("token", "create", "--key", file(forms.spki), "--user", "ada");
    assert.equal(unable.code, 2, unable.text);
  }
});

test("a signing key that cannot be used is named, and a key for encryption is not", () => {
  const usable = pairs().ES384;
  const jwk = usable.publicKey.export({ format: "jwk" });
  const others = [{ kty: "EC", crv: "P-521", alg: "ES512", kid: "large" }, { kty: "OKP", crv: "Ed448" }, { ...jwk, alg: "ECDH-ES" }];
  const set = file(JSON.stringify({ keys: [jwk, ...others] }));
  const jwt = token(usable.privateKey, { sub: "ada" }, { alg: "ES384" });
  for (const args of [["config", "check", "--auth", "jwt", "--rights-rooms=", "--jwt-keys", set], ["token", "check", "--key", set, jwt]]) {
    const { code, text } = moim(...args);
    const line = text.replaceAll(/\s+/g, " ");
    assert.equal(code, 0, text);
    assert.deepEqual(line.match(/(?<=key )("\w+"|number \d)(?= cannot be used)/g), ['"large"', "number 3"], text);
    assert.match(line, /P-521.*Ed448/);
  }
});

const secret = newSecret();
const keys = { ...pairs() };
const settings = {
  namespaces: "/,/group-chat",
  "jwt.keys": [secret, ...[keys.ES256, keys.RS256].map(({ publicKey }) => publicKey.export({ type: "spki", format: "pem" }))].map(file).join(),
  "jwt.audience": "chat",
  "jwt.leeway": "0s",
};
const now = () => Date.now() / 1000;
/// A token for the cluster below.
function chatToken(sub, claims, { key = secret, ...options } = {}) {
  return token(key, { sub, aud: "chat", ...claims }, options);
}

/// The error that a client with this `auth` gets.
async function refusal(url, auth) {
  const client = new Client(url, { auth });
  const error = await new Promise((resolve, reject) => {
    client.socket.on("connect_error", resolve);
    client.socket.on("connect", () => reject(new Error(`let in with ${JSON.stringify(auth)}`)));
  });
  assert.equal(client.socket.active, false, "it does not try again by itself");
  client.close();
  return [error.message, error.data?.reason];
}

test("a client with a valid token is let in, and nothing is lost when the token is renewed", { timeout: 300_000 },
  withCluster({ auth: "jwt", settings, trace: true }, async ({ cluster, step }) => {
    const [one, two, three] = cluster.nodes;

    await step("each refusal names the check that failed", async () => {
      const publicPem = keys.ES256.publicKey.export({ type: "spki", format: "pem" });
      const unsigned = (alg) => `${token("", { sub: "ada", aud: "chat" }, { header: { alg } }).split(".").slice(0, 2).join(".")}.`;
      const cases = [
        [{}, "no token"],
        [{ user: "ada" }, "no token"],
        [{ token: null }, "no token"],
        [{ token: 7 }, "malformed token"],
        [{ token: "ada" }, "malformed token"],
        [{ token: unsigned("none") }, "wrong algorithm"],
        [{ token: unsigned("HS256") }, "wrong signature"],
        [{ token: chatToken("ada", {}, { key: newSecret() }) }, "wrong signature"],
        [{ token: chatToken("ada", {}, { key: publicPem }) }, "wrong signature"],
        [{ token: chatToken("ada", {}, { key: keys.EdDSA.privateKey, alg: "EdDSA" }) }, "wrong algorithm"],
        [{ token: chatToken("ada", { exp: now() - 1 }) }, "token expired"],
        [{ token: chatToken("ada", { nbf: now() + 30 }) }, "token not valid yet"],
        [{ token: chatToken("ada", { aud: "shop" }) }, "wrong audience"],
        [{ token: chatToken("ada", { exp: undefined }) }, "bad claim: exp is missing"],
        [{ token: chatToken(undefined) }, "bad claim: sub is missing"],
      ];
      for (const [auth, reason] of cases) {
        assert.deepEqual(await refusal(one.url, auth), ["unauthorized", reason], JSON.stringify(auth));
      }
    });

    await step("the token says who the user is", async () => {
      const named = { user: "bob", token: chatToken(42) };
      assert.equal((await Client.ready(one.url, { auth: named })).last.user, "42");
      for (const alg of ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]) {
        const signed = { token: chatToken(alg, {}, { key: keys.RS256.privateKey, alg }) };
        assert.equal((await Client.ready(one.url, { auth: signed })).last.user, alg);
      }
      const signed = chatToken("ada", {}, { key: keys.ES256.privateKey, alg: "ES256" });
      assert.equal((await Client.ready(one.url, { auth: { token: signed } })).last.user, "ada");
    });

    await step("clients whose tokens run out all the time lose nothing, nor when their node restarts", async () => {
      const ledger = new Ledger();
      const room = unique("room");
      for (const [node, transport] of [[one, "websocket"], [two, "websocket"], [one, "polling"]]) {
        const user = unique("user");
        let seconds = 600;
        const auth = (give) => give({ token: chatToken(user, { exp: now() + seconds }) });
        const client = await Client.ready(node.url, { user, auth, transports: [transport] });
        ledger.add(user, client);
        await client.ok("join", room);
        ledger.joined(user, room);
        seconds = 2;
        client.dropTransport();
      }
      const returned = (times) => eventually(`each has come back ${times} times`, () =>
        [...ledger.receivers.values()].every(({ client }) => client.readies.length > times));
      let isOver = false;
      const talk = async () => {
        for (let n = 0; !isOver; n++) {
          for (const [user, { client }] of ledger.receivers) await publish(ledger, user, client, room, numbered(n));
        }
      };
      const restart = async () => {
        await returned(2);
        await one.term();
        one.start();
        await cluster.ready(one);
        await returned(3);
      };
      await Promise.all([talk(), restart().finally(() => (isOver = true))]);
      await eventually("everything delivered", () => ledger.settled());
      assert.deepEqual(ledger.check(), []);
    });

    await step("a token that runs out ends the connection, unless moim:token renews it, for the same user alone", async () => {
      const exp = now() + 2;
      const renewed = await Client.ready(three.url, { auth: { token: chatToken("ada", { exp }) } });
      const later = Math.floor(exp) + 600;
      assert.deepEqual(await renewed.ok("moim:token", { token: chatToken("ada", { exp: later }) }), { ok: true, expires: later });
      const other = await Client.ready(three.url, { auth: { token: chatToken("ada", { exp: now() + 2 }) } });
      const refused = new Promise((resolve) => other.socket.on("connect_error", resolve));

      const error = async (payload) => (await renewed.request("moim:token", payload)).error;
      assert.equal((await error({ token: chatToken("bob") })).code, "unauthorized");
      assert.match((await error({ token: chatToken("ada", { exp: 1 }) })).message, /token expired/);
      assert.equal((await error({})).code, "bad_request");

      assert.equal((await refused).data.reason, "token expired", "it is refused when it comes again");
      assert.equal(other.outages.length, 1);
      // The first token of this client ran out before that of the other one.
      await renewed.ok("join", unique("room"));
      assert.deepEqual(renewed.outages, []);
    });

    await step("a session gets those rooms of its user that its own token covers", async () => {
      const user = unique("user");
      const claims = { rooms: ["team-*"], read: ["news"] };
      const wide = await Client.ready(one.url, { auth: { token: chatToken(user) } });
      for (const room of ["team-1", "news", "secret"]) await wide.ok("join", room);
      const narrow = await Client.ready(two.url, { auth: { token: chatToken(user, claims) } });
      const say = async (n) => {
        for (const room of ["secret", "news", "team-1"]) await wide.ok("message", { room, text: numbered(n) });
      };
      const heard = () => narrow.messagesAll().map((message) => `${message.room} ${numberOf(message.text)}`);
      assert.deepEqual(narrow.last.rooms, ["news", "team-1"]);
      await say(1);
      narrow.dropTransport();
      await say(2);
      assert.equal((await narrow.waitReady(2)).recovered, true);
      assert.deepEqual(narrow.last.rooms, ["news", "team-1"]);
      await say(3);
      await narrow.next("message", (message) => message.room === "team-1" && numberOf(message.text) === 3);
      assert.deepEqual(heard(), [1, 2, 3].flatMap((n) => [`news ${n}`, `team-1 ${n}`]));

      assert.deepEqual((await narrow.ok("rooms")).rooms, ["news", "team-1"]);
      for (const room of ["team-1", "news"]) assert.equal((await narrow.ok("history", { room })).messages.length, 3);
      await narrow.ok("join", "news");
      const code = async (event, payload) => (await narrow.request(event, payload)).error?.code;
      for (const event of ["join", "history", "users", "message", "typing"]) {
        assert.equal(await code(event, { room: "secret", text: "" }), "forbidden", event);
      }
      for (const event of ["message", "typing"]) assert.equal(await code(event, { room: "news", text: "" }), "forbidden", event);
      await narrow.ok("message", { room: "team-1", text: numbered(4) });

      await narrow.ok("moim:token", { token: chatToken(user) });
      await say(5);
      await narrow.next("message", (message) => message.room === "secret" && numberOf(message.text) === 5);
      await narrow.ok("moim:token", { token: chatToken(user, { rooms: [], read: ["news"] }) });
      assert.deepEqual((await narrow.ok("rooms")).rooms, ["news"]);
      assert.deepEqual(narrow.finals, []);
    });

    await step("a token is good for the namespaces that it names", async () => {
      const auth = () => ({ token: chatToken("ada", { namespaces: ["/group-*"] }) });
      assert.deepEqual(await refusal(one.url, auth()), ["unauthorized", "wrong namespace"]);
      assert.equal((await Client.ready(one.url, { auth: auth(), ns: "/group-chat" })).last.user, "ada");
    });
  }));
