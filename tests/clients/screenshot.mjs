// Makes the README's picture with `moim dev`: the chat page after a restart of its node, and the dashboard.
//
//   MOIM_BIN=target/release/moim node tests/clients/screenshot.mjs
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { Tab, startBrowser } from "./harness/browser.mjs";
import { Client } from "./harness/client.mjs";
import { BIN } from "./harness/cluster.mjs";
import { freeDevPort } from "./harness/dev_cluster.mjs";
import { spawnGuarded } from "./harness/guard.mjs";
import { http } from "./harness/http.mjs";
import { eventually, sleep } from "./harness/wait.mjs";

const PICTURE = fileURLToPath(new URL("../../src/web/screenshot.png", import.meta.url));
const CHAT = { width: 800, height: 746 };
const DASHBOARD = { width: 1040, height: 746 };
const BYSTANDERS = 58;
const BYSTANDER_ROOMS = 11;
const MESSAGE_INTERVAL_MS = 2000;
/** Time before and after the restart, in which the dashboard's chart gets enough samples to be read. */
const CHART_MS = 40_000;

/** Restarts the node of one of two users who chat. Returns the pictures of both pages. */
async function photograph(browser, port) {
  const url = `http://127.0.0.1:${port}`;
  const dashboard = await browser.newPage({ viewport: DASHBOARD });
  await dashboard.goto(`http://127.0.0.1:${port + 101}/`);
  const ada = await Tab.open(browser, url, { user: "Ada", viewport: CHAT });
  const bora = await Tab.open(browser, url, { user: "Bora" });
  for (let n = 0; n < BYSTANDERS; n++) {
    const [bystander, room] = [await Client.ready(url, { user: `user${n}` }), `room${n % BYSTANDER_ROOMS}`];
    await bystander.ok("join", room);
    setInterval(() => bystander.socket.emit("message", { room, text: "hello" }), MESSAGE_INTERVAL_MS);
  }
  async function say(tab, text) {
    await tab.write([text]);
    await eventually(text, async () => (await ada.texts()).includes(text));
  }
  await say(ada, "I am restarting my node.");
  await sleep(CHART_MS);
  await ada.page.click(`text="Restart ${ada.node}"`);
  await say(bora, "Are you still there?");
  await ada.shows("#result", /^1 move, 0 messages lost/);
  await say(ada, `Yes, on ${await ada.text("#node")} now.`);
  await sleep(CHART_MS);
  return [await ada.page.screenshot(), await dashboard.screenshot()];
}

async function saveSideBySide(browser, pictures) {
  const page = await browser.newPage();
  const images = pictures.map(
    (png) =>
      `<img style="border: 1px solid #aab; border-radius: 8px" src="data:image/png;base64,${png.toString("base64")}">`,
  );
  await page.setContent(`<main style="display: flex; gap: 16px; width: max-content">${images.join("")}</main>`);
  await page.locator("main").screenshot({ path: PICTURE, omitBackground: true });
}

const folder = mkdtempSync(join(tmpdir(), "moim-screenshot-"));
const port = await freeDevPort();
const dev = spawnGuarded(BIN, ["dev", "--port", String(port)], { logFile: join(folder, "log") });
const browser = await startBrowser();
try {
  for (let n = 0; n <= 3; n++) await eventually("ready", async () => (await http(port + n, "/readyz")).status === 200);
  await saveSideBySide(browser, await photograph(browser, port));
} finally {
  await browser.close();
  dev.kill("SIGINT");
  await dev.exit;
  rmSync(folder, { recursive: true });
}
// The bystanders would reconnect for ever.
process.exit();
