"use strict";

// Search for rooms, users and sessions by name. Each has its details and the actions for it.

const PAGE = 20;
const path = (strings, ...names) => String.raw({ raw: strings }, ...names.map(encodeURIComponent));

/// The path of a room or user, up to the query's first key. Browsers take the names `.` and `..` out of a path.
function place(kind, name, rest = "") {
  return /^\.\.?$/.test(name) ? path`/v1/${kind}/-` + `${rest}?name=${name}&` : path`/v1/${kind}/${name}` + `${rest}?`;
}

/**
 * The name under which a room is shown: a direct conversation has those of its users.
 * @param {{ room: string, direct?: string[] }} row
 */
const roomLabel = ({ room, direct }) => (direct?.length ? `${direct.join(" ↔ ")} (direct)` : room);

/**
 * The labels of rooms, as one text. Each direct conversation needs a request, so only `PAGE` of them are named.
 * @param {string[]} rooms
 * @param {string} ns
 */
async function roomLabels(rooms, ns) {
  const [named, direct] = [false, true].map((wanted) => rooms.filter((room) => room.startsWith("moim:") === wanted));
  const rows = await Promise.all(direct.slice(0, PAGE).map((room) => source.read(place("rooms", room) + path`ns=${ns}&limit=1`)));
  const rest = direct.length > PAGE ? [count(direct.length - PAGE, "more direct conversation")] : [];
  return [...named, ...rows.map(roomLabel), ...rest].join(", ") || "no rooms";
}

/// The kinds of things: headings, what the search field takes, the rows of an answer, and the details of one row.
const KINDS = {
  rooms: {
    hint: "Room name starts with…",
    notFound: "No matches. Direct conversations are listed with each of their users, under Users.",
    headings: ["Room", "Members", "Sessions", "Entries"],
    rows: ({ rooms }) => rooms.map((row) => ({ name: row.room, label: roomLabel(row), cells: [row.members, row.sids, row.entries] })),
    details: async (room, ns) => {
      const { users, direct } = await source.read(place("rooms", room) + path`ns=${ns}&limit=50`);
      const label = roomLabel({ room, direct });
      const people = users.map(({ user, online }) => element("li", online ? "online" : "", element("bdi", "", user)));
      const send = action("Send a message…", {
        title: `Send a message to ${label}`,
        text: "It comes from the server, and stays in the room's history.",
        input: true,
        run: async (text) => {
          await source.change(place("rooms", room, "/messages") + path`ns=${ns}`, { text });
          return `Sent to ${label}.`;
        },
      });
      // A node of an older version refuses the request for messages.
      const { list, buttons } = await messagePage(room, ns).catch(({ message }) => ({ list: element("p", "bad", message), buttons: [] }));
      return [element("ul", "people", ...people), list, element("p", "actions", ...buttons, ...(mayModerate ? [send] : []))];
    },
  },
  users: {
    hint: "User name starts with…",
    headings: ["User", "Rooms", "Sessions", "State"],
    rows: ({ users }) => users.map(({ user, rooms, sids, online }) => ({ name: user, cells: [rooms, sids, online ? "online" : "offline"] })),
    details: async (user) => {
      const { namespaces, banned } = await source.read(place("users", user));
      const labels = await Promise.all(namespaces.map(({ ns, rooms }) => roomLabels(rooms, ns)));
      const lines = namespaces.flatMap(({ ns, sids }, nth) => [
        element("p", "", `In ${ns}: `, element("bdi", "", labels[nth])),
        ...sids.map(({ sid, node, attached }) => element("p", "", element("code", "", sid), attached ? ` on ${node}` : " away")),
      ]);
      if (banned) lines.push(element("p", "bad", `Banned${banned.reason ? `: ${banned.reason}` : ""}`));
      return [...lines, ...disconnect(user)];
    },
  },
  sids: {
    hint: "Full user name or session id",
    headings: ["Session", "User", "Node", "State"],
    rows: ({ sids }) => sids.map(({ sid, user, node, attached }) => ({ name: sid, cells: [user, node, attached ? "connected" : "away"] })),
    details: async (sid) => {
      const { user, ns, rooms, transport, generation } = await source.read(path`/v1/sids/${sid}`);
      const moves = generation === 1 ? "has never moved" : `has moved ${count(generation - 1, "time")}`;
      return [element("p", "", `${transport ?? "no connection"}, ${moves}`), element("p", "", "Subscribed to ", element("bdi", "", await roomLabels(rooms, ns))), ...disconnect(user)];
    },
  },
};

