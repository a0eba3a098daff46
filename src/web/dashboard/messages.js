"use strict";

// The messages of a room, a page at a time. Users' texts are only ever set as text.

const MESSAGES_PER_PAGE = 20;
const CONFIRM_CHARS_MAX = 200;

/** A message's text can be any JSON. @param {unknown} text */
const messageText = (text) => (typeof text === "string" ? text : JSON.stringify(text));

/** Message ids are positions in base 36. @param {string} id */
const idAfter = (id) => (parseInt(id, 36) + 1).toString(36).padStart(id.length, "0");

/**
 * The page of messages that ends at the URL's `before`, or the newest one, with its buttons.
 * @param {Route} route
 * @param {string} label the room's display name
 */
async function messagePage(route, label) {
  const { name: room, ns } = route;
  const before = route.params.get("before");
  const url = resourcePath("rooms", room, "/messages") + path`ns=${ns}`;
  const query = path`&what=message&limit=${MESSAGES_PER_PAGE}` + (before ? path`&before=${before}` : "");
  // An older node refuses this request, but can show the rest of the room.
  const { messages = [], next, error } = await source.read(url + query).catch((error) => ({ error }));
  const list = element("ol", "messages", ...messages.map((message) => messageRow(room, ns, message)));
  list.ariaLabel = "Messages";
  const turn = (text, cursor) => button(text, () => location.assign(route.with("before", cursor)));
  const buttons = [];
  if (next) buttons.push(keyed("older", turn("Older messages", next)));
  if (before) buttons.push(turn("Newest messages", null));
  else if (messages.length > 0) buttons.push(turn("Pause", idAfter(messages.at(-1).id)));
  if (mayModerate()) buttons.push(keyed("send", sendAction(url, label)));
  const empty = error ? describeFailure(error) : before || next ? "No messages on this page." : "No messages.";
  return [keyed("buttons", element("p", "actions", ...buttons)), messages.length > 0 ? list : remark(empty)];
}

/**
 * @param {string} url
 * @param {string} label
 */
const sendAction = (url, label) =>
  action("Send a message…", {
    title: `Send a message to ${label}`,
    text: "It comes from the server, and stays in the room's history.",
    input: true,
    run: async (text) => {
      await source.change(url, { text });
      return `Sent to ${label}.`;
    },
  });

/**
 * @param {string} room
 * @param {string} ns
 * @param {{ id: string, at: number, user: string | null, text: unknown, fields?: object, edited?: number }} message
 */
function messageRow(room, ns, { id, at, user, text, fields, edited }) {
  const author = user === null ? element("i", "", "the server") : link("user", user, ns);
  const head = element(
    "p",
    "",
    author,
    " ",
    element("small", "", `${WHEN.format(at)}${edited ? " · edited" : ""} · ${id}`),
  );
  const body = element("div", "text", element("bdi", "", messageText(text)));
  if (fields) body.append(element("small", "", JSON.stringify(fields)));
  const characters = [...messageText(text)];
  const remove = action("Delete…", {
    title: "Delete this message for everybody? This cannot be undone.",
    text: `${user ?? "the server"}: ${characters.slice(0, CONFIRM_CHARS_MAX).join("")}${characters.length > CONFIRM_CHARS_MAX ? "…" : ""}`,
    run: async () => {
      await source.change(resourcePath("rooms", room, path`/messages/${id}`) + path`ns=${ns}`, undefined, "DELETE");
      return "The message was deleted.";
    },
  });
  return keyed(id, element("li", "", element("div", "", head, body), ...(mayModerate() ? [remove] : [])));
}
