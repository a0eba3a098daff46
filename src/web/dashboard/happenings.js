"use strict";

// Changes of the nodes: marks in the band, and a list beside it.

const HAPPENINGS_MAX = 1000;
const SECONDS = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });
const eventTime = (at) => (Date.now() - at < 12 * 3_600_000 ? SECONDS : WHEN).format(at);

/// Newest first. Each has a time, a node's name, a kind (a class in the style sheet) and a text.
const happenings = [];
const before = new Map(); // node's name → the node as it was last seen
let lastLeader = null;
const listedStarts = new Map(); // node's id → its last incarnation that is listed

function happen(node, kind, text, at) {
  const time = element("time", "", eventTime(at));
  const item = element("li", kind, time, " ", element("span", `swatch ${colourOf(node)}`), link("node", node), ` ${text}`);
  happenings.unshift({ at, node, kind, text, item });
  const dropped = happenings.sort((a, b) => b.at - a.at).splice(HAPPENINGS_MAX);
  $("happenings-cut").hidden = dropped.length === 0;
  sync($("happenings"), happenings.map((each) => each.item));
}

/// Lists each start that the cluster has counted. A comparison of two samples would miss a restart between them.
function noteStarts(nodes) {
  for (const node of nodes) {
    const { id, name, incarnation, ready, starts = [] } = node;
    const unlisted = incarnation - (listedStarts.get(id) ?? 0);
    // The kind of a start is known when the node is ready.
    if (!(unlisted > 0) || (!ready && !(starts[0]?.ago >= ANSWER_WITHIN))) continue;
    listedStarts.set(id, incarnation);
    const known = Array.from({ length: Math.min(unlisted, starts.length || 1) }, (_, nth) => describeStart(node, nth)).reverse();
    // The times of earlier starts are lost when all nodes crash.
    if (unlisted > known.length) known[0].text += `, after ${count(unlisted - known.length, "earlier start")}`;
    for (const { text, ago } of known) happen(name, "back", text, Date.now() - ago);
  }
}

/// Text and age of a node's start, counted from the newest. Only the running process knows how it has begun.
function describeStart({ incarnation, uptime, upgraded, starts = [] }, nth) {
  const processAge = uptime * 1000;
  const { ago = processAge } = starts[nth] ?? {};
  if (processAge > starts[nth + 1]?.ago) return { text: "is back in the cluster", ago };
  const isFirst = incarnation - nth === 1;
  const hasBegunProcess = uptime !== null && (nth === 0 || processAge > ago - 1000);
  if (!hasBegunProcess) return { text: isFirst ? "has started" : "has restarted or reconnected", ago };
  const text = upgraded ? `was upgraded, and ${count(upgraded.kept, "client")} stayed connected` : isFirst ? "has started" : "has restarted";
  // After a stop of all nodes, the first start can have the time of the last command before it.
  return { text, ago: Math.min(ago, processAge + 1000) };
}

/// The nodes of a moment in `/v1/cluster/history`, with their roles unless an earlier version has recorded it.
const withRoles = ({ nodes, voters }) => (voters ? nodes.map((node) => ({ ...node, role: voters.includes(node.name) ? "voter" : "learner" })) : nodes);

const ROLE_CHANGES = { "learner voter": "has received a vote", "voter learner": "has handed over its vote" };

/// Finds the changes since the last answer.
function compare(nodes, at) {
  const isFirst = !before.size;
  for (const node of nodes) {
    const last = before.get(node.name);
    before.set(node.name, node);
    if (isFirst) continue;
    const roleChange = ROLE_CHANGES[`${last?.role} ${node.role}`];
    if (roleChange) happen(node.name, "leads", roleChange, at);
    if (!last) happen(node.name, "back", "joined the cluster", at);
    else if (node.draining && !last.draining) happen(node.name, "drain", "is draining", at);
    else if (last.ready !== null && node.ready === null) happen(node.name, ...(last.draining || node.restarts ? ["drain", "restarts"] : ["gone", "is not responding"]), at);
    else if (node.ready && !last.ready) happen(node.name, "back", "is ready", at);
  }
  for (const name of before.keys()) {
    if (nodes.some((node) => node.name === name)) continue;
    before.delete(name);
    happen(name, "gone", "was removed", at);
  }
  const leader = nodes.find((node) => node.leader)?.name;
  if (leader && leader !== lastLeader && lastLeader) happen(leader, "leads", "is now the leader", at);
  lastLeader = leader ?? lastLeader;
}