const disconnect = (user) => mayModerate ? [
  action("Disconnect…", {
    title: `Disconnect ${user}?`,
    text: "This ends the user's sessions on all nodes. Their clients will not reconnect automatically.",
    run: async () => {
      const { sessions } = await source.change(place("users", user, "/disconnect"), {});
      return `${user} was disconnected: ${count(sessions, "session")} ended.`;
    },
  }),
] : [];

class Search {
  /// Message of the last refused search. It is taken back when a search succeeds, as on a node that has joined since.
  #refusal = "";
  limit = PAGE;
  opened = null; // name of the row whose details are shown
  before = null; // id before which the messages of an open room are shown
  asked = 0;

  get kind() {
    return $("search").elements.kind.value;
  }

  get ns() {
    return $("namespace").value || "/";
  }

  #path() {
    const [ns, query] = [this.ns, $("query").value.trim()];
    if (this.kind !== "sids") return path`/v1/${this.kind}?ns=${ns}&limit=${this.limit}&prefix=${query}`;
    return path`/v1/sids?ns=${ns}&limit=${this.limit}` + (query && path`&user=${query}`);
  }

  async #find() {
    const query = $("query").value.trim();
    const answer = await source.read(this.#path());
    if (this.kind !== "sids" || answer.sids.length || !/^[\w-]{16,20}$/.test(query)) return answer;
    return source.read(path`/v1/sids/${query}`).then((one) => ({ sids: [one] }), () => answer);
  }

  /// Starts a new search.
  begin() {
    [this.limit, this.opened] = [PAGE, null];
    setText($("said"), "");
    this.refresh();
  }

  /// Asks again, and shows the answer unless there is a newer question.
  async refresh() {
    const [asked, kind] = [++this.asked, KINDS[this.kind]];
    try {
      const answer = await this.#find();
      const rows = kind.rows(answer);
      const open = rows.some(({ name }) => name === this.opened) ? this.opened : null;
      const details = open === null ? [] : await kind.details(open, this.ns);
      if (asked !== this.asked) return;
      if ($("said").textContent === this.#refusal) setText($("said"), "");
      this.#draw(kind, rows, open, details, answer.next !== undefined);
    } catch (error) {
      if (asked !== this.asked || !(error instanceof Refused) || error.status === 401) return;
      this.#refusal = error.message;
      setText($("said"), error.message);
    }
  }

  #draw(kind, rows, open, details, more) {
    const focused = document.activeElement?.getAttribute("data-name");
    $("query").placeholder = kind.hint;
    $("found").tHead.replaceChildren(element("tr", "", ...kind.headings.map((heading) => element("th", "", heading))));
    $("found").tBodies[0].replaceChildren(...rows.flatMap(({ name, label = name, cells }) => {
      const button = element("button", "", element("bdi", "", label));
      Object.assign(button, { type: "button", ariaExpanded: String(name === open) });
      button.dataset.name = name;
      button.onclick = () => {
        this.opened = this.opened === name ? null : name;
        this.before = null;
        this.refresh();
      };
      const row = element("tr", "", element("td", "", button), ...cells.map((cell) => element("td", "", element("bdi", "", String(cell)))));
      if (name !== open) return [row];
      const cell = element("td", "", ...details);
      cell.colSpan = kind.headings.length;
      return [row, element("tr", "details", cell)];
    }));
    if (focused) [...$("found").querySelectorAll("button")].find((button) => button.dataset.name === focused)?.focus();
    $("found").hidden = !rows.length;
    $("nothing").hidden = rows.length > 0;
    setText($("nothing"), $("query").value ? (kind.notFound ?? "No matches.") : "None yet.");
    $("more").hidden = !more || this.limit >= 1000;
  }

  /// Offers the namespaces to choose from, if there are several.
  async learnNamespaces() {
    const { namespaces } = await source.read("/v1/namespaces");
    const names = [...new Set(["/", ...namespaces.map(({ ns }) => ns)])];
    if (names.length === $("namespace").options.length) return;
    const chosen = this.ns;
    $("namespace").replaceChildren(...names.map((name) => new Option(name, name, false, name === chosen)));
    $("namespace").hidden = names.length < 2;
  }
}

const search = new Search();
$("search").onsubmit = (event) => event.preventDefault();
$("search").oninput = () => search.begin();
$("more").onclick = () => {
  search.limit = Math.min(search.limit * 4, 1000);
  search.refresh();
};
