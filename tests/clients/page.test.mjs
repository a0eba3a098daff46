// The chat page in a browser: what its user sees when nodes are restarted, when the network is gone, and when many
// people write at once.
import test from "node:test";
import assert from "node:assert/strict";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { CHROMIUM, Tab, startBrowser } from "./harness/browser.mjs";
import { Client, unique } from "./harness/client.mjs";
import { withCluster } from "./harness/cluster.mjs";
import { startDevCluster } from "./harness/dev_cluster.mjs";
import { Haproxy } from "./harness/haproxy.mjs";
import { http } from "./harness/http.mjs";
import { eventually } from "./harness/wait.mjs";

const skip = CHROMIUM ? false : "needs chromium";
// A client that misses more than 100 entries gets a new session, as after a long time away.
// A node without a quorum keeps its clients for longer than usual, because tabs on a busy machine may take some seconds to write.
const settings = { "history.size": 700, "replay.limit": 100, "node.isolation": "40s", "text-type": "any" };
const numbers = (from, to) => Array.from({ length: to - from }, (_, i) => String(from + i));

test("the chat page", { skip }, withCluster({ settings }, async ({ cluster, step: any, cleanup }) => {
  const browser = await startBrowser();
  cleanup(() => browser.close());
  /// A step whose tabs are closed at its end, because each of them keeps the machine busy.
  const step = async (name, body) => {
    await any(name, body);
    await Promise.all(browser.contexts().map((context) => context.close()));
  };
  const balancer = await Haproxy.start(cluster);
  cleanup(() => balancer.close());
  const open = (options) => Tab.open(browser, balancer.url, { user: unique("user"), ...options });
  async function restart(node, end) {
    await end(node);
    node.start();
    await cluster.ready(node);
    await balancer.sees(node);
  }

  /// A room with a client that hears everything.
  async function witness(room = unique("room")) {
    const client = await Client.ready(cluster.nodes[0].url, { user: unique("witness") });
    await client.ok("join", room);
    return client;
  }
  const heard = (client, room) => client.messages(room).map(({ text }) => text);

  await step("lines written while nodes are restarted and killed arrive in order, and the result stays in sight", async () => {
    const room = unique("room");
    const [writer, reader] = [await open({ room }), await open({ room })];
    const lines = numbers(0, 200);
    const writing = writer.write(lines, { every: 15 });
    for (const end of [(node) => node.term(), (node) => node.kill9()]) {
      await writer.shows("#node", /^node/);
      const name = await writer.text("#node");
      // The node stays down until the tab has moved. A tab that returns to it would count a reconnection instead.
      await restart(cluster.nodes.find((node) => node.name === name), async (node) => {
        await end(node);
        await writer.shows("#node", new RegExp(`^(?!${name})node`));
      });
    }
    await writing;
    for (const tab of [writer, reader]) {
      await eventually("all lines are there", async () => (await tab.texts()).length >= lines.length);
      assert.deepEqual(await tab.texts(), lines);
      assert.deepEqual(tab.unexpectedErrors, []);
    }
    await writer.shows("#result", /^[23] moves, 0 messages lost, longest gap [\d.]+ m?s$/);
    assert.equal(await writer.focused(), "text");
  });

  await step("a line written during the WebSocket's closing handshake arrives once", async () => {
    const room = unique("room");
    const [tab, other] = [await open({ room }), await witness(room)];
    await tab.page.evaluate(async () => {
      await store.settled();
      // The client library learns of the close only when the handshake has ended.
      socket.io.engine.transport.ws.close();
      document.querySelector("#text").value = "closing";
      document.querySelector("#send").requestSubmit();
    });
    await tab.write(["after"]);
    await other.next("message", ({ text }) => text === "after");
    assert.deepEqual(heard(other, room), ["closing", "after"]);
    await eventually("Chromium reports the dropped write", () => tab.errors.length > 0);
    assert.deepEqual(tab.unexpectedErrors, []);
  });

  await step("the page works below a path of a balancer", async () => {
    const [tab, other] = [await Tab.open(browser, `${balancer.url}/chat`, { user: unique("user"), room: "below" }), await witness("below")];
    await tab.write(["hello"]);
    await eventually("the line is there", () => heard(other, "below").includes("hello"));
    assert.deepEqual(tab.errors, []);
  });

  await step("lines and a join from a time without a network: in order, for everybody", async () => {
    const room = unique("room");
    const [tab, other] = [await open(), await witness(room)];
    await tab.context.setOffline(true);
    await tab.shows("#state", "reconnecting");
    await tab.page.fill("#room", room);
    await tab.page.press("#room", "Enter");
    const lines = numbers(0, 20);
    await tab.write(lines);
    await tab.context.setOffline(false);
    await eventually("all lines", () => heard(other, room).length >= lines.length);
    assert.deepEqual(heard(other, room), lines);
    await eventually("confirmed", async () => (await tab.texts()).length >= lines.length);
    assert.deepEqual(await tab.texts(), lines);
  });

  await step("a reader who was away for long goes on where it was, and sees where something is missing", async () => {
    const room = unique("room");
    const [tab, other] = [await open({ room }), await witness(room)];
    await tab.write(["before"]);
    await other.next("message", ({ text }) => text === "before");
    const say = (texts) => Promise.all(texts.map((text) => other.ok("message", { room, text })));
    const away = async (texts) => {
      await tab.context.setOffline(true);
      await tab.shows("#state", "reconnecting");
      await say(texts);
      await tab.context.setOffline(false);
      await eventually("all that is kept", async () => (await tab.texts()).at(-1) === texts.at(-1));
    };
    await away(numbers(0, 250));
    assert.deepEqual(await tab.texts(), ["before", ...numbers(0, 250)]);
    await tab.shows("#result", /, 1 new session, longest gap/);
    await away(numbers(250, 1000));
    await eventually("the oldest message, after scrolling up", async () => {
      await tab.page.$eval("#messages", (list) => (list.scrollTop = 0));
      return (await tab.notes()).includes("older messages are no longer stored");
    });
    assert.deepEqual(await tab.texts(), numbers(300, 1000));
    await tab.shows("#result", /some messages lost/);
  });

  await step("a message that a recovery leaves out is counted, and shown all the same", async () => {
    const room = unique("room");
    const [tab, other] = [await open({ room }), await witness(room)];
    await tab.page.evaluate(() => {
      const deliver = socket.emitEvent;
      socket.emitEvent = (args) => args[1]?.text === "left out" || deliver.call(socket, args);
    });
    await tab.context.setOffline(true);
    await tab.shows("#state", "reconnecting");
    for (const text of ["sent", "left out"]) await other.ok("message", { room, text });
    await tab.context.setOffline(false);
    await tab.shows("#result", /1 message lost/);
    await eventually("both are shown", async () => isDeepStrictEqual(await tab.texts(), ["sent", "left out"]));
  });

  await step("500 messages at once: one change a frame, and a reader further up is left alone", async () => {
    const room = unique("room");
    const [tab, other] = [await open({ room }), await witness(room)];
    const say = (texts) => Promise.all(texts.map((text) => other.ok("message", { room, text })));
    await say(numbers(0, 150));
    await eventually("the first ones", async () => (await tab.texts()).length === 150);
    const { page } = tab;
    // Counts the changes of the list between two frames. A selection must survive, too.
    await page.evaluate(() => {
      getSelection().selectAllChildren(document.querySelector("#messages li:last-child .text"));
      let changes = 0;
      window.most = 0;
      new MutationObserver(() => (window.most = Math.max(window.most, ++changes))).observe(document.querySelector("#messages"), { childList: true });
      requestAnimationFrame(function look() {
        changes = 0;
        requestAnimationFrame(look);
      });
    });
    await say(numbers(150, 650));
    await eventually("all of them", async () => (await tab.texts()).at(-1) === "649", { every: 5 });
    assert.ok((await page.evaluate(() => window.most)) <= 2, "the page draws once a frame, before or after it is counted");
    assert.equal(await page.evaluate(() => String(getSelection())), "149");
    assert.deepEqual(await tab.texts(), numbers(0, 650));

    const box = () => page.$eval("#messages", (list) => ({ top: list.scrollTop, fromEnd: list.scrollHeight - list.scrollTop - list.clientHeight }));
    assert.ok((await box()).fromEnd < 2, "it shows the newest");
    await page.$eval("#messages", (list) => (list.scrollTop = 5000));
    const { top } = await box();
    await say(["new"]);
    await page.waitForSelector("#newest:not([hidden])");
    assert.equal((await box()).top, top, "whoever reads further up stays there");
    await tab.write(["mine"]);
    await eventually("one's own message in view", async () => (await box()).fromEnd < 2);
  });

  await step("older messages come when somebody scrolls up to them", async () => {
    const room = unique("room");
    const other = await witness(room);
    await Promise.all(numbers(0, 350).map((text) => other.ok("message", { room, text })));
    const tab = await open({ room });
    await eventually("the newest 100", async () => (await tab.texts()).length === 100);
    for (const count of [200, 300, 350]) {
      await tab.page.$eval("#messages", (list) => (list.scrollTop = 0));
      const [first] = await tab.texts();
      await eventually(`${count} of them`, async () => (await tab.texts()).length === count);
      const shift = await tab.page.evaluate((text) => {
        const [list, item] = [document.querySelector("#messages"), [...document.querySelectorAll("#messages li")].find((each) => each.querySelector(".text")?.textContent === text)];
        return item.getBoundingClientRect().top - list.getBoundingClientRect().top;
      }, first);
      assert.ok(shift < 60, `what was read has moved by ${shift} px`);
    }
    assert.deepEqual(await tab.texts(), numbers(0, 350));
  });

  await step("a text that does not get through goes back to the input, and holds nothing up", async () => {
    const room = unique("room");
    const [tab, other] = [await open({ room }), await witness(room)];
    // Simulates a middlebox that ends the connection whenever this text is sent.
    await tab.page.evaluate(() => {
      socket.io.reconnectionDelay(10);
      socket.onAnyOutgoing((event, { text }) => text === "cut" && socket.io.engine.close());
    });
    const refused = ["x".repeat(200_000), "y".repeat(1_100_000), "cut"];
    await tab.write([...refused, "next"]);
    await other.next("message", ({ text }) => text === "next");
    await eventually("all of it is back", async () => (await tab.page.inputValue("#text")) === refused.join("\n"));
    await tab.shows("#notice", /^Not sent: /);
    assert.deepEqual(heard(other, room), ["next"]);
  });

  await step("a reload keeps the name, the room and what was being written; pasted lines stay lines", async () => {
    const [room, user] = [unique("room"), unique("user")];
    const tab = await open({ room, user });
    const lines = "first\n  second <b>line</b>\nhttps://example.org/a_(b). javascript:alert(1)";
    await tab.page.fill("#text", lines);
    await tab.page.reload();
    await tab.shows("#state", "connected");
    await tab.shows("#title", room);
    assert.equal(await tab.text("#user"), user);
    assert.equal(await tab.page.inputValue("#text"), lines);
    await tab.page.press("#text", "Enter");
    await eventually("the message", async () => (await tab.texts())[0] === lines);
    const links = await tab.page.$$eval("#messages .text *", (all) => all.map((each) => [each.tagName, each.href, each.rel]));
    assert.deepEqual(links, [["A", "https://example.org/a_(b)", "noopener noreferrer"]]);
  });

  await step("an address in a text from right to left begins with its host; a text that nobody can see is not sent", async () => {
    const tab = await open({ room: unique("room") });
    const text = "שלום https://example.org/שלום?x=1";
    await tab.write(["  ", "\u200b\u2060", text]);
    await eventually("the message", async () => (await tab.texts()).length > 0);
    assert.deepEqual(await tab.texts(), [text]);
    const isFromLeft = await tab.page.$eval("#messages .text a", ({ firstChild }) => {
      const left = (from) => {
        const range = document.createRange();
        range.setStart(firstChild, from);
        range.setEnd(firstChild, from + 1);
        return range.getBoundingClientRect().left;
      };
      return left(0) < left(firstChild.length - 1);
    });
    assert.ok(isFromLeft);
  });

  await step("a text without a room is not sent, and stays for the room that is opened next", async () => {
    const tab = await open({ room: unique("room") });
    await tab.page.click("#leave");
    await tab.page.fill("#text", "too early");
    await tab.page.press("#text", "Enter");
    await tab.shows("#notice", /no room is open/);
    await tab.page.fill("#room", unique("room"));
    await tab.page.press("#room", "Enter");
    assert.equal(await tab.page.inputValue("#text"), "too early");
    await tab.page.press("#text", "Enter");
    await eventually("the message", async () => (await tab.texts()).includes("too early"));

    await tab.page.addInitScript(() => addEventListener("DOMContentLoaded", () => (document.querySelector("#text").value = "before the connection")));
    await tab.page.reload();
    await tab.shows("#state", "connected");
    assert.equal(await tab.page.inputValue("#text"), "before the connection");
  });

  await step("names: refused in words, changed with all rooms; a room is left", async () => {
    const [room, second, name] = [unique("room"), unique("second"), unique("name")];
    const tab = await open({ user: "  ", room });
    await tab.shows("#name-problem", /at least one visible character/);
    await tab.page.fill("#name", "n".repeat(200));
    await tab.page.press("#name", "Enter");
    await tab.shows("#name-problem", /at most 128 bytes, but this one is 200/);
    await tab.page.click("#name-cancel");
    await tab.page.fill("#room", "r".repeat(200));
    await tab.page.press("#room", "Enter");
    await tab.shows("#notice", /at most 128 bytes, but this one is 200/);
    assert.equal(await tab.page.inputValue("#room"), "r".repeat(200), "it can be corrected");
    await tab.page.fill("#room", second);
    await tab.page.press("#room", "Enter");
    await tab.shows("#title", second);
    assert.equal(await tab.text("#notice"), "");
    await eventually("joined", async () => (await tab.notes()).some((note) => note.endsWith("joined")));
    await tab.page.click("#user");
    await tab.page.fill("#name", name);
    await tab.page.press("#name", "Enter");
    await tab.shows("#user", name);
    const other = await witness(second);
    await eventually("in both rooms, and the old name in none", async () => {
      const users = await Promise.all([room, second].map((each) => cluster.admin(cluster.nodes[0], `/v1/rooms/${each}`)));
      return users.every(({ users }) => users.filter(({ user }) => user !== other.user).map(({ user }) => user).join() === name);
    });
    await tab.page.click("#leave");
    await other.next("left", ({ user }) => user === name);
    await tab.shows("#title", room);
  });

  await step("without a quorum the page does not pretend", async () => {
    const tab = await open();
    const stopped = cluster.nodes.filter(({ name }) => name !== tab.node);
    for (const node of stopped) node.stop();
    try {
      await tab.write(["waits"]);
      await tab.shows("#state", "connected, waiting for a response");
    } finally {
      for (const node of stopped) node.cont();
    }
    await eventually("sent in the end", async () => (await tab.texts()).includes("waits"));
    await tab.shows("#state", "connected");
  });

  await step("a balancer that takes turns spreads the tabs over two nodes and over three", async () => {
    for (const nodes of [cluster.nodes.slice(0, 2), cluster.nodes]) {
      const folder = mkdtempSync(join(cluster.folder, "balancer-"));
      // A busy machine must not take a node out: the next tab would have another turn.
      const turns = await Haproxy.start({ folder, nodes }, { check: "inter 2s fall 3 rise 1" });
      const seen = [];
      for (let i = 0; i < nodes.length; i++) {
        const tab = await Tab.open(browser, turns.url, { user: unique("user") });
        await tab.page.waitForFunction(() => performance.getEntriesByName(`${location.origin}/livez`).length === 5);
        seen.push(tab.node);
        await tab.context.close();
      }
      await turns.close();
      assert.equal(new Set(seen).size, nodes.length, seen.join());
    }
  });

  await step("40 rooms on a phone leave room for messages", async () => {
    const user = unique("user");
    const client = await Client.ready(cluster.nodes[0].url, { user });
    for (const number of numbers(10, 50)) await client.ok("join", `room ${number}`);
    const tab = await open({ user, viewport: { width: 390, height: 844 }, hasTouch: true, isMobile: true });
    await eventually("all rooms", async () => (await tab.page.$$("#rooms li")).length === 40);
    const box = (selector) => tab.page.locator(selector).boundingBox();
    const [input, messages] = [await box("#text"), await box("#messages")];
    assert.ok(input.y >= 0 && input.y + input.height <= 844 && input.width > 200, JSON.stringify(input));
    assert.ok(messages.height > 450, `${messages.height} px for messages`);
    assert.ok(await tab.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "nothing sticks out");
    assert.ok(await tab.page.$$eval("#rooms bdi", (all) => all.every((name) => name.scrollWidth <= name.clientWidth)), "the names are whole");
    await tab.page.getByRole("button", { name: "room 45" }).click();
    assert.equal(await tab.focused(), "text");
    await tab.shows("#title", "room 45");
    await tab.page.setViewportSize({ width: 320, height: 568 });
    assert.ok(await tab.page.$eval("#title", (title) => title.scrollWidth <= title.clientWidth), "the room's name is whole");
    await tab.page.getByRole("button", { name: "copy link" }).waitFor();
  });

  await step("keyboard and screen reader", async () => {
    const [first, second] = [unique("a"), unique("b")];
    const [tab, other] = [await open({ room: first }), await witness(second)];
    const { page } = tab;
    await page.fill("#room", second);
    await page.press("#room", "Enter");
    await tab.shows("#title", second);
    assert.equal(await tab.focused(), "text");
    await page.getByRole("button", { name: first }).focus();
    await page.keyboard.press("Enter");
    await tab.shows("#title", first);
    assert.equal(await tab.focused(), "text");

    // An unread mark, a message and a new member must not take the focus.
    await page.getByRole("button", { name: second }).focus();
    const [focused] = [await page.evaluate(() => document.activeElement.textContent)];
    await other.ok("message", { room: second, text: "unread" });
    await page.getByRole("button", { name: new RegExp(`${second}.*new messages`) }).waitFor();
    await other.ok("join", first);
    await other.ok("message", { room: first, text: "read out" });
    await page.waitForFunction(() => document.querySelector("#spoken").textContent.includes("read out"));
    assert.ok((await page.evaluate(() => document.activeElement.textContent)).startsWith(focused));
    assert.equal(await page.$$eval("#spoken *", (all) => all.length), 1, "one message is read out, and not the list");
    assert.equal(await page.$$eval("#messages", (all) => all.filter((each) => each.closest("[aria-live], [role=log]")).length), 0);

    await page.evaluate("drawResult()"); // The line about restarts has a background of its own.
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      assert.deepEqual(await page.evaluate(faint), [], colorScheme);
    }
  });
}));

