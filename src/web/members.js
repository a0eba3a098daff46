"use strict";

// The members of the open room: their state, their nodes, and the users who are typing.

let membersTimer;
let membersDue = Infinity; // time of the next read

/// Reads the members `after` ms from now, and regularly from then on. The server sends events for users who come and go, but
/// none for users who move to another node.
function refreshMembers(after = 100) {
  const due = performance.now() + after;
  if (due >= membersDue) return;
  membersDue = due;
  clearTimeout(membersTimer);
  membersTimer = setTimeout(async () => {
    membersDue = Infinity;
    if (current && !current.isDraft && socket.connected && !document.hidden) await readMembers(current);
    refreshMembers(2000 + 100 * (current?.members?.length ?? 0));
  }, after);
}

async function readMembers(room) {
  const { ok } = await ask("users", { room: room.name, limit: 100, nodes: true }, ({ users, next }) => {
    room.members = users.sort((a, b) => Number(b.online) - Number(a.online) || a.user.localeCompare(b.user));
    room.hasMoreMembers = next !== undefined;
  });
  room.isPresenceKnown = ok && socket.connected;
  if (room === current) drawMembers();
}

function drawMembers() {
  const { members, hasMoreMembers, isPresenceKnown } = current ?? {};
  const known = new Map([...$("members").querySelectorAll("bdi")].map((name) => [name.textContent, name.closest("li")]));
  const items = (members ?? []).map(({ user: name, online, nodes = [], info, seen }) => {
    const item = known.get(name) ?? memberItem(name);
    item.className = isPresenceKnown && online ? "online" : "";
    item.firstChild.disabled = name === user || !can.has("direct");
    setText(item.children[1], isPresenceKnown && online ? ", online" : "");
    setText(item.children[2], asText(info?.name ?? (typeof info === "string" ? info : "")));
    const presence = online ? nodes.join(", ") : seen ? `seen ${clock(seen)}` : "offline";
    setText(item.children[3], isPresenceKnown ? presence : "");
    return item;
  });
  if (hasMoreMembers) items.push(element("li", "", "and more"));
  sync($("members"), items);
  if (!members) setText($("people"), "members");
  else setText($("people"), hasMoreMembers ? `${members.length}+ members` : count(members.length, "member"));
}

function memberItem(name) {
  const talk = button(element("bdi", "", name), () => { $("aside").hidePopover(); talkTo(name); $("text").focus(); });
  talk.title = `Write to ${name}`;
  return element("li", "", talk, element("span", "unseen"), element("span", "place"), element("span", "place"));
}

// The event `typing` is sent at most every two seconds, and its effect ends after three.

const typing = new Map(); // user → timer
let toldAt = -Infinity;

$("text").addEventListener("input", () => {
  if (!current || current.isDraft || !socket.connected || performance.now() - toldAt < 2000) return;
  toldAt = performance.now();
  socket.volatile.emit("typing", { room: current.name });
});

function startTyping(name) {
  clearTimeout(typing.get(name));
  typing.set(name, setTimeout(() => stopTyping(name), 3000));
  drawTyping();
}

function stopTyping(name) {
  clearTimeout(typing.get(name));
  if (typing.delete(name)) drawTyping();
}

function drawTyping() {
  const names = [...typing.keys()];
  const who = names.length > 3 ? "several people" : names.join(", ");
  setText($("typing"), names.length === 0 ? "" : `${who} ${names.length === 1 ? "is" : "are"} typing`);
}
