"use strict";

// The rooms of this user: the list of them, and the one that is open.

const rooms = new Map(); // name → Room
const joining = new Set(); // names of rooms that are shown although the store does not list them yet
let current = null; // the open room
let roomsFrame = null;
const drafts = new Map(); // room → unsent text from before a reload, until the room is known

/// Opens the room that the page's address names: `#lobby`, or `#@ada` for a conversation.
function openAddress(hash = location.hash) {
  const [, at, encoded] = hash.match(/^#?(@?)(.*)/s);
  let name = "";
  try { name = decodeURIComponent(encoded); } catch { /* An address that was cut off names nothing. */ }
  if (!name) return;
  if (at && can.has("direct")) talkTo(name);
  else if (at + name !== current?.name) enter(at + name);
}

/// Makes the page's rooms those of the store, with the joins and leaves that are queued.
function followRoomList({ rooms: entries, outbox }) {
  const leaving = new Set(outbox.filter(({ event }) => event === "leave").map(({ payload }) => payload));
  for (const entry of entries.filter(({ room }) => !leaving.has(room))) setPartner(Object.assign(know(entry.room), { entry }), entry.with);
  const listed = new Set(entries.map(({ room }) => room));
  for (const { name, isDraft } of rooms.values()) if (!isDraft && !listed.has(name) && !joining.has(name)) lose(name);
}

async function join(name) {
  joining.add(name);
  know(name);
  if ((await change("join", name)).ok) await store.settled();
  else forget(name);
  joining.delete(name);
}

function know(name) {
  if (!rooms.has(name)) {
    rooms.set(name, new Room(name, drafts.get(name)));
    drafts.delete(name);
    drawRooms();
  }
  return rooms.get(name);
}

function forget(name) {
  rooms.get(name)?.close?.();
  if (!rooms.delete(name)) return;
  if (current?.name === name) openRoom(rooms.values().next().value ?? null);
  drawRooms();
}

/// Forgets a room that another device or the server has taken off the list, and says so if it is open. A conversation with an unsent
/// text stays as a draft, so that the rest of a private sentence is not typed into another room.
function lose(name) {
  const room = rooms.get(name);
  if (!room) return;
  const wasOpen = room === current;
  if (room.with && unsentText(room)) replaceRoom(room, draftConversation(room.with));
  else forget(name);
  if (wasOpen) say(`You are no longer in ${room.with === undefined ? "" : "the conversation with "}${room.title}.`);
}

const unsentText = (room) => (room === current ? $("text").value : room.draft);

function replaceRoom(old, room) {
  room.draft = unsentText(old);
  if (old === current) openRoom(room);
  forget(old.name);
}

/// Opens a room, and joins it if necessary. The join waits in the outbox while there is no connection, before all messages. Returns
/// false if no room can have this name.
function enter(typed) {
  const name = rooms.has(typed) ? typed : typed.normalize().trim();
  const problem = nameProblem(name);
  say(problem ?? "");
  if (problem) return false;
  if (!rooms.has(name)) join(name);
  openRoom(know(name));
  return true;
}

function openRoom(room) {
  if ($("actions").open) $("actions").close();
  write(null);
  // A text that was written while no room was open is kept for this one.
  const early = current ? "" : $("text").value;
  if (current) current.draft = $("text").value;
  if (room !== current) for (const name of typing.keys()) stopTyping(name);
  current = room;
  $("text").value = [room?.draft, early].filter(Boolean).join("\n");
  if (room) {
    room.close ??= store.open(room.target);
    room.leftMessages = null;
    room.readIfLeft();
  }
  drawRooms();
  drawAddress();
  drawConversation();
  drawMembers();
  list.draw({ toEnd: true });
  markRead();
  refreshMembers();
}

function drawAddress() {
  if (isReloading) return;
  history.replaceState(null, "", `#${current?.with ? "@" : ""}${encodeURIComponent(current?.with ?? current?.name ?? "")}`);
  save("address", location.hash);
  $("another").hash = current?.with ? "" : location.hash;
}

/// Lists the rooms, the one with the newest message first. It draws once for all changes of one moment.
function drawRooms() {
  roomsFrame ??= requestAnimationFrame(() => {
    roomsFrame = null;
    drawRoomsNow();
  });
  setText($("title"), current?.title ?? "Join a room to write");
  document.title = current ? `${current.title} · moim` : "moim";
}

function drawRoomsNow() {
  const listed = store.getSnapshot().rooms.filter(({ last }) => last);
  const ranks = new Map(listed.map(({ room }, nth) => [room, nth]));
  const rank = (room) => (room.isDraft ? -1 : (ranks.get(room.entry?.room) ?? ranks.size));
  const sorted = [...rooms.values()].sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
  sync($("rooms"), sorted.map((room) => (room.item ??= roomItem(room))));
  for (const { item, title, entry } of sorted) {
    const { unread, last } = entry ?? {};
    item.classList.toggle("unread", unread > 0);
    const texts = [title, unread > 99 ? "99+" : String(unread || ""), unread ? " new messages" : "", last ? excerpt(last) : ""];
    texts.forEach((text, nth) => setText(item.firstChild.children[nth], text));
  }
  const button = current?.item.firstChild;
  if (!button || button.ariaCurrent) return;
  $("rooms").querySelector("[aria-current]")?.removeAttribute("aria-current");
  button.ariaCurrent = "true";
  button.scrollIntoView({ block: "nearest", inline: "center" });
}

function roomItem(room) {
  const button = element("button", "", element("bdi"), " ", element("span", "count"), element("span", "unseen"), element("span", "last"));
  button.onclick = () => { say(""); openRoom(room); $("text").focus(); };
  return element("li", "", button);
}

$("join").onsubmit = (event) => {
  event.preventDefault();
  if (!enter($("room").value.trim())) return;
  $("room").value = "";
  $("text").focus();
};

$("leave").onclick = () => {
  if (!current) return;
  if (!current.isDraft) change("leave", current.name);
  forget(current.name);
};

$("link").onclick = async () => {
  const link = location.origin + location.pathname + location.hash;
  // Browsers offer the clipboard only for https and localhost.
  const isCopied = await navigator.clipboard?.writeText(link).then(() => true, () => false);
  say(isCopied ? "Room link copied." : link);
};

// The event comes some time after the change. By then, an event of the server may have made the page rewrite its address.
onhashchange = ({ newURL }) => openAddress(new URL(newURL).hash);
