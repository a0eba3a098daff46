"use strict";

// The operator's token, if the cluster asks for one. It is kept for this tab, and sent in a header.

// The page offers only what the token's role allows.
const mayRead = () => latest?.role !== "monitor";
const mayModerate = () => ["backend", "operate"].includes(latest?.role);
const mayChange = () => latest?.role === "operate";

/// Asks for a token. Resolves to it.
function askForToken(problem) {
  $("token").value = "";
  setText($("entry-problem"), problem);
  $("entry").showModal();
  return new Promise((resolve) => {
    $("entry").oncancel = (event) => event.preventDefault(); // Nothing can be shown without a token.
    $("entry").onsubmit = (event) => {
      event.preventDefault();
      const token = $("token").value.trim();
      if (!/^[!-~]+$/.test(token)) return setText($("entry-problem"), "A token contains only letters and digits.");
      sessionStorage.setItem("admin-token", token);
      source.token = token;
      $("token").value = "";
      $("forget").hidden = false;
      $("entry").close();
      resolve(token);
    };
  });
}

$("forget").hidden = !source.token;
$("forget").onclick = () => {
  sessionStorage.removeItem("admin-token");
  location.reload();
};
