"use strict";

// The drafts, outbox and open room that survive a reload. They belong to one user, and only the server knows whom a token or a
// cookie names, so they are neither shown nor sent before `ready`. A page serves a single user, and reloads for the next one.

/// The state from before the reload.
const saved = {
  owner: kept.get("owner", formerName),
  drafts: kept.get("drafts", {}),
  outbox: kept.get("outbox", []),
  address: kept.get("address", ""),
};
/// The user whose data this page holds; null until the server has named one.
let owner = null;
let isReloading = false;

// The new token may be somebody else's. The copy in memory remains, in case the same user has only mistyped it.
if (kept.get("isTokenNew", false)) clearSavedState();

function clearSavedState() {
  for (const key of ["owner", "drafts", "outbox", "address", "isTokenNew"]) sessionStorage.removeItem(key);
}

function save(key, value) {
  if (owner !== null && !isReloading) kept.set(key, value);
}

function saveDrafts() {
  write(null);
  save("drafts", Object.fromEntries([...drafts, ...[...rooms.values()].map((room) => [room.name, unsentText(room)])]));
}

onpagehide = saveDrafts;

/// A guest gets a new name with each session.
const isSamePerson = (a, b) => a === b || (!hasToken() && [a, b].every((name) => name?.startsWith("guest-")));

/// Gives the page to its first user, along with the saved state if it is theirs.
function claimPage(name) {
  owner = name;
  clearSavedState();
  save("owner", name);
  if (isSamePerson(saved.owner, name)) restoreSavedState();
  else if (location.hash === saved.address && name !== wantedName) history.replaceState(null, "", "#");
}

function restoreSavedState() {
  if (!location.hash) history.replaceState(null, "", saved.address);
  for (const [room, text] of Object.entries(saved.drafts)) {
    if (text && rooms.has(room)) giveBack({ room, text });
    else if (text) drafts.set(room, text);
  }
  for (const { event, payload } of saved.outbox) {
    if (event === "join") join(payload);
    else change(event, payload);
  }
}

/// Takes the owner's data off the screen, and starts over with an empty page.
function reloadForNextUser() {
  saveDrafts();
  isReloading = true;
  document.body.hidden = true;
  socket.disconnect();
  sessionStorage.removeItem("user");
  history.replaceState(null, "", location.pathname);
  location.reload();
}
