// The README's client runs as printed, in Node.js and in Chromium, behind the shipped HAProxy file. Through every fault, each `send` that
// resolves is stored once and in order, and each other one rejects.
import test from "node:test";
import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { Haproxy } from "../harness/haproxy.mjs";
import { http } from "../harness/http.mjs";
import { codeTitled } from "../harness/manual.mjs";
import { TokenRoute } from "../harness/token_route.mjs";
import { eventually } from "../harness/wait.mjs";

const CODE = codeTitled(["../../README.md"], "client.js");
const SETTINGS = { "history.size": 100_000, "jwt.leeway": "0s" };

/** Follows the printed code. It records what happens in `record`, and defines `write`, which sends numbered lines. */
const RECORDER = `
const record = { lines: [], outcomes: [], node: null, readies: 0, disconnects: 0, errors: [] };
socket.on("ready", ({ node }) => Object.assign(record, { node, readies: record.readies + 1 }));
socket.on("disconnect", () => Object.assign(record, { node: null, disconnects: record.disconnects + 1 }));
socket.on("connect_error", ({ message }) => record.errors.push(message));
function write(count) {
  for (let nth = 0; nth < count; nth++) {
    const text = "line " + record.lines.length;
    const index = record.lines.push(text) - 1;
    send(socket, "message", { room: "lobby", text }).then(() => "resolved", () => "rejected").then((outcome) => (record.outcomes[index] = outcome));
  }
}
socket.io.engine.close(); // so that the next \`ready\` names the node`;

async function startInNode(user, { url, route, module, cleanup }) {
  const output = [];
  const variables = {
    ...(await import(`data:text/javascript,${encodeURIComponent(module)}`)),
    io: (_url, options) => io(url, options),
    fetch: () => route.fetch(user),
    console: { log: (...words) => output.push(words.join(" ")) },
  };
  const code = `${CODE.replace(/^import .*/gm, "")}${RECORDER}\nreturn { socket, record, write };`;
  const run = new (async () => {}).constructor(...Object.keys(variables), code);
  const { socket, record, write } = await run(...Object.values(variables));
  cleanup(() => socket.disconnect());
  return { user, output, write, record: async () => structuredClone(record) };
}

async function startInChromium(user, { url, route, module, cleanup }) {
  const browser = await startBrowser();
  cleanup(() => browser.close());
  const page = await browser.newPage();
  const output = [];
  page.on("console", (message) => message.type() === "log" && output.push(message.text()));
  page.on("pageerror", (error) => output.push(error.stack));
  const imports = { "socket.io-client": "/socket.io/socket.io.esm.min.js" };
  const html = `<script type="importmap">${JSON.stringify({ imports })}</script>
    <script type="module">${CODE}${RECORDER}\nglobalThis.app = { record, write };</script>`;
  // The page's address must be the balancer's own, or Chromium would treat the WebSocket as a request to a private network.
  await page.goto(`${url}/livez`);
  await page.route(`${url}/moim-client.mjs`, (request) =>
    request.fulfill({ contentType: "text/javascript", body: module }),
  );
  await page.route(`${url}/chat-token`, (request) => request.continue({ url: `${route.url}/${user}` }));
  await page.setContent(html);
  await eventually("the page has run", () => page.evaluate("globalThis.app !== undefined"));
  return {
    user,
    output,
    write: (count) => page.evaluate(`app.write(${count})`),
    record: () => page.evaluate("app.record"),
  };
}

for (const [runtime, start, skip] of [
  ["Node.js", startInNode, false],
  ["Chromium", startInChromium, !CHROMIUM && "needs chromium"],
]) {
  test(
    `the README's client in ${runtime}`,
    { skip },
    withCluster({ links: true, start: false, settings: { ...SETTINGS } }, async ({ cluster, step, cleanup }) => {
      const route = await TokenRoute.start(cluster, cleanup);
      route.lifetimeSeconds = 8;
      const haproxy = await Haproxy.start(cluster, { mode: "offered" });
      cleanup(() => haproxy.close());
      const { text: module } = await http(haproxy.port, "/socket.io/moim-client.mjs");
      const app = await start("ada", { url: haproxy.url, route, module, cleanup });

      /** Waits until the record satisfies `probe`, and returns it. */
      const recorded = (what, probe) => eventually(what, () => app.record().then((record) => probe(record) && record));
      const settled = () =>
        recorded("all sends are settled", ({ lines, outcomes }) => outcomes.filter(Boolean).length === lines.length);
      async function storedTexts() {
        const path = "/v1/rooms/lobby/messages?consistency=linearizable&limit=1000";
        const { messages } = await eventually("the history", () => cluster.admin(cluster.nodes[0], path));
        return messages.flatMap(({ text }) => text ?? []);
      }
      /** The client writes a line every 100 ms during `fault`, which gets its node and its record from before. */
      const survives = (name, fault) =>
        step(name, async () => {
          const before = await recorded("the client is connected", ({ node }) => node);
          const writes = [app.write(3)];
          const timer = setInterval(() => writes.push(app.write(1)), 100);
          try {
            await fault(
              cluster.nodes.find((node) => node.name === before.node),
              before,
            );
          } finally {
            clearInterval(timer);
          }
          await Promise.all(writes);
          await cluster.allReady();
          for (const node of cluster.nodes) await haproxy.sees(node);
          const { lines, outcomes } = await settled();
          assert.deepEqual(new Set(outcomes), new Set(["resolved"]));
          assert.deepEqual(await storedTexts(), ["hello", ...lines]);
          assert.deepEqual(app.output, []);
        });
      const returns = (before) => recorded("the client is back", ({ readies }) => readies > before.readies);

      await survives("a restart", async (node, before) => {
        await cluster.restart(node, [haproxy]);
        await returns(before);
      });

      await survives("a kill", async (node, before) => {
        await node.kill9();
        await returns(before);
        node.start();
      });

      await survives("a cut-off node", async (node) => {
        for (const link of cluster.linksOf(node)) link.drop();
        await recorded("the client is on another node", (record) => record.node && record.node !== node.name);
        for (const link of cluster.linksOf(node)) link.heal();
      });

      await survives("a lost quorum", async (node, before) => {
        await Promise.all(cluster.others(node).map((other) => other.kill9()));
        await recorded("the client is disconnected", ({ disconnects }) => disconnects > before.disconnects);
        for (const other of cluster.others(node)) other.start();
        await returns(before);
      });

      await survives("a failing token route, until the token has expired", async (_node, before) => {
        route.override = () => [502, ""];
        await recorded("the failure is reported", ({ errors }) =>
          errors.slice(before.errors.length).includes("no token"),
        );
        route.override = () => {};
        await returns(before);
      });

      await step("a login that has ended", async () => {
        route.override = () => [401, '{"error":"log in"}'];
        await eventually("the app is told", () => app.output.length > 0);
        const { lines } = await app.record();
        await app.write(2);
        assert.deepEqual((await settled()).outcomes.slice(lines.length), ["rejected", "rejected"]);
        assert.deepEqual(await storedTexts(), ["hello", ...lines]);
        assert.deepEqual(app.output, ["log in again: unauthorized"]);
      });
    }),
  );
}
