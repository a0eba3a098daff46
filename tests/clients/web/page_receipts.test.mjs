// The chat page in a browser: read receipts, who has reacted, changes from other devices, and refusals.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { CHROMIUM, Tab, startBrowser } from "../harness/browser.mjs";
import { CAN_ALL } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { newSecret, token } from "../harness/tokens.mjs";
import { eventually } from "../harness/wait.mjs";

const skip = CHROMIUM ? false : "needs chromium";
const settings = { ...CAN_ALL, "replay.limit": 10, "presence.limit": 7 };
const PHONE = { viewport: { width: 390, height: 844 }, hasTouch: true, isMobile: true };
const LINES = ".text, .receipt:not(:empty)";
const NAMES = "#actions[open] :is(dt, dd)";

/// Waits until the elements that a selector finds have these texts.
async function has({ page }, selector, expected) {
  const texts = () => page.locator(selector).allTextContents();
  await eventually(selector, async () => isDeepStrictEqual(await texts(), expected)).catch(async () =>
    assert.deepEqual(await texts(), expected),
  );
}

const menuOf = ({ page }, text) =>
  page.locator("#messages li", { has: page.getByText(text, { exact: true }) }).locator(".more");
const say = async (client, room, text) => (await client.ok("message", { room, text })).id;

/// Sets a read mark, and waits until it is stored.
async function read(client, room, id) {
  await client.ok("read", { room, id });
  await client.next("moim:read", (mark) => mark.id === id);
}

/// Runs `meanwhile` while a tab has no network. True if the tab then recovers its session.
async function away(tab, meanwhile) {
  await tab.context.setOffline(true);
  await tab.shows("#state", "reconnecting");
  await meanwhile();
  await tab.context.setOffline(false);
  await tab.shows("#state", "connected");
  return tab.page.evaluate("socket.recovered");
}

