// The dashboard's URLs, links and long lists, and what it shows when it cannot know the state.
import test from "node:test";
import assert from "node:assert/strict";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { CHROMIUM, startBrowser } from "../harness/browser.mjs";
import { moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { openDashboard } from "../harness/dashboard.mjs";
import { http } from "../harness/http.mjs";

const skip = CHROMIUM ? false : "needs chromium";
const ODD_NAMES = ["..", "a/b?c#d&ns=e+f %2F%", "모임 <b>방"];

test(
  "browsing the dashboard",
  { skip },
  withCluster(
    { nodes: 1, settings: { namespaces: "/,/group-chat" } },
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
      const { page, errors, shows } = await openDashboard(browser, `127.0.0.1:${node.admin}`);
      const visit = (hash) => page.goto(`http://127.0.0.1:${node.admin}/${hash}`);
      const link = (name) => page.locator("#found").getByRole("link", { name, exact: true }).first();
      const press = (name) => page.getByRole("button", { name }).first().press("Enter");
      const heading = (name) => page.getByRole("heading", { name, exact: true }).waitFor();
      const change = async (method, path, body) =>
        assert.equal((await http(node.admin, path, { method, body })).status, 200);

      for (const name of ODD_NAMES) {
        await step(`links lead from the room ${name} to a node and back, in another namespace`, async () => {
          const client = await Client.ready(node.url, { user: name, ns: "/group-chat" });
          await client.ok("join", name);
          await visit("");
          await page.selectOption("#namespace", "/group-chat");
          const trail = [
            ["Room", name],
            ["User", name],
            ["Session", client.socket.id],
            ["Node", node.name],
          ];
          for (const [kind, label] of trail) {
            await link(label).click();
            await heading(`${kind} ${label}`);
          }
          await page.reload();
          await link(client.socket.id).waitFor();
          for (const [, label] of trail.toReversed()) {
            await page.goBack();
            await link(label).and(page.locator(":focus")).waitFor();
          }
          await page.goForward();
          await heading(`Room ${name}`);
          assert.deepEqual(errors, []);
        });
      }

      await step("a list that is cut off says so and continues, also beyond the API's limit", async () => {
        for (let from = 1000; from < 2050; from += 50) {
          await Promise.all(
            Array.from({ length: 50 }, (_, n) => change("POST", `/v1/users/user${from + n}/join`, { room: "large" })),
          );
        }
        await visit("#room=large");
        for (const rows of [20, 80, 320]) {
          await shows("#found", new RegExp(`Showing ${rows} of 1,050 members`));
          await press("Show more members");
        }
        await page.locator("a:focus", { hasText: "user1319" }).waitFor();
        await page.reload();
        await shows("#found", /user2049/);
        assert.equal(await page.locator("#found tbody tr").count(), 1050);
        await visit("#users");
        await shows("#found", /Showing the first 20 users/);
        await page.fill("#query", "user2049");
        await page.reload();
        await shows("#found tbody", /^user2049/);
      });

      await step("a room lists the session of a member who is on a later page", async () => {
        const client = await Client.ready(node.url, { user: "user2049" });
        await visit("#room=large");
        await shows("#found", new RegExp(client.last.sid));
        client.close();
      });

      await step("session-only joins continue too", async () => {
        for (let n = 0; n < 21; n++)
          await (await Client.ready(node.url, { user: `viewer${n}` })).ok("join", { room: "stream", only: "session" });
        await visit("#room=stream");
        await shows("#found", /Showing 20 of 21 sessions/);
        await press("Show more sessions");
        await shows("#found", /(viewer.*?){21}/);
      });

      const ada = await Client.ready(node.url, { user: "ada" });
      await ada.ok("join", "lobby");

      await step("the online count is the API's, or unknown if the node omits it", async () => {
        const { online = "–" } = await cluster.admin(node, "/v1/rooms/lobby");
        await visit("#room=lobby");
        await shows("#found", new RegExp(`members1online${online}entries`));
      });

      await step("the focus survives paging and a deletion", async () => {
        for (let n = 0; n < 45; n++) await ada.ok("message", { room: "lobby", text: `text ${n}.` });
        await shows("#found", /text 44\./);
        await press("Pause");
        await shows(":focus", /^Newest messages$/);
        await shows(".messages", /text 25\..*text 44\./);
        await press("Older messages");
        await shows(".messages", /text 24\./);
        await page.keyboard.press("Enter");
        await shows(".messages", /text 0\./);
        await shows(":focus", /^Newest messages$/);
        await press("Delete…");
        await page.press("#confirm-do", "Enter");
        await shows(".messages li:first-child:focus-within", /text 1\./);
      });

      await step("open details disappear when their subject does", async () => {
        await change("DELETE", "/v1/rooms/lobby");
        await shows("#found", /^There is no such room/);
        await visit(`#session=${ada.socket.id}`);
        await shows("#found", /connected/);
        ada.close();
        await shows("#found", /^There is no such session/);
        for (const kind of ["user", "node"]) {
          await visit(`#${kind}=%E0%`);
          await shows("#found", new RegExp(`^There is no such ${kind}`));
        }
      });

      await step("a URL survives the token prompt, and names the role that it requires", async () => {
        const tokens = await Promise.all(
          ["monitor", "read"].map(async (role) => (await moim(["token", "admin", "--role", role])).split("\n")),
        );
        await visit("#room=large");
        await shows("#found", /user1000/);
        await node.kill9();
        cluster.settings["admin-tokens-file"] = join(cluster.folder, "operators");
        writeFileSync(cluster.settings["admin-tokens-file"], tokens.map(([, line]) => line).join("\n"));
        node.start();
        for (const [nth, wanted] of [/requires the read role/, /user1000/].entries()) {
          await page.fill("#token", tokens[nth][0]);
          assert.doesNotMatch(await page.textContent("#found"), /user1000/);
          await page.press("#token", "Enter");
          await shows("#found", wanted);
          await page.reload();
          await shows("#found", wanted);
          await page.click("#forget");
        }
      });
    },
  ),
);

