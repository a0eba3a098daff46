// What the chat page keeps, drops and claims when its user or its session changes.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { Backend } from "../harness/backend.mjs";
import { CHROMIUM, Tab, startBrowser } from "../harness/browser.mjs";
import { CAN_ALL } from "../harness/chat.mjs";
import { adminOf, moim } from "../harness/cli.mjs";
import { Client, unique } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { newSecret, token } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const skip = CHROMIUM ? false : "needs chromium";
const showsTexts = (tab, texts) =>
  eventually(JSON.stringify(texts), async () => isDeepStrictEqual(await tab.texts(), texts));

async function submit({ page }, selector, text) {
  await page.fill(selector, text);
  await page.press(selector, "Enter");
}

/// Disconnects the tab, and leaves a queued message and a draft in the open room.
async function leaveUnsent(tab) {
  await tab.page.evaluate("void socket.disconnect()");
  await tab.write(["private queued"]);
  await tab.page.fill("#text", "private draft");
}

async function assertKeepsUnsent(tab) {
  await showsTexts(tab, ["private queued"]);
  assert.equal(await tab.page.inputValue("#text"), "private draft");
}

/// Everything of the former user contains the word "private".
async function assertNoTrace(tab, { storage = true } = {}) {
  const { page } = tab;
  const texts = await page.locator("body > :not(script)").allTextContents();
  const stored = storage && (await page.evaluate("JSON.stringify(sessionStorage)"));
  assert.doesNotMatch(
    [...texts, page.url(), await page.title(), await page.inputValue("#text"), stored].join(),
    /private/,
  );
  assert.deepEqual(tab.unexpectedErrors, []);
}

test(
  "a change of token",
  { skip },
  withCluster(
    { nodes: 1, auth: "jwt", start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const secret = newSecret();
      const file = join(cluster.folder, "secret");
      writeFileSync(file, secret);
      cluster.settings = { "jwt.keys": file, "jwt.guests": true };
      node.start();
      await cluster.ready(node);
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const tab = await Tab.open(browser, node.url, { room: "guests" });
      async function changeToken(jwt) {
        await tab.page.evaluate("askForToken()");
        await submit(tab, "#token", jwt);
      }
      async function logInAndWrite() {
        const sub = unique("private-user");
        await changeToken(token(secret, { sub }));
        await tab.shows("#user", sub);
        await tab.shows("#title", "lobby");
        await submit(tab, "#room", unique("private-room"));
        await tab.page.evaluate("store.settled()");
        await leaveUnsent(tab);
        return sub;
      }

      await step("a guest keeps the room and the draft under a new name", async () => {
        await tab.page.fill("#text", "draft");
        await tab.page.reload();
        await tab.shows("#title", "guests");
        assert.equal(await tab.page.inputValue("#text"), "draft");
      });

      await step("the next user gets nothing of the former one", async () => {
        await logInAndWrite();
        await changeToken(token(secret, { sub: "cy" }));
        await tab.shows("#user", "cy");
        await tab.shows("#title", "lobby");
        // The former user is a member of the lobby too.
        await tab.page.click("#leave");
        await tab.page.evaluate("store.settled()");
        await showsTexts(tab, []);
        await assertNoTrace(tab);
      });

      await step("a refused token shows nothing, and the same user then continues", async () => {
        const sub = await logInAndWrite();
        await changeToken(token(secret, { sub: "cy", exp: 1000 }));
        await tab.shows("#token-problem", /token expired/);
        assert.match(await tab.page.evaluate("store.getSnapshot().error.message"), /unauthorized \(token expired\)/);
        assert.equal(await tab.text("#user"), "not logged in");
        await assertNoTrace(tab);
        await changeToken(token(secret, { sub }));
        await assertKeepsUnsent(tab);
      });
    },
  ),
);

