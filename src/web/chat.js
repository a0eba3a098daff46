"use strict";

/** @type {ChatSocket} */
const socket = createSocket(io, { path: `${base}socket.io/`, auth: credentials, autoConnect: false });
const store = createStore(socket, { pageSize: 100 });

// Later scripts register handlers too.
addEventListener("DOMContentLoaded", () => {
  store.subscribe(draw);
  socket.connect();
});

let node = null; // node of this connection, or of the last one
let lostAt = null; // time at which the connection was lost, until there is one again
let connections = 0;
let can = new Set(); // abilities that the server has switched on
let hasStarted = false;

const list = new MessageList(() => current?.entries ?? [], () => current && store.loadOlder(current.target));

/// Shows the state of the store.
function draw() {
  const snapshot = store.getSnapshot();
  watchOutbox(snapshot.outbox);
  if (snapshot.loaded) followRoomList(snapshot);
  if (snapshot.loaded && !hasStarted) start();
  for (const room of rooms.values()) if (room !== current || list.isAtEnd) room.trim();
  current?.checkExpiry();
  current?.readIfLeft();
  markRead();
  drawConnection();
  drawRooms();
  drawReaders();
  list.draw();
}

// ---- the connection

socket.on("ready", (ready) => {
  if (owner !== null && !isSamePerson(owner, ready.user)) return reloadForNextUser();
  const from = node;
  node = ready.node;
  become(ready.user);
  if (owner === null) claimPage(ready.user);
  connections += 1;
  can = new Set(ready.can);
  if (from !== null) moved(from, performance.now() - lostAt, ready.recovered);
  lostAt = null;
  refreshMembers();
  readBlocks();
});

socket.on("disconnect", () => {
  lostAt ??= performance.now();
  for (const room of rooms.values()) room.isPresenceKnown = false;
  drawMembers();
  if (connections > 1) drawResult();
  // A stock client does not reconnect after a ban or an operator's disconnect.
  if (socket.active) showState("reconnecting", "wait");
  else showState("disconnected; reload the page", "bad");
});

socket.on("connect_error", (error) => {
  // Only a final refusal ends the client's own attempts.
  if (socket.active) return showState("reconnecting", "wait");
  // The login behind a cookie has ended.
  if (owner !== null && error.message === "unauthorized" && !hasToken()) return reloadForNextUser();
  const reason = error.data?.reason ?? error.message;
  showState(`refused: ${reason}`, "bad");
  if (isAboutToken(reason)) askForToken(`The server says: ${reason}`);
});

// The page sends `typing` by itself, so its refusals would only puzzle its user.
socket.on("moim:error", ({ event, message }) => event === "typing" || say(message));

function drawConnection() {
  const { connected, loaded, error } = store.getSnapshot();
  if (!connected) return;
  if (error && !error.retry) showState(`refused: ${error.message}`, "bad");
  else if (isSlow || error) showState("connected, waiting for a response", "wait");
  else if (loaded) showState("connected", "good");
}

function showState(text, className) {
  setText($("state"), text);
  $("state").className = className;
  setText($("node"), socket.connected ? node : "");
  drawDev(node);
}

/// Opens the room in the address, else the first of this user's rooms, else the lobby.
function start() {
  hasStarted = true;
  openAddress();
  if (!current && !$("notice").textContent) enter([...rooms.values()].find((room) => room.with === undefined)?.name ?? "lobby");
  findDev();
}

function moved(from, gap, isRecovered) {
  if (!isRecovered) {
    result.newSessions += 1;
    for (const room of rooms.values()) room.forgetSession();
    if ($("actions").open) $("actions").close();
  }
  current?.addNote(`${from === node ? `back on ${node}` : `moved from ${from} to ${node}`} in ${duration(gap)}`);
  result[from === node ? "returns" : "moves"] += 1;
  result.longestGap = Math.max(result.longestGap, gap);
  result.missed = null;
  drawResult();
  beginLossCheck(isRecovered);
  finishLossCheck();
}

// ---- events of the rooms

socket.on("message", (message) => {
  stopTyping(message.user);
  if (message.room === current?.name && message.user !== user) speak(`${message.user}: ${asText(message.text)}`);
});

for (const what of /** @type {const} */ (["joined", "left"])) {
  socket.on(what, (event) => {
    rooms.get(event.room)?.addPassage(event, what);
    changed(event);
  });
}

socket.on("moim:expired", ({ room }) => rooms.has(room) && (rooms.get(room).hasExpired = true));

socket.on("online", changed).on("offline", changed).on("moim:members", changed);

socket.on("typing", (event) => {
  if (event.room === current?.name && event.user !== user) startTyping(event.user);
});

function changed(event) {
  if (event.room === current?.name) refreshMembers();
}

/// Marks the open room as read, if its newest message is in sight.
function markRead() {
  if (current?.isLoaded && !document.hidden && list.isAtEnd) store.markRead(current.target);
}

document.addEventListener("visibilitychange", markRead);
$("messages").addEventListener("scroll", markRead);

// ---- writing

$("send").onsubmit = (event) => {
  event.preventDefault();
  const text = $("text").value.trimEnd();
  if (isBlank(text)) return;
  if (!current) return say("Not sent: no room is open yet.");
  say("");
  $("text").value = "";
  $("text").focus();
  const { edit, replyTo } = writing ?? {};
  write(null);
  // An edit replaces all fields, so it repeats `replyTo`.
  if (edit) return change("edit", { room: current.name, id: edit.id, text, replyTo: edit.replyTo });
  change("message", { ...current.address, text, replyTo: replyTo?.id });
  list.draw({ toEnd: true });
};

$("text").onkeydown = (event) => {
  // Enter belongs to the input method while that composes a character. Safari shows this only by the key code.
  if (event.key !== "Enter" || event.shiftKey || event.isComposing || event.keyCode === 229) return;
  event.preventDefault();
  $("send").requestSubmit();
};

/// Shows a sentence to the user of this tab, in the place of the one before.
function say(text) {
  setText($("notice"), text);
}
