"use strict";

// Shows the list or the details that the URL names, and keeps them current.

/** @typedef {(route: Route) => Promise<HTMLElement[]>} View */

const REFRESH_INTERVAL = 5000;
const NEEDS_READ_ROLE = "Your token cannot view rooms, users or sessions. That requires the read role.";

/** @type {Record<string, { title: string, view: View, hint?: string }>} */
const PAGES = {
  rooms: { title: "All rooms", view: roomList, hint: "Room name starts with…" },
  users: { title: "All users", view: userList, hint: "User name starts with…" },
  sessions: { title: "All sessions", view: sessionList, hint: "Full user name or session id" },
  room: { title: "Room", view: roomDetails },
  user: { title: "User", view: userDetails },
  session: { title: "Session", view: sessionDetails },
  node: { title: "Node", view: nodeDetails },
};

class Browser {
  route = new Route(location.hash);
  /** Counts refreshes, so that a late response cannot replace a newer one. */
  #generation = 0;
  #timer = 0;
  /** The last error shown, which the next success clears. */
  #failure = "";
  #namespaces = ["/"];
  #namespacesReadAt = 0;

  /** Opens the current URL. After going back, the link that led away gets the focus again. */
  async open() {
    const previous = this.route;
    this.route = new Route(location.hash);
    const { kind, name, ns, isList } = this.route;
    $("confirm").close();
    $("query").value = isList ? name : "";
    setText($("said"), "");
    if (kind === previous.kind && name === previous.name && ns === previous.ns) return this.#refreshInView();
    render($("found"), [remark("Loading…")]);
    const refreshed = this.#refreshInView();
    if (!document.activeElement.closest("#search, #kinds") || isList !== previous.isList)
      $("find-title").focus({ preventScroll: true });
    await refreshed;
    if (document.activeElement === $("find-title"))
      [...document.links].find(({ hash }) => hash === history.state?.followed)?.focus();
  }

  /** The lists are below the overview, so their tabs scroll to them, once more when the rows have lengthened the page. */
  async #refreshInView() {
    const { route } = this;
    const refreshed = this.refresh();
    if (!route.isList || !location.hash) {
      scrollTo(0, 0);
      return refreshed;
    }
    $("find").scrollIntoView();
    await refreshed;
    if (route === this.route) $("find").scrollIntoView();
  }

  /** Changes the URL without adding a history entry. @param {string} url */
  replace(url) {
    history.replaceState(null, "", url);
    this.route = new Route(url);
    this.refresh();
  }

  async refresh() {
    const generation = ++this.#generation;
    clearTimeout(this.#timer);
    this.#drawFrame();
    let content = [];
    let failure = "";
    try {
      content = await this.#load();
    } catch (error) {
      failure = describeFailure(error);
    }
    if (generation !== this.#generation) return;
    if (failure || $("said").textContent === this.#failure) setText($("said"), failure);
    this.#failure = failure;
    render($("found"), content);
    this.#timer = setTimeout(() => document.hidden || this.refresh(), REFRESH_INTERVAL);
  }

  async #load() {
    if (!latest) return [remark("Waiting for the cluster…")];
    if (!mayRead() && this.route.kind !== "node") return [remark(NEEDS_READ_ROLE)];
    const warnings = latest.leader
      ? []
      : [element("p", "wait", `${latest.node} has no contact with a leader, so this may be out of date.`)];
    if (this.#offersNamespaces) this.#readNamespaces().catch(() => {}); // The view reports why reads fail.
    return [...warnings, ...(await PAGES[this.route.kind].view(this.route))];
  }

  get #offersNamespaces() {
    return mayRead() && (this.route.isList || this.route.kind === "node");
  }

  /** Throttled, because each key that is typed in the search refreshes the view. */
  async #readNamespaces() {
    if (Date.now() - this.#namespacesReadAt < REFRESH_INTERVAL) return;
    this.#namespacesReadAt = Date.now();
    // An app may have a namespace for each document. Older nodes take no limit.
    const limit = latest.nodes.some(({ workers }) => workers) ? `?limit=${API_LIMIT_MAX}` : "";
    const { namespaces } = await source.read(`/v1/namespaces${limit}`);
    this.#namespaces = namespaces.map(({ ns }) => ns);
    this.#drawFrame();
  }

  /** Draws the title, the navigation and the search form. */
  #drawFrame() {
    const { kind, name, ns, isList } = this.route;
    const { title, hint = "" } = PAGES[kind];
    document.title = isList ? "moim dashboard" : `${title} ${name} · moim dashboard`;
    document.body.classList.toggle("detail-page", !isList);
    $("find").hidden = !mayRead() && !location.hash;
    $("find-title").className = isList ? "unseen" : "";
    render($("find-title"), [element("small", "", `${title} `), element("bdi", "", isList ? "" : name)]);
    $("found").className = isList ? "" : "details";
    $("query").hidden = !isList;
    $("query").placeholder = hint;
    for (const tab of $("kinds").querySelectorAll("[data-kind]")) {
      tab.href = urlOf(tab.dataset.kind, "", ns);
      tab.hidden = $("find").hidden;
      tab.ariaCurrent = String(Boolean(location.hash) && [kind, LIST_OF[kind]].includes(tab.dataset.kind));
    }
    $("overview").ariaCurrent = String(!location.hash);
    const names = [...new Set(["/", ...this.#namespaces, ns])];
    render(
      $("namespace"),
      names.map((each) => new Option(each, each)),
    );
    if ($("namespace").value !== ns) $("namespace").value = ns;
    $("namespace").hidden = names.length < 2 || !this.#offersNamespaces;
    drawNodes();
  }
}

const browser = new Browser();
addEventListener("hashchange", () => browser.open());
document.addEventListener("visibilitychange", () => document.hidden || browser.refresh());
document.addEventListener("click", ({ target }) => {
  const followed = /** @type {Element} */ (target).closest("a")?.hash;
  if (followed) history.replaceState({ followed }, "");
});
// The current tab changes no URL, but still scrolls to its list.
$("kinds").onclick = ({ target }) => {
  if (/** @type {HTMLAnchorElement} */ (target).hash === location.hash) browser.open();
};
$("search").onsubmit = (event) => event.preventDefault();
$("query").oninput = () => browser.replace(urlOf(browser.route.kind, $("query").value, browser.route.ns));
$("namespace").onchange = () => location.assign(urlOf(browser.route.kind, browser.route.name, $("namespace").value));
