"use strict";

/** @type {ChatSocket} */
const socket = io({ path: `${base}socket.io/`, transports: ["websocket", "polling"], tryAllTransports: true, auth: credentials, autoConnect: false });
// Later scripts register handlers too.
addEventListener("DOMContentLoaded", () => socket.connect());

let node = null; // node of this connection, or of the last one
let lostAt = null; // time at which the connection was lost, until there is one again
let connections = 0;
let can = new Set(); // abilities that the server has switched on
let hasDetails = false; // False while the cluster has nodes of a version without them.

const outbox = new Outbox({ answered, slow: () => showState("connected, waiting for an answer", "wait") });
const list = new MessageList(contents, async () => { if (await current?.loadOlder(read)) list.draw(); });

// ---- the connection

socket.on("ready", (ready) => {
  const from = node;
  node = ready.node;
  if (ready.user !== user) become(ready.user);
  connections += 1;
  showState("connected", "good");
  [can, hasDetails] = [new Set(ready.can), ready.can !== undefined];
  // `ready` does not name direct conversations.
  const named = [...rooms.values()].filter((room) => room.with === undefined);
  for (const { name } of named) if (!ready.rooms.includes(name) && !outbox.has("join", name)) lose(name);
  for (const name of ready.rooms) if (!outbox.has("leave", name)) know(name);
  for (const room of rooms.values()) room.mark(ready.recovered);
  if (from === null) start();
  else moved(from, performance.now() - lostAt);
  lostAt = null;
  outbox.send();
  refreshRooms();
  refreshMembers();
  refreshReceipts();
  readBlocks();
});

socket.on("disconnect", () => {
  lostAt ??= performance.now();
  showState("reconnecting", "wait");
});

// Shortens the gap of a planned restart to some milliseconds. The page also works without this handler.
socket.on("moim:drain", () => {
  socket.io.reconnectionDelay(50);
  socket.io.once("reconnect", () => socket.io.reconnectionDelay(1000));
});

socket.on("connect_error", (error) => {
  // Only a final refusal ends the client's own attempts.
  if (socket.active) return showState("reconnecting", "wait");
  const reason = error.data?.reason ?? error.message;
  showState(`refused: ${reason}`, "bad");
  if (isAboutToken(reason)) askForToken(`The server says: ${reason}`);
});

// The page sends `typing` and `read` by itself, so their refusals would only puzzle its user.
socket.on("moim:error", ({ event, message }) => event === "typing" || event === "read" || say(message));

function showState(text, className) {
  setText($("state"), text);
  $("state").className = className;
  setText($("node"), socket.connected ? node : "");
  drawDev(node);
}

/// Opens the room in the address, else the first of this user's rooms, else the lobby.
function start() {
  openAddress();
  if (!current && !$("notice").textContent) enter(rooms.keys().next().value ?? "lobby");
  findDev();
}

function moved(from, gap) {
  current?.addNote(`${from === node ? `back on ${node}` : `moved from ${from} to ${node}`} in ${duration(gap)}`);
  result[from === node ? "returns" : "moves"] += 1;
  result.longestGap = Math.max(result.longestGap, gap);
  result.missed = null;
  drawResult();
  catchUp();
}

/// Asks until there is a final answer or the connection is lost. The next `ready` asks again after a loss.
/** @type {Ask} */
async function read(event, payload, apply) {
  const connection = connections;
  for (;;) {
    const answer = await ask(event, payload, apply);
    if (answer.ok || !answer.error.retry || !socket.connected || connection !== connections) return answer;
    await sleep(500);
  }
}

/// Reads the messages from the time without a connection, and counts those that should have come by themselves.
async function catchUp() {
  const connection = connections;
  const isOver = () => connection !== connections || !socket.connected;
  if (current) await load(current);
  for (const room of rooms.values()) {
    if (isOver()) return;
    if (room.behind && (await room.catchUp(read))) result.isCut = true;
    if (room === current) list.draw();
  }
  const missed = () => [...rooms.values()].reduce((sum, room) => sum + room.missed.size, 0);
  // The answer may contain a message that arrives as an event only a moment later.
  if (missed() > 0) await sleep(1000);
  if (isOver()) return;
  result.missed = missed();
  drawResult();
}

// ---- events of the rooms

