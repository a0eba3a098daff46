// The chat page in a browser: reactions, edits, replies, unread counts and direct messages, on a laptop and on a phone.
import test from "node:test";
import assert from "node:assert/strict";
import { isDeepStrictEqual } from "node:util";
import { CHROMIUM, Tab, startBrowser } from "../harness/browser.mjs";
import { CAN_ALL, refusalOf } from "../harness/chat.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { eventually } from "../harness/wait.mjs";

const skip = CHROMIUM ? false : "needs chromium";
const settings = { ...CAN_ALL, "replay.limit": 5 };
const PHONE = { viewport: { width: 390, height: 844 }, hasTouch: true, isMobile: true };

/// Waits until the elements that a selector finds have these texts.
async function has(tab, selector, expected) {
  const texts = () => tab.page.locator(selector).allTextContents();
  await eventually(selector, async () => isDeepStrictEqual(await texts(), expected)).catch(async () =>
    assert.deepEqual(await texts(), expected),
  );
}

/// Chooses an action for the message with this text.
async function choose(tab, text, action) {
  const message = tab.page.locator("#messages li", { has: tab.page.locator(".text", { hasText: text }) });
  await message.getByRole("button", { name: "React, reply and more" }).click();
  await tab.page.getByRole("dialog").getByRole("button", { name: action }).click();
}

