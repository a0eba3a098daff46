// The dashboard in a browser.
import { eventually } from "./wait.mjs";

/// Opens a node's dashboard, and collects the errors in its console.
export async function openDashboard(browser, address, { hash = "", ...options } = {}) {
  const context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
  const page = await context.newPage();
  const errors = [];
  page.on(
    "console",
    (message) => message.type() === "error" && errors.push(`${message.text()} ${message.location().url}`),
  );
  page.on("pageerror", (error) => errors.push(error.stack));
  await page.goto(`http://${address}/${hash}`);
  const shows = (selector, wanted) =>
    eventually(`${selector} shows ${wanted}`, async () => wanted.test(await page.textContent(selector)));
  return { page, errors, shows };
}
