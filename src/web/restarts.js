"use strict";

// Effects of restarts, crashes and lost networks on this tab, and the buttons of `moim dev` that cause them.

const result = {
  moves: 0, // to another node
  returns: 0, // to the same node
  newSessions: 0, // moves and returns without a recovery
  longestGap: 0, // ms without a connection
  missed: null, // messages; null while they are being counted
  isCut: false, // Some messages that were written meanwhile are not kept any more.
};

/// What is known about lost messages. Only an unbroken series of recoveries can show that there are none.
function describeLoss({ newSessions, missed, isCut }) {
  if (isCut) return { text: "some messages lost: the server no longer stores them", className: "bad" };
  if (missed) return { text: `${newSessions ? "at least " : ""}${count(missed, "message")} lost`, className: "bad" };
  if (newSessions || !socket.connected) return { text: "", className: "wait" };
  return missed === null ? { text: "counting messages", className: "wait" } : { text: "0 messages lost", className: "good" };
}

function drawResult() {
  const { moves, returns, newSessions, longestGap } = result;
  const { text, className } = describeLoss(result);
  const counts = [moves && count(moves, "move"), returns && count(returns, "reconnection"), newSessions && count(newSessions, "new session")];
  setText($("result"), [...counts, text, `longest gap ${duration(longestGap)}`].filter(Boolean).join(", "));
  $("result").className = className;
  $("restarts").hidden = false;
}

/// Shows the buttons if the balancer of `moim dev` is in front, which says so in the `Via` header.
///
/// It asks five times because a page makes two requests, for itself and its WebSocket. A balancer that gives each request to the
/// next node would then connect all tabs to the same one of two nodes. Seven requests a tab spread them over up to six nodes.
async function findDev() {
  const answers = await Promise.all(Array.from({ length: 5 }, () => fetch(`${base}livez`, { cache: "no-store" }).catch(() => null)));
  const via = answers.map((answer) => answer?.headers.get("via")).find((text) => text?.includes("moim-dev"));
  if (!via) return;
  $("restarts").hidden = $("dev").hidden = false;
  $("upgrade").hidden = via.includes("(no upgrade)");
}

/// The buttons name the node that they restart, kill or upgrade.
function drawDev(node) {
  setText($("restart"), `Restart ${node}`);
  setText($("kill"), `kill -9 ${node}`);
  setText($("upgrade"), `Upgrade ${node} in place`);
}

let isBusy = false;
async function sendToDev(path, subject) {
  if (isBusy) return;
  isBusy = true;
  setText($("dev-answer"), `${subject} …`);
  try {
    const answer = await fetch(`${base}dev/${path}`, { method: "POST" });
    setText($("dev-answer"), await answer.text());
  } catch {
    setText($("dev-answer"), "moim dev is not responding");
  }
  isBusy = false;
}
const changeNode = (how) => sendToDev(`nodes/${encodeURIComponent(node)}/${how}`, node);
$("replace").onclick = () => sendToDev("replace", "starting new nodes");
$("restart").onclick = () => changeNode("restart");
$("kill").onclick = () => changeNode("kill");
$("upgrade").onclick = () => changeNode("upgrade");