test(
  "an everyday chat on the page",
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
      const cy = await Client.ready(node.url, { user: "cy" });
      for (const room of ["team", "news"]) await cy.ok("join", room);
      const say = async (room, text, fields) => (await cy.ok("message", { room, text, ...fields })).id;
      const old = await say("news", "the old plan");
      const ada = await Tab.open(browser, node.url, { user: "ada", room: "team" });
      const bob = await Tab.open(browser, node.url, { user: "bob", room: "team", ...PHONE });

      await step("react, reply, edit and delete", async () => {
        await ada.write(["lunch at <b>12</b>"]);
        await choose(bob, "lunch", "👍");
        await ada.page.getByRole("button", { name: "👍 1", pressed: false }).click();
        await has(bob, ".reactions [aria-pressed=true]", ["👍 2"]);
        await choose(bob, "lunch", "Reply");
        await bob.write(["fine"]);
        await has(ada, ".quote", ["ada: lunch at <b>12</b>"]);

        await ada.page.fill("#text", "a draft");
        await choose(ada, "lunch", "Edit");
        assert.equal(await ada.page.inputValue("#text"), "lunch at <b>12</b>");
        await ada.write(["lunch at 1"]);
        assert.equal(await ada.page.inputValue("#text"), "a draft");
        await has(bob, ".text, .quote, .reactions [aria-pressed=true]", [
          "lunch at 1",
          "👍 2",
          "ada: lunch at 1",
          "fine",
        ]);
        await bob.shows("#messages .who", /edited/);
        await choose(ada, "lunch", "Delete");
        await has(bob, ".text, .quote", ["this message is gone", "fine"]);
      });

      await step("changes arrive after a time away, with and without a recovery", async () => {
        const ids = await Promise.all([..."abcdefg"].map((text) => say("team", text)));
        await has(ada, ".text", ["fine", ..."abcdefg"]);
        for (const [text, more] of [
          ["edited", []],
          ["again", [..."uvwxyz"]],
        ]) {
          await ada.context.setOffline(true);
          await ada.shows("#state", "reconnecting");
          for (const id of ids) await cy.ok("edit", { room: "team", id, text });
          for (const each of more) await say("team", each);
          await ada.context.setOffline(false);
          await has(ada, ".text", ["fine", ...ids.map(() => text), ...more]);
        }
      });

      await step("the list has the newest room first, and its count is the same in all tabs of a user", async () => {
        const phone = await Client.ready(node.url, { user: "ada" });
        await phone.ok("join", "news");
        const ids = await Promise.all(Array.from({ length: 101 }, (_, n) => say("news", `${n}`)));
        await has(ada, "#rooms :is(bdi, .count, .last)", ["news", "99+", "cy: 100", "team", "", "cy: z"]);
        await phone.ok("read", { room: "news", id: ids[97] });
        await has(ada, "#rooms .count", ["3", ""]);
        const id = await say("news", "as said", { replyTo: old });
        await ada.page.reload();
        await has(ada, "#rooms .count", ["4", ""]);
        await ada.page.getByRole("button", { name: /^news/ }).click();
        await has(ada, ".quote", ["cy: the old plan"]);
        await phone.next("moim:read", (mark) => mark.id === id);
        await has(ada, "#rooms .count", ["", ""]);
      });

      await step("a tap on a member begins a conversation, and a block ends it", async () => {
        await bob.page.click("#people");
        await bob.page.getByRole("button", { name: "ada", exact: true }).click();
        await bob.shows("#title", "@ada");
        await bob.write(["psst"]);
        await has(ada, "#rooms li:first-child :is(bdi, .count)", ["@bob", "1"]);
        await ada.page.getByRole("button", { name: /^@bob/ }).click();
        await ada.write(["yes?"]);
        await has(bob, ".text", ["psst", "yes?"]);
        await bob.page.reload();
        await has(bob, "#title, .text", ["@ada", "psst", "yes?"]);
        await has(bob, "#rooms bdi", ["@ada", "team"]);
        assert.ok(await bob.page.evaluate("document.documentElement.scrollWidth <= innerWidth"), "nothing sticks out");

        await cy.ok("message", { to: "bob", text: "buy now" });
        await bob.page.getByRole("button", { name: /^@cy/ }).click();
        await bob.page.click("#block");
        await has(bob, "#rooms bdi", ["@ada", "team"]);
        assert.equal(await refusalOf(cy, "message", { to: "bob", text: "buy!" }), "blocked");
        await bob.page.evaluate("location.hash = '@cy'");
        await has(bob, "#block, .text", ["unblock", "buy now"]);
      });

      await step("the messages are one tab stop, and arrow keys reach their buttons and links", async () => {
        await cy.ok("join", "keys");
        const texts = ["first https://example.org/", "second", "third"];
        const ids = await Promise.all(texts.map((text) => say("keys", text)));
        await ada.page.evaluate("location.hash = 'keys'");
        await has(ada, ".text", texts);
        const press = async (...keys) => {
          for (const key of keys) await ada.page.keyboard.press(key);
        };
        await ada.page.focus("#text");
        await press("Shift+Tab");
        assert.equal(await ada.focused(), "messages");
        await press("ArrowUp", "ArrowUp", "ArrowUp", "ArrowRight");
        await has(ada, ":focus", ["https://example.org/"]);
        await press("ArrowDown", "Enter");
        await ada.shows("#actions-title", "cy: second");
        await press("Escape", "End");
        await cy.ok("delete", { room: "keys", id: ids[2] });
        await has(ada, ".text", texts.slice(0, 2));
        assert.equal(await ada.focused(), "messages");
        await press("Tab");
        assert.equal(await ada.focused(), "text");
      });

      await step("a Korean line breaks between words", async () => {
        const text = "오늘 점심은 회사 앞에서 만나겠습니다 ".repeat(12).trim();
        await say("keys", text);
        const linesOfWords = await ada.page
          .locator(".text", { hasText: text })
          .evaluate(({ firstChild, ownerDocument }) =>
            [...firstChild.data.matchAll(/\S+/g)].map(({ 0: word, index }) => {
              const range = ownerDocument.createRange();
              range.setStart(firstChild, index);
              range.setEnd(firstChild, index + word.length);
              return [...range.getClientRects()].map(({ top }) => top);
            }),
          );
        assert.ok(new Set(linesOfWords.flat()).size > 1, "the text has several lines");
        assert.deepEqual(
          linesOfWords.filter((lines) => lines.length > 1),
          [],
        );
      });

      await step("a page of another origin connects with credentials", async () => {
        const page = await browser.newPage();
        await page.goto(`http://127.0.0.1:${node.admin}/livez`);
        await page.addScriptTag({ url: `${node.url}/socket.io/socket.io.js` });
        const outcome = await page.evaluate(
          (url) =>
            new Promise((resolve) => {
              globalThis
                .io(url, { withCredentials: true, auth: { user: "dan" } })
                .on("ready", ({ user }) => resolve(user))
                .on("connect_error", ({ message }) => resolve(message));
            }),
          node.url,
        );
        assert.equal(outcome, "dan");
      });
      assert.deepEqual([ada.unexpectedErrors, bob.unexpectedErrors], [[], []]);
    },
  ),
);