test(
  "receipts and lists on the page",
  { skip },
  withCluster(
    { nodes: 1, settings },
    async ({
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const connect = (...users) => Promise.all(users.map((user) => Client.ready(node.url, { user })));
      const remove = async (path) => assert.equal((await http(node.admin, path, { method: "DELETE" })).status, 200);
      const [device, bob, cy] = await connect("ada", "bob", "<i>cy</i>");
      for (const client of [device, bob, cy]) await client.ok("join", "team");
      const [one, two, three] = [
        await say(device, "team", "one"),
        await say(device, "team", "two"),
        await say(device, "team", "three"),
      ];
      const ada = await Tab.open(browser, node.url, { user: "ada", room: "team" });
      const open = (title) => ada.page.locator("#rooms").getByText(title, { exact: true }).click();

      await step("a room shows how far each member has read: live, after a reload and after a recovery", async () => {
        await ada.page.locator(".text").first().selectText();
        await Promise.all([read(bob, "team", one), read(cy, "team", one)]);
        await has(ada, LINES, ["one", "Read by <i>cy</i>, bob", "two", "three"]);
        assert.equal(await ada.page.evaluate("String(getSelection())"), "one");
        await read(bob, "team", two);
        await ada.page.reload();
        await has(ada, LINES, ["one", "Read by <i>cy</i>", "two", "Read by bob", "three"]);
        assert.equal(await away(ada, () => read(bob, "team", three)), true);
        await has(ada, LINES, ["one", "Read by <i>cy</i>", "two", "three", "Read by bob"]);
      });

      await step("mouse, keyboard and touch show who has reacted, and both forms of an emoji are one", async () => {
        await cy.ok("react", { room: "team", id: one, emoji: "\u2764" });
        await ada.page.hover(".reactions button");
        await ada.page.getByTitle("<i>cy</i>", { exact: true }).waitFor();
        for (const expected of [["\u2764 2"], []]) {
          await menuOf(ada, "one").click();
          await ada.page.locator("#emojis").getByText("\u2764\ufe0f").click();
          await has(ada, ".reactions [aria-pressed=true]", expected);
        }
        await ada.page.focus("#messages");
        for (const key of ["ArrowUp", "Home", "Enter"]) await ada.page.keyboard.press(key);
        await has(ada, NAMES, ["\u2764", "<i>cy</i>", "Read by", "<i>cy</i>, bob"]);
        await bob.ok("react", { room: "team", id: one, emoji: "👍" });
        const all = ["\u2764", "<i>cy</i>", "👍", "bob", "Read by", "<i>cy</i>, bob"];
        await has(ada, NAMES, all);
        await ada.page.keyboard.press("Escape");

        const phone = await Tab.open(browser, node.url, { user: "ada", room: "team", ...PHONE });
        await menuOf(phone, "one").tap();
        await has(phone, NAMES, all);
        await phone.context.close();
      });

      await step("a receipt outlives its message, and ends with its membership", async () => {
        await device.ok("delete", { room: "team", id: three });
        await cy.ok("leave", "team");
        await has(ada, LINES, ["one", "two", "Read by bob"]);
      });

      await step("a room shows no names and no error while it is too large", async () => {
        const [last, ...others] = await connect(..."zdefgh");
        await Promise.all(others.map((client) => client.ok("join", "team").then(() => read(client, "team", two))));
        const lines = ["one", "two", "Read by bob, d, e and 3 others"];
        await has(ada, LINES, lines);
        await last.ok("join", "team");
        await has(ada, LINES, ["one", "two"]);
        await ada.page.evaluate("socket.onAnyOutgoing((event) => (window.hasAsked ||= event === 'reactions')), 0");
        await menuOf(ada, "one").click();
        await eventually("the request", () => ada.page.evaluate("window.hasAsked"));
        await ada.page.evaluate("ask('users', 'team')"); // Its ack follows the refusal.
        await has(ada, `#notice, ${NAMES}`, [""]);
        await ada.page.keyboard.press("Escape");
        await last.ok("leave", "team");
        await has(ada, LINES, lines);
      });

      await step("a conversation shows Read while the other user is visible, also in a new session", async () => {
        const { room, id } = await device.ok("message", { to: cy.user, text: "lunch?" });
        await read(cy, room, id);
        await open(`@${cy.user}`);
        await has(ada, LINES, ["lunch?"]);
        await say(cy, room, "yes");
        await has(ada, LINES, ["lunch?", "Read", "yes"]);
        const texts = [..."abcdefghijkl"];
        const isRecovered = await away(ada, async () => {
          const ids = await Promise.all(texts.map((text) => say(device, room, text)));
          await read(cy, room, ids.at(-1));
        });
        assert.equal(isRecovered, false);
        await has(ada, LINES, ["lunch?", "yes", ...texts, "Read"]);
        await cy.ok("block", { user: "ada" });
        await has(ada, LINES, ["lunch?", "yes", ...texts]);
        await device.ok("leave", room);
        await has(ada, "#rooms bdi", ["team"]);
      });

      await step("rooms, conversations and blocks follow another device", async () => {
        await bob.ok("join", "news");
        await say(bob, "news", "old news");
        await device.ok("join", "news");
        await has(ada, "#rooms .last", ["bob: old news", "ada: two"]);
        await open("news");
        await device.ok("leave", "news");
        await has(ada, "#rooms bdi, #notice", ["team", "You are no longer in news."]);

        await bob.ok("message", { to: "ada", text: "hi" });
        await has(ada, "#rooms bdi", ["@bob", "team"]);
        await away(ada, () => device.ok("block", { user: "bob" }));
        await has(ada, "#rooms bdi", ["team"]);
        await ada.page.getByTitle("Write to bob").click();
        await ada.shows("#block", "unblock");
        await device.ok("block", { user: "bob", remove: true });
        await ada.shows("#block", "block");
      });

      await step("an ended conversation keeps an unsent text, which begins a new one", async () => {
        const { room } = await bob.ok("message", { to: "ada", text: "again" });
        await has(ada, ".text", ["hi", "again"]);
        await ada.page.fill("#text", "private");
        await remove(`/v1/rooms/${room}`);
        await has(ada, "#title, .text, #notice", ["@bob", "You are no longer in the conversation with @bob."]);
        await ada.page.press("#text", "Enter");
        await bob.next("message", ({ text }) => text === "private");
        // The new conversation rewrites the address, which may happen before the page has seen this change.
        await ada.page.evaluate(`location.hash = "${room}"; drawAddress()`);
        await ada.shows("#notice", /^Cannot join this conversation: it has ended/);
        await has(ada, "#rooms bdi", ["@bob", "team"]);
      });

      await step("a conversation says that its other user is deleted", async () => {
        await open("@bob");
        bob.close();
        await remove("/v1/users/bob");
        await ada.page.getByPlaceholder("this user was deleted").waitFor();
        await ada.write(["hello?"]);
        await ada.shows("#notice", /^Not sent: .* is deleted/);
        await ada.page.reload();
        await has(ada, "#title, .text", ["@deleted user", "private"]);
        assert.equal(await ada.page.inputValue("#text"), "hello?");
      });

      await step("a page of history does not undo an event that follows it at once", async () => {
        await device.ok("join", "race");
        const [id] = [await say(device, "race", "gone"), await say(device, "race", "stays")];
        // Delivers a deletion in the same task as the ack, as one response to a poll does.
        await ada.page.evaluate(`socket.onack = function (packet) {
      Object.getPrototypeOf(this).onack.call(this, packet);
      if (packet.data.at(-1).messages?.length === 2) this.emitEvent(["moim:deleted", { room: "race", id: "${id}" }]);
    }, 0`);
        await open("race");
        await eventually("the page", () => ada.page.evaluate("current.isLoaded"));
        await has(ada, ".text", ["stays"]);
      });
      assert.deepEqual(ada.unexpectedErrors, []);
    },
  ),
);

const folder = mkdtempSync(join(tmpdir(), "moim-page-"));
after(() => rmSync(folder, { recursive: true }));
const [secret, file] = [newSecret(), join(folder, "secret")];
writeFileSync(file, secret);
const restricted = { nodes: 1, auth: "jwt", settings: { "jwt.keys": file, can: "react,read,direct" } };

test(
  "the page with a read-only token and without receipts",
  { skip },
  withCluster(
    restricted,
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      cleanup,
    }) => {
      const browser = await startBrowser();
      cleanup(() => browser.close());
      const bob = await Client.ready(node.url, { auth: { token: token(secret, { sub: "bob", rooms: ["*"] }) } });
      const { room, id } = await bob.ok("message", { to: "ada", text: "hi" });
      await bob.ok("react", { room, id, emoji: "👍" });
      const page = await browser.newPage();
      const sent = [];
      page.on("websocket", (socket) => socket.on("framesent", ({ payload }) => sent.push(payload)));
      await page.goto(`${node.url}/#@bob`);
      await page.fill("#token", token(secret, { sub: "ada", moim_readonly: true }));
      await page.press("#token", "Enter");
      await has({ page }, "#rooms .last, .text", ["bob: hi", "hi"]);

      await page.evaluate("void (window.refused = new Promise((resolve) => socket.once('moim:error', resolve)))");
      await page.fill("#text", "hello");
      assert.equal((await page.evaluate("refused")).event, "typing");
      await has({ page }, "#notice", [""]);
      await page.press("#text", "Enter");
      await has({ page }, "#notice", ["Not sent: you do not have permission to write here"]);
      assert.equal(await page.inputValue("#text"), "hello");
      await page.click(".reactions button");
      await has({ page }, "#notice", ["Cannot react: you do not have permission to do this"]);
      await page.click("#leave");
      await eventually(
        "ada has left",
        async () => (await cluster.admin(node, "/v1/users/ada/rooms")).rooms.length === 0,
      );
      await has({ page }, "#rooms bdi", []);
      assert.deepEqual(
        sent.filter((frame) => /"(receipts|reactions)"/.test(frame)),
        [],
      );
    },
  ),
);