test(
  "the dashboard shows only what it knows",
  { skip },
  withCluster({ links: true }, async ({ cluster, step, cleanup }) => {
    const browser = await startBrowser();
    cleanup(() => browser.close());
    const [first, second, third] = cluster.nodes;
    await Client.ready(second.url, { user: "ada" });
    const { page, shows } = await openDashboard(browser, `127.0.0.1:${first.admin}`, { hash: "#sessions" });
    const assertNothingKnown = async () => {
      await shows("#nodes", /(unknown.*){3}/);
      assert.equal(await page.locator(".good:visible, main button").count(), 0);
      assert.doesNotMatch((await page.locator("#total, #chat dd, #nodes dd, #found").allTextContents()).join(), /\d/);
      assert.match(await page.textContent("#facts"), /^last update/);
    };

    await step("the chart has a scale", async () => {
      await shows("#total", /^1$/);
      assert.deepEqual(await page.locator("#band .scale").allTextContents(), ["0", "1"]);
    });

    await step("frozen nodes are unknown, and leave a gap in the chart", async () => {
      for (const node of cluster.nodes) node.stop();
      await assertNothingKnown();
      await shows("#band", /no data/);
      for (const node of cluster.nodes) node.cont();
      await shows("#state", /^3 of 3 ready$/);
      await shows("#band", /no data/);
    });

    await step("the page leaves a partitioned node for the majority", async () => {
      await page.reload();
      await shows("#state", /^3 of 3 ready$/);
      for (const link of cluster.linksOf(first)) link.drop();
      await shows("#state", /^2 of 3 ready$/);
      await shows("#sockets-title", /on responding nodes/);
      await shows("#found", /node2connected/);
    });

    await step("without a leader, a dead node's sessions are not shown as connected", async () => {
      await second.kill9();
      await shows("#found", /may be out of date.*node2unknown/);
    });

    await step("dead nodes are unknown", async () => {
      await Promise.all([first.kill9(), third.kill9()]);
      await assertNothingKnown();
    });
  }),
);