test(
  "a change of the login that the auth hook sees",
  { skip },
  withCluster(
    { nodes: 1, auth: "hook", start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const backend = await Backend.start();
      cleanup(() => backend.close());
      cluster.settings = { "hook.url": backend.url, "hook.keep": "0s", origins: node.url };
      node.start();
      await cluster.ready(node);
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const logIn = (user) => (backend.answer = () => ({ status: 200, body: { user } }));
      async function openAndWrite(user) {
        logIn(user);
        const tab = await Tab.open(browser, node.url, { room: unique("private-room") });
        await leaveUnsent(tab);
        return tab;
      }

      for (const [name, code] of [
        ["reconnect", "void socket.connect()"],
        ["reload", "location.reload()"],
      ]) {
        await step(`the next user gets nothing after a ${name}`, async () => {
          const tab = await openAndWrite(unique("private-user"));
          logIn("cy");
          await tab.page.evaluate(code);
          await tab.shows("#title", "lobby");
          await assertNoTrace(tab);
        });
      }

      await step("a logout empties the page until the same user returns", async () => {
        const tab = await openAndWrite("private-ada");
        backend.answer = () => ({ status: 401, body: { message: "log in first" } });
        await tab.page.evaluate("void socket.connect()");
        await tab.shows("#state", "refused: log in first");
        await assertNoTrace(tab, { storage: false });
        logIn("private-ada");
        await tab.page.reload();
        await assertKeepsUnsent(tab);
      });
    },
  ),
);

test(
  "the chat page on one node",
  { skip },
  withCluster(
    { nodes: 1, settings: { ...CAN_ALL, "text-type": "any" } },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const room = "shared";
      const tab = await Tab.open(browser, node.url, { user: "ada", room });
      const bob = await Client.ready(node.url, { user: "bob" });
      await bob.ok("join", room);

      await step("another name inherits no unsent text, from the address or from the dialog", async () => {
        const changes = {
          cy: () => tab.page.goto(`${node.url}/?user=cy#${room}`),
          dan: () => tab.page.click("#user").then(() => submit(tab, "#name", "dan")),
        };
        for (const [name, change] of Object.entries(changes)) {
          await leaveUnsent(tab);
          await change();
          await tab.shows("#user", name);
          await tab.shows("#title", room);
          await tab.page.evaluate("store.settled()");
          await assertNoTrace(tab);
        }
        assert.deepEqual((await bob.ok("history", { room })).messages, []);
      });

      await step("any JSON is shown as text, and combining marks stay inside their message", async () => {
        const other = await Tab.open(browser, node.url, { user: "eve", room: "odd" });
        await bob.ok("join", "odd");
        const texts = [[{}], 0, false, { toString: 1 }];
        for (const text of texts) await bob.ok("message", { room: "odd", text });
        await showsTexts(
          other,
          texts.map((text) => JSON.stringify(text)),
        );
        await other.shows("#rooms .last", 'bob: {"toString":1}');
        // Whether marks stack depends on the installed fonts, so this checks the clipping itself.
        for (const selector of [".text", ".who", ".note", "#typing"]) {
          assert.notEqual(
            await other.page.evaluate(`getComputedStyle(document.querySelector("${selector}")).overflowY`),
            "visible",
            selector,
          );
        }
        assert.deepEqual(other.errors, []);
        await other.context.close();
      });

      await step(
        "nobody is online without a connection, and a new session gives no count of lost messages",
        async () => {
          const reconnect = () => tab.page.evaluate("void socket.io.engine.close()");
          const { id } = await bob.ok("message", { room, text: "kept" });
          const backup = join(cluster.folder, "backup");
          await moim(["backup", backup, ...adminOf(node)]);
          async function restore() {
            node.data += "-restored";
            await moim(["restore", backup, "--data", node.data]);
            node.start();
          }
          await bob.ok("edit", { room, id, text: "undone" });
          await showsTexts(tab, ["undone"]);
          await reconnect();
          await tab.shows("#result", /^1 reconnection, 0 messages lost/);
          await tab.shows("#members", /bob, online/);

          await node.kill9();
          await tab.shows("#state", "reconnecting");
          assert.doesNotMatch(await tab.text("#members"), /online|offline|node1/);
          assert.doesNotMatch(await tab.text("#result"), /lost/);
          await restore();
          await showsTexts(tab, ["kept"]);
          await tab.shows("#result", /^2 reconnections, 1 new session, longest gap/);
          await reconnect();
          await tab.shows("#result", /^3 reconnections, 1 new session, longest gap/);

          await tab.write(["lost"]);
          await showsTexts(tab, ["kept", "lost"]);
          await tab.page.evaluate("store.settled()");
          await node.kill9();
          await restore();
          await showsTexts(tab, ["kept"]);
          await tab.shows("#result", /^4 reconnections, 2 new sessions, some messages lost/);
        },
      );

      await step("a node that returns without data gives no count either", async () => {
        await tab.page.reload();
        await showsTexts(tab, ["kept"]);
        await node.kill9();
        node.data += "-empty";
        node.start();
        await showsTexts(tab, []);
        await tab.shows("#result", /^1 reconnection, 1 new session, longest gap/);
      });
    },
  ),
);
