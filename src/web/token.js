"use strict";

// The token with which the server lets this tab in, if it requires one. The token names the user.

/// Data that the socket sends when it connects, with the present token.
const credentials = (give) => give({ user, token: kept.get("token", undefined) });

const hasToken = () => kept.get("token", undefined) !== undefined;

/// Asks for a token, and shows why the server has refused the last one.
function askForToken(problem = "") {
  $("token").value = "";
  $("token-problem").textContent = problem;
  if (!$("entry").open) $("entry").showModal();
}

$("token-cancel").onclick = () => $("entry").close();
$("entry").onsubmit = (event) => {
  event.preventDefault();
  const token = $("token").value.trim();
  if (!token) return askForToken("Paste a token first.");
  $("entry").close();
  kept.set("token", token);
  if (owner === null) {
    if (location.hash === saved.address) history.replaceState(null, "", location.pathname);
    clearSavedState();
    socket.disconnect().connect();
  } else {
    kept.set("isTokenNew", true);
    reloadForNextUser();
  }
};

/// True if a final refusal is about a token: then the page asks for another one.
const isAboutToken = (reason) => reason === "no token" || hasToken();
