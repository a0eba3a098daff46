"use strict";

// Changes of the nodes: marks in the band, and a list beside it.

const HAPPENINGS_MAX = 50;
const SECONDS = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

/// Newest first. Each has a time, a node's name, a kind (a class in the style sheet) and a text.
const happenings = [];
const before = new Map(); // node's name → the node as it was last seen
let lastLeader = null;
const lastStarts = new Map(); // node's id → times of its starts that are listed

function happen(node, kind, text, at) {
  const time = element("time", "", (Date.now() - at < 12 * 3_600_000 ? SECONDS : WHEN).format(at));
  const item = element("li", kind, time, " ", element("span", `swatch ${colourOf(node)}`), element("bdi", "", node), ` ${text}`);
  happenings.unshift({ at, node, kind, text, item });
  happenings.sort((a, b) => b.at - a.at).splice(HAPPENINGS_MAX);
  sync($("happenings"), happenings.map((each) => each.item));
}

/// Lists the starts that the cluster has recorded. A comparison of two samples would miss a restart between them.
function noteStarts(nodes) {
  for (const { id, name, incarnation, uptime, ready, upgraded, starts = [] } of nodes) {
    if (!lastStarts.has(id)) lastStarts.set(id, new Set());
    for (const [nth, { at, ago }] of starts.entries()) {
      // The kind of a start is known when the node is ready.
      if (lastStarts.get(id).has(at) || (nth === 0 && !ready && ago < ANSWER_WITHIN)) continue;
      lastStarts.get(id).add(at);
      const isSameProcess = uptime * 1000 > starts[nth + 1]?.ago;
      let text = incarnation - nth > 1 ? "has restarted" : "has started";
      if (isSameProcess) text = "is back in the cluster";
      // Only the running process knows how it has begun.
      else if (nth > 0 && !(uptime * 1000 > ago - 1000)) text += incarnation - nth > 1 ? " or reconnected" : "";
      else if (upgraded) text = `was upgraded, and ${count(upgraded.kept, "client")} stayed connected`;
      happen(name, "back", text, Date.now() - ago);
    }
  }
}

/// Finds the changes since the last answer.
function compare(nodes, at) {
  const isFirst = !before.size;
  for (const node of nodes) {
    const last = before.get(node.name);
    before.set(node.name, node);
    if (isFirst) continue;
    if (!last) happen(node.name, "back", "joined the cluster", at);
    else if (node.draining && !last.draining) happen(node.name, "drain", "lets its clients go", at);
    else if (last.ready !== null && node.ready === null) happen(node.name, ...(last.draining || node.restarts ? ["drain", "restarts"] : ["gone", "does not answer"]), at);
    else if (node.ready && !last.ready) happen(node.name, "back", "is ready", at);
  }
  for (const name of before.keys()) {
    if (nodes.some((node) => node.name === name)) continue;
    before.delete(name);
    happen(name, "gone", "was removed", at);
  }
  const leader = nodes.find((node) => node.leader)?.name;
  if (leader && leader !== lastLeader && lastLeader) happen(leader, "leads", "leads now", at);
  lastLeader = leader ?? lastLeader;
}
