// The chat page and `moim bench` where the server asks for a token.
import test, { after } from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { CHROMIUM, startBrowser } from "./harness/browser.mjs";
import { BIN, withCluster } from "./harness/cluster.mjs";
import { newSecret, token } from "./harness/tokens.mjs";
import { eventually } from "./harness/wait.mjs";

const folder = mkdtempSync(join(tmpdir(), "moim-page-"));
after(() => rmSync(folder, { recursive: true }));
const [secret, file] = [newSecret(), join(folder, "secret")];
writeFileSync(file, secret);
const settings = { "jwt.keys": file, "jwt.audience": "chat", "jwt.leeway": "0s" };
const chatToken = (sub, claims) => token(secret, { sub, aud: "chat", ...claims });

test("with a token", withCluster({ nodes: 1, auth: "jwt", settings }, async ({ cluster: { nodes: [node] }, step, cleanup }) => {
  await step("moim bench makes one for each of its users", async () => {
    const bench = (...args) => promisify(execFile)(BIN, ["bench", "connect", "--sockets", "5", "--url", node.url, ...args], { timeout: 300_000 });
    await bench("--token-key", file, "--token-audience", "chat");
    await assert.rejects(bench(), /no token/);
    await assert.rejects(bench("--token-key", join(folder, "none")), ({ code }) => code === 2);
  });

  if (!CHROMIUM) return step("the chat page", (t) => t.skip("needs chromium"));
  const browser = await startBrowser();
  cleanup(() => browser.close());
  const page = await browser.newPage();
  const shows = (selector, wanted) => eventually(`${selector}: ${wanted}`, async () => wanted.test(await page.textContent(selector)));
  const enter = async (jwt) => {
    await page.fill("#token", jwt);
    await page.press("#token", "Enter");
  };

  await step("the chat page asks for one, and keeps it for this tab", async () => {
    await page.goto(node.url);
    await shows("#token-problem", /no token/);
    await enter("nonsense");
    await shows("#token-problem", /malformed token/);
    await enter(chatToken("ada"));
    await shows("#state", /^connected$/);
    await shows("#user", /^ada$/);
    await page.fill("#text", "hello");
    await page.press("#text", "Enter");
    await shows("#messages", /ada.*hello/s);
    await page.reload();
    await shows("#state", /^connected$/);
    assert.equal(await page.textContent("#user"), "ada");
    assert.ok(!page.url().includes("."+chatToken("ada").split(".")[1]), "it is in no address");
  });

  await step("a token that ends is asked for again, and the page goes on", async () => {
    await page.click("#user");
    await enter(chatToken("bob", { exp: Date.now() / 1000 + 8 }));
    await shows("#user", /^bob$/);
    await shows("#token-problem", /token expired/);
    await enter(chatToken("bob"));
    await shows("#state", /^connected$/);
  });
}));

test("moim bench works where rooms are private", withCluster({ nodes: 1, auth: "jwt", settings: { "jwt.keys": file, "rights.rooms": "lobby" } }, async ({ cluster: { nodes: [node] } }) => {
  const args = ["bench", "fanout", "--sockets", "2", "--seconds", "1", "--rate", "5", "--url", node.url, "--token-key", file];
  await assert.doesNotReject(promisify(execFile)(BIN, args, { timeout: 300_000 }));
}));
