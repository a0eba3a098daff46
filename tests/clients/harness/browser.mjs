// The chat page in Debian's Chromium, as its user sees it.
import { chromium } from "playwright-core";
import { findProgram } from "./installed.mjs";
import { eventually } from "./wait.mjs";

/// Chromium reads only one list of disabled features, so this one repeats those of Playwright's that matter to the tests.
const DISABLED_FEATURES = [
  // Each window would render the address bar's popups, which takes more CPU time than the page under test.
  "WebUIOmniboxPopup", "WebUIOmniboxAimPopup",
  // These send requests to other hosts.
  "AimEnabled", "LensOverlay", "MediaRouter", "NetworkTimeServiceQuerying", "OptimizationHints", "PreconnectToSearch",
  // These disturb navigation, request routing or the closing of pages.
  "AvoidCorsURLLoaderRestartOnRedirect", "AvoidUnnecessaryBeforeUnloadCheckSync", "DestroyProfileOnBrowserClose",
  "HttpsFirstBalancedModeAutoEnable", "HttpsUpgrades", "PaintHolding", "ThirdPartyStoragePartitioning",
];
const ARGS = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync",
  `--disable-features=${DISABLED_FEATURES}`];

/// Chromium logs these when it is offline, and when the client library writes during a WebSocket's closing handshake.
const DISCONNECT_ERRORS = /ERR_INTERNET_DISCONNECTED|^WebSocket is already in CLOSING or CLOSED state/;

/// Path of the browser; undefined if there is none.
export const CHROMIUM = findProgram("chromium") ?? findProgram("google-chrome");

/// A browser with a new, empty profile.
export const startBrowser = () => chromium.launch({ executablePath: CHROMIUM, headless: true, args: ARGS });

/// A tab with the chat page. Each has its own user.
export class Tab {
  static async open(browser, url, { user, room = "", ...options } = {}) {
    const tab = new Tab();
    tab.context = await browser.newContext({ viewport: { width: 1280, height: 800 }, ...options });
    tab.page = await tab.context.newPage();
    tab.errors = [];
    tab.page.on("console", (message) => message.type() === "error" && tab.errors.push(message.text()));
    tab.page.on("pageerror", (error) => tab.errors.push(error.stack));
    await tab.page.goto(`${url}/${user ? `?user=${encodeURIComponent(user)}` : ""}#${encodeURIComponent(room)}`);
    await tab.shows("#state", "connected");
    // Messages that come before this would be shown from the newest hundred on.
    await eventually("the room is there", () => tab.page.evaluate("current?.isLoaded"));
    tab.node = await tab.text("#node"); // where it began
    return tab;
  }

  /// The errors that a lost connection does not explain, for tests that disconnect the tab.
  get unexpectedErrors() {
    return this.errors.filter((error) => !DISCONNECT_ERRORS.test(error));
  }

  text(selector) {
    return this.page.textContent(selector);
  }

  /// Waits until an element's text is `wanted` or matches it.
  shows(selector, wanted, options) {
    const fits = (text) => (wanted instanceof RegExp ? wanted.test(text) : text === wanted);
    return eventually(`${selector} shows ${wanted}`, async () => fits(await this.text(selector)), options);
  }

  /// Writes lines one after the other, at once or at intervals of `every` ms.
  write(lines, { every } = {}) {
    return this.page.evaluate(async ([lines, every]) => {
      for (const line of lines) {
        document.querySelector("#text").value = line;
        document.querySelector("#send").requestSubmit();
        if (every) await new Promise((resolve) => setTimeout(resolve, every));
      }
    }, [lines, every]);
  }

  /// Texts of the messages that are shown, in order, without those that are still being sent.
  texts() {
    return this.page.$$eval("#messages li:not(.waiting) .text", (all) => all.map((each) => each.textContent));
  }

  notes() {
    return this.page.$$eval("#messages .note", (all) => all.map((each) => each.textContent));
  }

  /// The place of each member: a node, or "offline".
  members() {
    return this.page.$$eval("#members li", (all) => Object.fromEntries(all.map((each) => [each.firstChild.textContent, each.lastChild.textContent])));
  }

  focused() {
    return this.page.evaluate(() => document.activeElement.id);
  }
}
