"use strict";

// The user of this tab. Each tab is a user, so two tabs are two people; `?user=NAME` chooses the name.

/// Values that are kept for this tab. They survive a reload, and end with the tab.
const kept = {
  get(key, otherwise) {
    return JSON.parse(sessionStorage.getItem(key)) ?? otherwise;
  },
  set(key, value) {
    // A browser keeps a few megabytes. A value that does not fit is lost at a reload.
    try { sessionStorage.setItem(key, JSON.stringify(value)); } catch { sessionStorage.removeItem(key); }
  },
};

/// True if a text has only blanks and invisible characters.
const isBlank = (text) => !text.replace(/[\s\u2800\p{Default_Ignorable_Code_Point}]/gu, "");

/// Returns the reason why no user or room can have this name; null if the name is valid.
function nameProblem(name) {
  const bytes = new TextEncoder().encode(name).length;
  if (isBlank(name)) return "A name needs at least one visible character.";
  if (/\p{Cc}/u.test(name)) return "A name cannot contain line breaks, tabs or other control characters.";
  if (bytes > 128) return `A name can be at most 128 bytes, but this one is ${bytes}.`;
  return null;
}

function makeUpName() {
  const names = ["Ari", "Bora", "Dal", "Haru", "Mina", "Noa", "Sol", "Yuna"];
  const name = names[Math.floor(Math.random() * names.length)] + Math.floor(Math.random() * 90 + 10);
  kept.set("madeUpName", name);
  return name;
}

const wantedName = new URLSearchParams(location.search).get("user")?.trim();
const wantedNameProblem = wantedName === undefined ? null : nameProblem(wantedName);
const formerName = sessionStorage.getItem("user");
let user = (!wantedNameProblem && wantedName) || formerName || makeUpName();
sessionStorage.setItem("user", user);

/// Asks for another name, and shows the problem with this one.
function askForName(name, problem = "") {
  $("name").value = name;
  $("name-problem").textContent = problem;
  if (!$("naming").open) $("naming").showModal();
  $("name").select();
}

if (wantedNameProblem) askForName(wantedName, wantedNameProblem);
/// Takes over the name under which the server knows this user.
function become(name) {
  user = name;
  $("user").textContent = user;
}

$("user").onclick = () => (hasToken() ? askForToken() : askForName(user));
$("name-cancel").onclick = () => $("naming").close();
$("naming").onsubmit = (event) => {
  event.preventDefault();
  const name = $("name").value.trim();
  const problem = nameProblem(name);
  if (problem) return askForName(name, problem);
  $("naming").close();
  if (name !== user) rename(name);
};

/// Changes the user's name, and joins the same rooms under it.
function rename(name) {
  const names = [...rooms.values()].filter((room) => room.with === undefined).map((room) => room.name);
  const joins = names.map((room) => ({ event: "join", payload: room }));
  const isMadeUp = kept.get("madeUpName") === user;
  // A name that was made up for this tab leaves its rooms. A chosen one stays in them, because other tabs may have it too.
  if (isMadeUp) for (const room of names) socket.emit("leave", room);
  const address = current?.with === undefined ? location.hash : "";
  reloadForNextUser();
  // Unsent texts of a chosen name are that user's, so the next one does not inherit them.
  if (!isMadeUp) clearSavedState();
  sessionStorage.setItem("user", name);
  kept.set("owner", name);
  kept.set("address", address);
  kept.set("outbox", [...joins, ...(isMadeUp ? store.getSnapshot().outbox : [])]);
}
