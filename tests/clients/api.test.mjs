// The admin API against three nodes: each operation of its own description, and what clients see of messages that are
// posted and deleted from outside.
import test from "node:test";
import assert from "node:assert/strict";
import { Validator } from "@seriousme/openapi-schema-validator";
import Ajv from "ajv/dist/2020.js";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";

const FRESH = "consistency=linearizable";
const METHODS = ["get", "post", "delete"];
/// Operations that cannot succeed here with their examples, and the status that they answer.
const REFUSED = { get_workers_link: 400, post_nodes: 404, delete_nodes_name: 404 };

/// Status and JSON of an answer. Only the head is read of a stream without an end.
async function ask(node, method, path, body) {
  const answer = await fetch(`http://127.0.0.1:${node.admin}${path}`, { method: method.toUpperCase(), body, signal: AbortSignal.timeout(10_000) });
  const media = answer.headers.get("content-type")?.split(";")[0];
  if (media === "text/event-stream") await answer.body.cancel();
  const json = media === "application/json" ? await answer.json() : undefined;
  return { status: answer.status, media, json };
}

const send = (node, method, path, body) => ask(node, method, path, body && JSON.stringify(body));

const settings = { "log.filter": "info,moim::message=debug", "text-type": "any" };

test("api", withCluster({ settings }, async ({ cluster, step }) => {
  const [one, two, three] = cluster.nodes;
  const ada = await Client.ready(one.url, { user: "ada" });
  const bob = await Client.ready(two.url, { user: "bob" });
  for (const client of [ada, bob]) await client.ok("join", "lobby");
  const messages = "/v1/rooms/lobby/messages";

  await step("a message from outside is one like those of clients", async () => {
    const text = { body: "We restart at noon.", n: 1 };
    const request = { text, mid: "m1", fields: { type: "note" } };
    const posted = await send(three, "post", messages, request);
    assert.equal(posted.status, 200, JSON.stringify(posted.json));
    const again = await send(one, "post", messages, request);
    assert.deepEqual(again.json, posted.json, "the same message");
    const { id, at } = posted.json;
    for (const client of [ada, bob]) {
      const [message, offset] = await client.next("message");
      assert.deepEqual(message, { room: "lobby", user: null, text, id, at, mid: "m1", type: "note" });
      assert.ok(offset.endsWith(id));
    }
    const other = await send(three, "post", messages, { text: "other", mid: "m1" });
    assert.deepEqual([other.status, other.json.error.code], [409, "mid_reused"]);
    const carols = await send(three, "post", messages, { text: "I am no member", user: "carol", mid: "m1" });
    await ada.next("message", (message) => message.id === carols.json.id && message.user === "carol");
    assert.equal(ada.messages("lobby").length, 2);
    const { messages: kept } = await ada.ok("history", { room: "lobby" });
    assert.deepEqual(kept[0], { room: "lobby", user: null, text, id, at, mid: "m1", type: "note" });
    const { applied, consistency, ...entry } = (await ask(two, "get", `${messages}/${id}?${FRESH}`)).json;
    assert.deepEqual(entry, { id, at, user: null, what: "message", text, mid: "m1", fields: { type: "note" } });
  });

  await step("the logs of all nodes have one message by its id, from its sender to its receivers", async () => {
    const { id } = await bob.ok("message", { room: "lobby", text: "where am I?" });
    for (const node of cluster.nodes) {
      const lines = () => node.log().split("\n").filter((line) => line.includes(id));
      const words = ["committed", node === three ? "sockets=0" : "sockets=1", ...(node === two ? [`from="${bob.last.sid}"`] : [])];
      await eventually(`${words} on ${node.name}`, () => words.every((word) => lines().some((line) => line.includes(word))));
      assert.equal(lines().length, words.length, lines().join("\n"));
      assert.ok(!node.log().includes("where am I?"), "texts stay out of the log");
    }
  });

  await step("wrong input is refused in words", async () => {
    const table = [
      [{}, 400, "text"],
      [{ text: "x", usr: "ada" }, 400, "usr"],
      [{ text: "x", user: "" }, 400, "user's name"],
      [{ text: "x", fields: [1] }, 400, "fields is an object"],
      [{ text: "x", fields: { id: 1 } }, 400, "the server writes it"],
      [{ text: "x", mid: "x".repeat(65) }, 400, "mid"],
      [{ text: "x".repeat(64 << 10) }, 413, "limits.text"],
    ];
    for (const [body, status, word] of table) {
      const { json, status: seen } = await send(two, "post", messages, body);
      assert.equal(seen, status, JSON.stringify(json));
      assert.ok(json.error.message.includes(word), json.error.message);
    }
    const { joined } = Object.fromEntries((await cluster.admin(one, messages)).messages.map(({ what, id }) => [what, id]));
    const statuses = [["delete", `${messages}/${joined}`, 404], ["delete", `${messages}/x`, 400], ["get", `${messages}/00000000001`, 404],
      ["delete", "/v1/rooms/nowhere", 404], ["delete", "/v1/users/nobody", 404], ["post", `${messages}?ns=/nowhere`, 404]];
    for (const [method, path, status] of statuses) {
      assert.equal((await send(one, method, path, method === "post" ? { text: 1 } : undefined)).status, status, `${method} ${path}`);
    }
  });

  await step("the empty values of PHP and Go are accepted, and an empty list of receivers reaches nobody", async () => {
    const post = async (path, body) => (await ask(two, "post", path, JSON.stringify(body))).status;
    for (const [at, empty] of [null, [], {}].entries()) {
      const imported = { room: "empty", messages: [{ text: "x", at: Date.now() + at, fields: empty }] };
      for (const [path, body] of [
        ["/v1/users/mallory/ban", empty],
        ["/v1/users/mallory/ban", { for: "1h", reason: null }],
        ["/v1/users/mallory/disconnect", empty],
        ["/v1/direct", { between: ["cy", "di"], text: "x", fields: empty }],
        ["/v1/import", { rooms: [imported, { room: "other", messages: empty }] }],
        ["/v1/import", { rooms: empty }],
      ]) assert.equal(await post(path, body), 200, `${path} ${JSON.stringify(body)}`);
      const { id } = (await send(two, "post", "/v1/rooms/empty/messages", { text: empty, fields: empty })).json;
      const stored = await cluster.admin(two, `/v1/rooms/empty/messages/${id}`);
      assert.deepEqual([stored.text, stored.fields], [empty, undefined]);
      const nobody = { rooms: empty, users: empty, sids: empty, except: empty, all: null, args: empty };
      assert.equal(await post("/v1/emit", { ...nobody, event: "nobody" }), 400);
      assert.equal(await post("/v1/emit", { ...nobody, event: "nobody", except: { users: ["bob"] } }), 400);
      assert.equal((await send(two, "post", "/v1/emit", { ...nobody, users: ["ada"], event: `to ada ${at}` })).json.sockets, 1);
      await ada.next(`to ada ${at}`);
    }
    assert.deepEqual(ada.events("nobody"), []);
    assert.equal(await post("/v1/users/mallory/ban", { for: [] }), 400);
  });

  await step("a deleted message disappears everywhere, also for clients that were away", async () => {
    const { id } = await ada.ok("message", { room: "lobby", text: "a slip", mid: "slip" });
    await bob.next("message", (message) => message.id === id);
    bob.manager.reconnection(false);
    bob.dropTransport();
    assert.equal((await send(three, "delete", `${messages}/${id}`)).status, 200);
    await ada.next("moim:deleted", (deleted) => deleted.room === "lobby" && deleted.id === id);
    bob.manager.reconnection(true);
    bob.socket.connect();
    await bob.waitReady(2);
    assert.equal(bob.last.recovered, true);
    await bob.next("moim:deleted", (deleted) => deleted.id === id);
    const { messages: kept } = await bob.ok("history", { room: "lobby" });
    assert.ok(kept.length > 0 && kept.every((message) => message.id !== id));
    assert.equal((await ask(one, "get", `${messages}/${id}?${FRESH}`)).status, 404);
    assert.equal((await send(one, "delete", `${messages}/${id}`)).status, 404);
    assert.equal((await ada.ok("message", { room: "lobby", text: "a slip", mid: "slip" })).id, id, "a retry is answered as before");
  });

  await step("rooms with any legal name can be asked for", async () => {
    for (const room of [".", "..", "a/b", "-", "😀 방", "%2F", "?&#="]) {
      await ada.ok("join", room);
      const byPath = await http(two.admin, `/v1/rooms/${encodeURIComponent(room).replaceAll(".", "%2E")}?${FRESH}`);
      assert.equal(byPath.json.room, room);
      // `fetch` resolves dots in a path, as browsers do.
      const { json } = await ask(two, "get", `/v1/rooms/-?name=${encodeURIComponent(room)}&${FRESH}`);
      assert.deepEqual([json.room, json.users], [room, [{ user: "ada", online: true }]]);
    }
  });

  await step("a room that is deleted leaves nothing behind", async () => {
    for (const client of [ada, bob]) await client.ok("join", "old");
    await ada.ok("message", { room: "old", text: "gone soon" });
    const { status, json } = await send(two, "delete", "/v1/rooms/old");
    assert.deepEqual([status, json.members], [200, 2]);
    for (const client of [ada, bob]) {
      const [left] = await client.next("left", ({ room, user }) => room === "old" && user === client.user);
      assert.equal(client.events("left", ({ room }) => room === "old").length, 1, `only its own: ${left.user}`);
      assert.ok(!(await client.ok("rooms")).rooms.includes("old"));
      assert.equal((await client.request("message", { room: "old", text: "x" })).error.code, "not_member");
    }
    assert.equal((await ask(one, "get", `/v1/rooms/old?${FRESH}`)).status, 404);
    assert.equal((await ada.ok("join", "old")).count, 1);
    assert.deepEqual((await ada.ok("history", { room: "old" })).messages, []);
  });

  await step("everything that is kept of a user is deleted", async () => {
    const name = unique("eve");
    const eve = await Client.ready(three.url, { user: name });
    for (const room of ["lobby", "old"]) await eve.ok("join", room);
    const { id } = await eve.ok("message", { room: "lobby", text: "remember me" });
    await eve.ok("leave", "old");
    const { status, json } = await send(one, "delete", `/v1/users/${name}`);
    assert.deepEqual([status, json.sessions, json.rooms, json.messages], [200, 1, 1, 1]);
    await eventually("eve is disconnected", () => !eve.socket.connected);
    await ada.next("moim:deleted", (deleted) => deleted.id === id);
    await ada.next("left", ({ room, user }) => room === "lobby" && user === name);
    for (const node of cluster.nodes) {
      for (const path of ["/v1/state?", "/v1/users?", "/v1/sids?", `${messages}?limit=1000&`, "/v1/rooms/old/messages?limit=1000&"]) {
        const text = JSON.stringify(await cluster.admin(node, path + FRESH));
        assert.ok(!text.includes(name) && !text.includes("remember me"), `${path} on ${node.name}`);
      }
    }
    assert.equal((await send(one, "delete", `/v1/users/${name}`)).status, 404);
  });

  await step("the description is valid OpenAPI 3.1, and each operation answers as it says", async () => {
    const description = (await ask(one, "get", "/openapi.json")).json;
    const { valid, errors } = await new Validator().validate(structuredClone(description));
    assert.ok(valid, JSON.stringify(errors));
    const ajv = new Ajv({ strict: false, validateFormats: false, validateSchema: false });
    ajv.addSchema(description, "api");
    // The example hands leadership to node2.
    if ((await cluster.leader()) === two) assert.equal((await send(one, "post", "/v1/cluster/leader", { node: one.name })).status, 200);
    const { id } = await bob.ok("message", { room: "lobby", text: "an example" });
    const names = { room: "lobby", user: "ada", sid: ada.last.sid, name: two.name, id };
    const operations = Object.entries(description.paths).flatMap(([path, methods]) =>
      METHODS.filter((method) => methods[method]).map((method) => ({ path, method, ...methods[method] })))
      // An upgrade replaces the program of a node.
      .filter(({ path }) => !path.endsWith("/upgrade"));
    // Reads come first, each drain is undone at once, and a message is deleted before its room.
    const place = ({ method, path }) => `${METHODS.indexOf(method)} ${path.replace("undrain", "drain again")}`;
    operations.sort((a, b) => (place(a) < place(b) ? -1 : 1) * (a.method === "delete" && b.method === "delete" ? -1 : 1));
    assert.ok(operations.length > 30, `${operations.length} operations`);
    for (const { path, method, operationId, parameters, requestBody, responses } of operations) {
      const nobody = operationId === "delete_nodes_name";
      const filled = path.replace(/{(\w+)}/g, (_, name) => (nobody ? "nobody" : names[name]));
      assert.ok(!filled.includes("undefined"), `${path}: say what stands for its name`);
      assert.equal(parameters.filter((each) => each.in === "path").length, path.split("{").length - 1, path);
      const example = requestBody && JSON.stringify(requestBody.content["application/json"].example);
      const { status, media, json } = await ask(three, method, filled, example);
      assert.equal(status, REFUSED[operationId] ?? 200, `${method} ${filled}: ${JSON.stringify(json)}`);
      assert.ok(responses[status], `${method} ${path} does not describe ${status}`);
      const pointer = responses[status].$ref ?? `#/paths/${path.replaceAll("/", "~1")}/${method}/responses/${status}`;
      const told = pointer.split("/").slice(1).reduce((at, key) => at[key.replaceAll("~1", "/")], description);
      assert.ok(told.content[media], `${method} ${path} answers ${media}`);
      if (!json) continue;
      const schema = `api${encodeURI(pointer)}/content/application~1json/schema`;
      const matches = ajv.compile({ $ref: schema });
      assert.ok(matches(json), `${method} ${path}: ${JSON.stringify(matches.errors)} in ${JSON.stringify(json)}`);
    }
  });

  await step("the description allows exactly those values of a query that a node accepts", async () => {
    const { paths } = (await ask(one, "get", "/openapi.json")).json;
    const ajv = new Ajv({ strict: false });
    const samples = {
      integer: [-1, 0, 1, 1000, 1001],
      string: ["7", "local", "joined,left", "00000000007", "b0HnAqZ4tKcWx1_R", "a\n", "x".repeat(128), "x".repeat(129)],
      boolean: [],
    };
    for (const [path, { get }] of Object.entries(paths)) {
      for (const { name, schema } of get?.parameters.filter((each) => each.in === "query") ?? []) {
        const filled = path.replace(/{(\w+)}/g, (_, part) => get.parameters.find((each) => each.name === part).example);
        for (const value of samples[schema.type]) {
          const { status } = await ask(one, "get", `${filled}?${name}=${encodeURIComponent(value)}`);
          assert.equal(ajv.validate(schema, value), status !== 400, `${path}?${name}=${value}: ${status}`);
        }
      }
    }
  });

  await step("a linearizable read on a leader that was paused sees what others acknowledged meanwhile", async () => {
    await cluster.allReady();
    const old = await cluster.leader();
    const [next, other] = cluster.others(old);
    old.stop();
    const posted = await eventually("another leader takes it", async () => {
      const { status, json } = await send(next, "post", messages, { text: "while it slept", mid: "asleep" });
      return status === 200 && json;
    }, { every: 200 });
    old.cont();
    const path = `${messages}/${posted.id}?${FRESH}`;
    const statuses = [];
    const read = await eventually("an answer", async () => {
      const { status, json } = await ask(old, "get", path);
      statuses.push(status);
      return status === 200 && json;
    });
    assert.ok(!statuses.includes(404), `an old state was shown: ${statuses}`);
    assert.deepEqual([read.text, read.consistency], ["while it slept", "linearizable"]);
    // The leader may change once more, and no node can answer such a read meanwhile.
    await eventually("an answer of another node", async () => (await ask(other, "get", path)).status === 200);
    await cluster.stateHashes();
  });
}));
