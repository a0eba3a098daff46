// Rights: each identity that a client can have, and each event that it can send.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { Raw } from "./harness/raw.mjs";
import { newSecret, token } from "./harness/tokens.mjs";
import { eventually } from "./harness/wait.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-identity-"));
after(() => rmSync(folder, { recursive: true }));
const secret = newSecret();
writeFileSync(join(folder, "secret"), secret);
const settings = { "jwt.keys": join(folder, "secret"), "jwt.audience": "chat", relay: "cursor", origins: "https://app.example" };

const chatToken = (sub, claims) => token(secret, { sub, aud: "chat", ...claims });
const outside = {
  none: () => ({}),
  wrong: () => ({ token: token(newSecret(), { sub: "eve", aud: "chat" }) }),
  expired: () => ({ token: chatToken("eve", { exp: 1 }) }),
  "wrong audience": () => ({ token: chatToken("eve", { aud: "shop" }) }),
};
/// Answers to a client that may do everything in the room, to one that may read it, and to one without any right: a code, or
/// nothing for ok.
const events = {
  join: [undefined, undefined, "forbidden"],
  message: [undefined, "forbidden", "forbidden"],
  history: [undefined, undefined, "forbidden"],
  users: [undefined, undefined, "forbidden"],
  typing: [undefined, "forbidden", "forbidden"],
  cursor: [undefined, "forbidden", "forbidden"],
  rooms: [undefined, undefined, undefined],
  leave: [undefined, undefined, undefined],
  "moim:token": ["bad_request", "bad_request", "bad_request"],
  "moim:unknown": ["unknown_event", "unknown_event", "unknown_event"],
};

test("each identity and each event",
  withCluster({ nodes: 1, auth: "jwt", settings }, async ({ cluster: { nodes: [node] }, step }) => {
    const room = unique("room");
    const witness = await Client.ready(node.url, { auth: { token: chatToken("witness") } });
    await witness.ok("join", room);

    await step("a client that is refused can do nothing, also when it sends events all the same", async () => {
      for (const [name, auth] of Object.entries(outside)) {
        const heard = witness.log.length;
        const raw = await Raw.open(node.client);
        raw.send(`40${JSON.stringify(auth())}`);
        await raw.next((packet) => packet.startsWith("44"));
        const asked = raw.packets.length;
        Object.keys(events).forEach((event, id) => raw.send(`42${id}${JSON.stringify([event, { room, text: "hi" }])}`));
        await eventually("its connection is closed", () => raw.closed);
        assert.deepEqual(raw.packets.slice(asked), [], name);
        const { id } = await witness.ok("message", { room, text: "after it" });
        await witness.next("message", (message) => message.id === id);
        assert.deepEqual(witness.log.slice(heard).map(({ event }) => event), ["message", "ack"], name);
        raw.destroy();
      }
    });

    await step("a client that is let in can do what its rights say", async () => {
      const clients = [{ rooms: ["room-*"] }, { rooms: [], read: ["room-*"] }, { rooms: ["other"] }];
      for (const [column, claims] of clients.entries()) {
        const client = await Client.ready(node.url, { auth: { token: chatToken(unique("user"), claims) } });
        for (const [event, codes] of Object.entries(events)) {
          const { ok, error } = await client.request(event, { room, text: "hi" });
          assert.deepEqual([ok, error?.code], [codes[column] === undefined, codes[column]], `${event}, ${JSON.stringify(claims)}`);
        }
        client.close();
      }
    });

    await step("a token in a header counts for own and listed pages, and less than one in auth", async () => {
      const bearer = (origin) => ({ authorization: `Bearer ${chatToken("ada")}`, ...(origin && { origin }) });
      for (const origin of [undefined, node.url, "https://app.example"]) {
        const client = await Client.ready(node.url, { extraHeaders: bearer(origin) });
        assert.equal(client.last.user, "ada", origin);
      }
      const auth = { token: chatToken("bob") };
      assert.equal((await Client.ready(node.url, { auth, extraHeaders: bearer() })).last.user, "bob");
    });

    await step("the log says whom the settings keep out, once for each reason", async () => {
      for (const origin of ["https://shop.example", "https://shop.example"]) {
        const client = new Client(node.url, { auth: { token: chatToken("ada") }, extraHeaders: { origin } });
        await new Promise((resolve) => client.socket.once("connect_error", resolve));
        client.close();
      }
      for (const line of [/a page from "https:\/\/shop\.example" may not connect/g, /a client was refused: wrong audience/g]) {
        assert.equal((await node.logged(line)).length, 1, line);
      }
    });
  }));

test("if every page may connect, a token in a header does not count for requests of other pages",
  withCluster({ nodes: 1, auth: "jwt", settings: { ...settings, origins: "*" } }, async ({ cluster: { nodes: [node] } }) => {
    const headers = { authorization: `Bearer ${chatToken("ada")}` };
    assert.equal((await Client.ready(node.url, { extraHeaders: headers })).last.user, "ada");
    const client = new Client(node.url, { extraHeaders: { ...headers, origin: "https://strange.example" } });
    const error = await new Promise((resolve) => client.socket.on("connect_error", resolve));
    assert.deepEqual([error.message, error.data.reason], ["unauthorized", "no token"]);
  }));

test("nodes that do not let in the same clients say so",
  withCluster({ nodes: 2, auth: "jwt", settings, start: false }, async ({ cluster }) => {
    const [one, two] = cluster.nodes;
    two.env = { MOIM_RIGHTS_READ: "news", MOIM_LIMITS_TEXT: "32KiB" };
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    for (const [node, expected] of [[one, 'node2 .* rights.read is "" here and "news" there. Give'], [two, 'node1 .* rights.read is "news" here and "" there. Give']]) {
      await eventually(expected, () => new RegExp(expected).test(node.log()));
      assert.ok(!node.log().includes(secret));
    }
  }));
