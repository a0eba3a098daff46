// A page reads a program behind moim exactly if it reads that program on plain socket.io, unless the operator has set `origins`.
import test from "node:test";
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { withWorkers } from "./support/harness.mjs";

const FOREIGN = "https://other.example";
const fromPage = (origin, options) => ({
  transports: ["polling"],
  extraHeaders: { origin },
  reconnection: false,
  ...options,
});
/// Without `auth`, a node has no chat, and so lets the program decide on the handshake.
const NODES = { "beside the chat": { settings: { "workers.namespaces": "/app" } }, "without the chat": { auth: null } };

async function servePage(cleanup) {
  const server = createServer((_, response) =>
    response.writeHead(200, { "content-type": "text/html", "set-cookie": "user=ada" }).end(),
  );
  cleanup(() => server.close().closeAllConnections());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${server.address().port}`;
}

/// For polling, polling with the page's cookie, and a WebSocket: whether the page gets the secret.
async function readsOf(page, server) {
  await page.addScriptTag({ url: `${server.url}/socket.io/socket.io.js` });
  return page.evaluate((url) => {
    const reads = (options) =>
      new Promise((resolve) => {
        const socket = globalThis.io(`${url}/app`, { forceNew: true, reconnection: false, ...options });
        for (const event of ["secret", "connect_error"])
          socket.on(event, () => resolve(socket.close() && event === "secret"));
      });
    return Promise.all(
      [
        { transports: ["polling"] },
        { transports: ["polling"], withCredentials: true },
        { transports: ["websocket"] },
      ].map(reads),
    );
  }, server.url);
}

for (const [title, options] of Object.entries(NODES)) {
  test(
    `the program's cors decides ${title}`,
    { skip: !CHROMIUM && "needs chromium" },
    withWorkers({ nodes: 1, ...options }, async ({ app, cluster, cleanup, scenario }) => {
      const [node] = cluster.nodes;
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const origins = [await servePage(cleanup), await servePage(cleanup)];
      const pages = [];
      for (const origin of origins) await pages[pages.push(await browser.newPage()) - 1].goto(origin);

      for (const [cors, ofAllowed, ofOther] of [
        ["none", [false, false, true], [false, false, true]],
        ["list", [true, true, true], [false, false, true]],
        ["star", [true, false, true], [true, false, true]],
        ["function", [true, false, true], [false, false, true]],
        ["headers", [true, false, true], [false, false, true]],
      ]) {
        await scenario(`cors: ${cors}`, async () => {
          const config = { cors, allowed: origins[0] };
          const [plain, worker] = await Promise.all([
            app.start("origins", { ...config, plain: true }),
            app.start("origins", config),
          ]);
          for (const server of [plain, node])
            assert.deepEqual(
              [await readsOf(pages[0], server), await readsOf(pages[1], server)],
              [ofAllowed, ofOther],
              server.name,
            );
          await worker.logged(
            `a page from the origin "${origins[1]}" is refused. If it is yours, allow it in the cors option`,
          );
        });
      }
      if (!options.settings)
        await node.logged(
          /may not connect: if it is yours, allow it in your app's cors option, or in the origins setting/,
        );
    }),
  );
}

test(
  "what decides besides the program's cors",
  withWorkers({ nodes: 1, auth: null }, async ({ app, cluster, scenario }) => {
    const [node] = cluster.nodes;

    await scenario("a page that opens its connection while no worker runs is refused by the next one", async () => {
      const client = app.client("/app", fromPage(FOREIGN));
      await app.reports("the client waits", (status) => status.waiting_clients === 1);
      await app.start("origins");
      await client.refused();
      assert.deepEqual(client.events, []);
      await (await app.connect("/app", fromPage(node.url))).received("secret");
    });

    await scenario("a browser's login counts as credentials there", async () => {
      const client = app.client(
        "/app",
        fromPage(FOREIGN, { extraHeaders: { origin: FOREIGN, authorization: "Basic YWRh" } }),
      );
      await app.reports("the client waits", (status) => status.waiting_clients === 1);
      const worker = await app.start("origins", { cors: "star" });
      await client.refused();
      await worker.logged("with credentials: true");
    });

    await scenario(
      "other middleware sees a handshake once, and listeners for headers follow allowRequest",
      async () => {
        await app.start("origins", { cors: "star", tickets: true });
        await (await app.connect("/app", fromPage(FOREIGN, { query: { ticket: 1 } }))).received("secret");
      },
    );

    await scenario("other middleware can refuse a page that cors allows", async () => {
      await app.start("origins", { cors: "star", narrows: true });
      await app.client("/app", fromPage(FOREIGN)).refused();
    });

    await scenario("the option transports keeps out other clients", async () => {
      const worker = await app.start("origins", { transports: ["websocket"] });
      await app.client("/app", { transports: ["polling"] }).refused();
      await worker.logged('the transports option does not include "polling"');
      await (await app.connect("/app")).received("secret");
    });

    for (const origins of ["*", FOREIGN]) {
      await scenario(`the setting origins = ${origins} replaces it`, async () => {
        node.env = { MOIM_ORIGINS: origins };
        await cluster.restart(node);
        await app.start("origins");
        await (await app.connect("/app", fromPage(FOREIGN))).received("secret");
      });
    }
  }),
);