socket.on("message", (message) => {
  // An unknown room may be a direct conversation. The list of rooms names its other user.
  if (!rooms.has(message.room)) refreshRooms();
  const room = know(message.room);
  countMessage(room, message);
  if (!room.addMessage(message, true)) return;
  stopTyping(message.user);
  if (room !== current || list.isAtEnd) room.trim();
  if (room !== current) return;
  list.draw();
  if (message.user !== user) speak(`${message.user}: ${asText(message.text)}`);
});

socket.on("joined", (event) => {
  know(event.room).addPassage(event, "joined");
  if (event.user === user) refreshRooms();
  changed(event);
});

socket.on("left", (event) => {
  // Another tab of this user has left the room, for all tabs. A join that still waits here comes after that.
  if (event.user === user && !outbox.has("join", event.room)) return lose(event.room);
  rooms.get(event.room)?.addPassage(event, "left");
  changed(event);
});

socket.on("online", changed).on("offline", changed).on("moim:members", changed);

socket.on("typing", (event) => {
  if (event.room === current?.name && event.user !== user) startTyping(event.user);
});

function changed(event) {
  if (event.room !== current?.name) return;
  list.draw();
  refreshMembers();
}

// ---- writing

/// The entries of the open room, then the messages of this tab that are not sent yet.
function contents() {
  if (!current) return [];
  const arrived = new Set(current.entries.map(({ mid }) => mid));
  return [...current.entries, ...outbox.messagesTo(current).filter(({ mid }) => !arrived.has(mid))];
}

$("send").onsubmit = (event) => {
  event.preventDefault();
  const text = $("text").value.trimEnd();
  if (isBlank(text)) return;
  if (!current) return say("Not sent: no room is open yet.");
  const mid = Array.from(crypto.getRandomValues(new Uint8Array(16)), (byte) => byte.toString(16).padStart(2, "0")).join("");
  say("");
  $("text").value = "";
  $("text").focus();
  const { edit, replyTo } = writing ?? {};
  write(null);
  // An edit replaces all fields, so it repeats `replyTo`.
  if (edit) return outbox.add("edit", { room: current.name, id: edit.id, text, replyTo: edit.replyTo });
  outbox.add("message", { ...current.address, text, mid, replyTo: replyTo?.id });
  list.draw({ toEnd: true });
};

$("text").onkeydown = (event) => {
  // Enter belongs to the input method while that composes a character. Safari shows this only by the key code.
  if (event.key !== "Enter" || event.shiftKey || event.isComposing || event.keyCode === 229) return;
  event.preventDefault();
  $("send").requestSubmit();
};

/// Takes the final answer to something from the outbox.
function answered({ event, payload }, answer) {
  if (socket.connected) showState("connected", "good");
  // A cluster with nodes of an older version sends no event for a block.
  if (event === "block") [readBlocks, refreshRooms].forEach((refresh) => refresh());
  if (answer.ok) return event === "join" && load(know(payload)).then(refreshRooms);
  if (event === "join") forget(payload);
  if (event === "leave") refreshRooms();
  if (event === "message" || event === "edit") giveBack(payload);
  say(explain(event, payload, answer.error));
}

/// A refusal as a sentence. The server's words for `forbidden` are meant for programmers.
function explain(event, payload, { code, message }) {
  const room = typeof payload === "string" ? payload : "";
  const isConversation = room.startsWith("moim:");
  const what = event === "message" ? "Not sent" : `Cannot ${event} ${isConversation ? "this conversation" : room}`.trim();
  if (code !== "forbidden") return `${what}: ${message}`;
  if (event === "join" && isConversation) return `${what}: it has ended, or you have no right to it`;
  return `${what}: you have no right to ${event === "message" ? "write here" : "do this"}`;
}

/// Puts a refused text back into the input field, behind the text that was written there since.
function giveBack({ room, to, text }) {
  const from = rooms.get(room) ?? (to ? (conversationWith(to) ?? draftConversation(to)) : current);
  if (!from) return;
  const draft = unsentText(from);
  from.draft = draft ? `${draft}\n${text}` : text;
  if (from === current) $("text").value = from.draft;
  list.draw();
}

/// Shows a sentence to the user of this tab, in the place of the one before.
function say(text) {
  setText($("notice"), text);
}