test("moim dev: the page has a node upgraded, restarted and killed, and nobody else does", { skip }, async (t) => {
  const { port } = await startDevCluster(t);
  const browser = await startBrowser();
  try {
    const open = (user) => Tab.open(browser, `http://127.0.0.1:${port}`, { user });
    const [tab, other] = [await open("Ada"), await open("Bora")];
    assert.notEqual(tab.node, other.node, "two tabs are on two nodes");
    await eventually("each member's node", async () => isDeepStrictEqual(await other.members(), { Ada: tab.node, Bora: other.node }));

    await tab.page.click(`text="Upgrade ${tab.node} in place"`);
    await tab.shows("#dev-answer", new RegExp(`^${tab.node} runs .*: 1 connection kept, 0 closed, silent for [\\d.]+ m?s$`));
    await tab.page.click(`text="Restart ${tab.node}"`);
    await tab.shows("#result", /^1 move, 0 messages lost, longest gap [\d.]+ m?s$/);
    await tab.page.click("text=/^kill -9 node/");
    await tab.shows("#result", /^2 moves, 0 messages lost, longest gap [\d.]+ m?s$/);
    const node = await tab.text("#node");
    await eventually("the other tab sees it move", async () => (await other.members()).Ada === node);
    assert.deepEqual([tab.unexpectedErrors, other.unexpectedErrors], [[], []]);
    const [dashboard] = await Promise.all([tab.context.waitForEvent("page"), tab.page.getByRole("link", { name: "Dashboard" }).click()]);
    await eventually("the dashboard", async () => (await dashboard.title()) === "moim dashboard");

    for (const headers of [{}, { origin: "http://moim.example" }, { origin: `http://127.0.0.1:${port + 1}` }]) {
      const answer = await http(port, `/dev/nodes/${node}/kill`, { method: "POST", headers });
      assert.equal(answer.status, 403, JSON.stringify(headers));
    }
  } finally {
    await browser.close();
  }
});

/// Texts on the page whose contrast is below 4.5:1 by the formula of WCAG.
function faint() {
  const channels = (color) => color.match(/[\d.]+/g).map(Number);
  const luminance = (color) => {
    const [r, g, b] = channels(color).map((value) => value / 255).map((value) => (value <= 0.04045 ? value / 12.92 : ((value + 0.055) / 1.055) ** 2.4));
    return 0.2126 * r + 0.7152 * g + 0.0722 * b;
  };
  const behind = (element) => {
    const { backgroundColor } = getComputedStyle(element);
    return (channels(backgroundColor)[3] ?? 1) === 1 ? backgroundColor : behind(element.parentElement);
  };
  const texts = [...document.querySelectorAll("body *")].filter((element) => element.checkVisibility() && [...element.childNodes].some((node) => node.nodeType === 3 && node.data.trim()));
  const found = texts.map((element) => {
    const [dark, light] = [getComputedStyle(element).color, behind(element)].map(luminance).sort((a, b) => a - b);
    return [element.textContent, (light + 0.05) / (dark + 0.05)];
  });
  if (found.length < 10) throw new Error("the page is empty");
  return found.filter(([, contrast]) => contrast < 4.5);
}
