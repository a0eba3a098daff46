"use strict";

// Tables that grow on request. The URL holds their length, so it survives a reload.

const INITIAL_ROWS = 20;
/** The largest `limit` that the admin API accepts. */
const API_LIMIT_MAX = 1000;

class Table {
  /**
   * @param {Route} route
   * @param {string} noun what the table lists, in the plural
   * @param {string} param URL parameter for the number of rows
   */
  constructor(route, noun, param = "rows") {
    this.route = route;
    this.noun = noun;
    this.param = param;
    /** The nodes whose sockets are missing from what was read. Only a namespace of workers has such a list. @type {string[] | undefined} */
    this.unreachable = undefined;
    this.limit = Math.max(parseInt(route.params.get(param)) || 0, INITIAL_ROWS);
  }

  /**
   * Follows the API's cursor until the first of `fields` fills the table, or the sockets of a worker's room do. Returns the last response, with these fields of all pages.
   * @param {string} url including a query
   * @param {string[]} fields
   */
  async read(url, ...fields) {
    const lists = Object.fromEntries(fields.map((field) => [field, []]));
    let page;
    const missing = () => this.limit - lists[page?.sockets === undefined ? fields[0] : "sids"].length;
    do {
      page = await source.read(
        url + path`&limit=${Math.min(missing(), API_LIMIT_MAX)}` + (page ? path`&after=${page.next}` : ""),
      );
      if (page.unreachable) this.unreachable = [...new Set([...(this.unreachable ?? []), ...page.unreachable])];
      for (const field of fields) lists[field].push(...page[field]);
    } while (page.next && missing() > 0);
    return { ...page, ...lists };
  }

  /**
   * @param {string[]} headings
   * @param {any[][]} rows cells, of which the first is a link
   * @param {{ total?: number, hasMore?: boolean, empty?: string }} extent
   */
  draw(headings, rows, extent) {
    const table = this.#drawRows(headings, rows, extent);
    if (!this.unreachable?.length) return table;
    return [
      element("p", "wait", `Sockets may be missing, because ${this.unreachable.join(", ")} did not respond.`),
      ...table,
    ];
  }

  /** @type {Table["draw"]} */
  #drawRows(headings, rows, { total, hasMore = total > rows.length, empty = `No ${this.noun}.` }) {
    if (rows.length === 0 && !hasMore) return [remark(empty)];
    const head = element("tr", "", ...headings.map((heading) => element("th", "", heading)));
    const body = rows.map((cells) =>
      keyed(cells[0].hash, element("tr", "", ...cells.map((cell) => element("td", "", cell)))),
    );
    const table = element("table", "", element("thead", "", head), element("tbody", "", ...body));
    const isCutOff = total > rows.length;
    if (!hasMore && !isCutOff) return [table];
    const shown = isCutOff
      ? `${formatNumber(rows.length)} of ${formatNumber(total)}`
      : `the first ${formatNumber(rows.length)}`;
    const more = button(`Show more ${this.noun}`, () =>
      browser.replace(this.route.with(this.param, this.limit + Math.min(this.limit * 3, API_LIMIT_MAX))),
    );
    return [
      table,
      element(
        "p",
        "actions remark",
        `Showing ${shown} ${this.noun}. `,
        hasMore ? more : "The admin API lists no more.",
      ),
    ];
  }
}

/** A direct conversation is named after its users. @param {{ room: string, direct?: string[] }} row */
const roomLabel = ({ room, direct }) => (direct?.length ? `${direct.join(" ↔ ")} (direct)` : room);

/** Without a leader, nobody is marked as offline. Older nodes omit the count. @param {number | undefined} online */
const onlineCount = (online) => (latest?.leader ? (online ?? unknown) : unknown);

/** @param {boolean} online */
const presence = (online) => (!latest?.leader ? "unknown" : online ? element("span", "good", "online") : "offline");

/** @typedef {{ sid: string, user: string, node: string, worker?: string, attached: boolean }} SessionRow */

/** A socket of a worker has no user, so the API repeats its sid. @param {SessionRow} session */
const isOfWorker = ({ sid, user }) => sid === user;

/** A dead node's sessions stay attached until the cluster declares it down. @param {SessionRow} session */
function sessionState({ node, attached }) {
  if (!attached) return "away";
  const isConfirmed = latest?.leader && latest.nodes.some(({ name, ready }) => name === node && ready !== null);
  return isConfirmed ? element("span", "good", "connected") : "unknown";
}

/**
 * @param {Table} table
 * @param {SessionRow[]} sessions
 * @param {string} ns
 * @param {Parameters<Table["draw"]>[2]} extent
 */
function sessionTable(table, sessions, ns, extent) {
  const rows = sessions.map((each) => [
    link("session", each.sid, ns),
    isOfWorker(each) ? element("bdi", "", each.worker ?? unknown) : link("user", each.user, ns),
    link("node", each.node, ns),
    sessionState(each),
  ]);
  return table.draw(["Session", sessions.every(isOfWorker) ? "Worker" : "User", "Node", "State"], rows, extent);
}

/**
 * The rooms of a user, or of one of the user's sessions.
 * @param {Table} table
 * @param {{ user: string, ns: string, rooms: string[] }} owner
 */
async function joinedRoomTable(table, { user, ns, rooms }) {
  const shown = rooms.slice(0, table.limit);
  const hasDirect = shown.some((room) => room.startsWith("moim:"));
  const details = hasDirect
    ? await table.read(resourcePath("users", user, "/rooms") + path`ns=${ns}`, "rooms").catch(nullIfNotFound)
    : null;
  const labels = new Map(details?.rooms.map((row) => [row.room, roomLabel(row)]));
  return table.draw(
    ["Room"],
    shown.map((room) => [link("room", room, ns, labels.get(room))]),
    { total: rooms.length },
  );
}
