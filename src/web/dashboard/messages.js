"use strict";

// The messages of a room, a page at a time. Users' texts are only ever set as text.

const MESSAGES_PER_PAGE = 20;
const CONFIRM_CHARS_MAX = 200;

/** A message's text can be any JSON. @param {unknown} text */
const messageText = (text) => (typeof text === "string" ? text : JSON.stringify(text));

/**
 * The page of messages before `search.before`, or the newest one, with the buttons that turn it.
 * @param {string} room
 * @param {string} ns
 */
async function messagePage(room, ns) {
  const { before } = search;
  const query = path`ns=${ns}&what=message&limit=${MESSAGES_PER_PAGE}` + (before ? path`&before=${before}` : "");
  const { messages, next } = await source.read(place("rooms", room, "/messages") + query);
  const turn = (label, cursor) => button(label, () => { search.before = cursor; search.refresh(); });
  const list = element("ol", "messages", ...messages.map((message) => messageRow(room, ns, message)));
  list.ariaLabel = "Messages";
  return { list, buttons: [...(next ? [turn("Older messages", next)] : []), turn(before ? "Newest messages" : "Refresh", null)] };
}

/**
 * @param {string} room
 * @param {string} ns
 * @param {{ id: string, at: number, user: string | null, text: unknown, fields?: object, edited?: number }} message
 */
function messageRow(room, ns, { id, at, user, text, fields, edited }) {
  const author = user === null ? element("i", "", "the server") : element("bdi", "", user);
  const head = element("p", "", author, " ", element("small", "", `${WHEN.format(at)}${edited ? " · edited" : ""} · ${id}`));
  const body = element("div", "text", element("bdi", "", messageText(text)));
  if (fields) body.append(element("small", "", JSON.stringify(fields)));
  const characters = [...messageText(text)];
  const remove = action("Delete…", {
    title: "Delete this message for everybody? This cannot be undone.",
    text: `${user ?? "the server"}: ${characters.slice(0, CONFIRM_CHARS_MAX).join("")}${characters.length > CONFIRM_CHARS_MAX ? "…" : ""}`,
    run: async () => {
      await source.change(place("rooms", room, path`/messages/${id}`) + path`ns=${ns}`, undefined, "DELETE");
      return "The message was deleted.";
    },
  });
  return element("li", "", element("div", "", head, body), ...(mayModerate ? [remove] : []));
}
