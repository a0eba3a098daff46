"use strict";

// Present problems, one sentence for each, the worst first.

const DISK_FULL = 80; // percent
const REFUSING = "messages are refused"; // how the warning about full disks begins
const SLOW_COMMIT = 1000; // milliseconds
const SLOW_SYNC = 250;

const RESTART_MAX = 60_000;
const NAMES = new Intl.ListFormat("en");
const restarting = new Map(); // node's name → when its planned restart was first seen
const isExpectedBack = ({ name, restarts }) => restarts && Date.now() - restarting.get(name) < RESTART_MAX;

/// Sentences with their class. Nodes that have the same problem share one.
function problemsOf(cluster) {
  const groups = new Map();
  const add = (className, name, [one, many], text = "") => {
    // Each node writes "this node's" and the path of its own data folder. Equal problems are found by the text without them.
    const common = text.replace(/ \/\S+/g, "").replaceAll("this node's", "each node's");
    const key = className + one + common;
    if (!groups.has(key)) groups.set(key, { className, names: [], one, many, text, common });
    groups.get(key).names.push(name);
  };
  for (const node of cluster.nodes) {
    const { name, ready, why, note, vitals, warnings } = node;
    if (!node.restarts) restarting.delete(name);
    else if (!restarting.has(name)) restarting.set(name, Date.now());
    if (isExpectedBack(node)) continue;
    if (ready === null) add("bad", name, node.restarts ? [" was stopped, and has not come back", " were stopped, and have not come back"] : [" is not responding", " are not responding"]);
    else if (!ready && !node.draining) add("bad", name, [" is not ready: ", " are not ready: "], why.join("; "));
    if (note) add("wait", name, [" has no vote: ", " have no vote: "], note);
    for (const warning of warnings ?? []) add(warning.startsWith(REFUSING) ? "bad" : "wait", name, [": ", ": "], warning);
    const isFull = [...(why ?? []), ...(warnings ?? [])].some((reason) => reason.includes("disk"));
    for (const trouble of vitals ? troubles(node, isFull) : []) add("wait", name, [": ", ": "], trouble);
  }
  const found = [...groups.values()].map(({ className, names, one, many, text, common }) =>
    [names.length === 1 ? `${names[0]}${one}${text}.` : `${NAMES.format(names)}${many}${common}.`, className]);
  const fall = cluster.chat?.pending_fall?.warning;
  if (fall) found.unshift([`${fall[0].toUpperCase()}${fall.slice(1)}.`, "bad"]);
  if (cluster.diverged) {
    const wrong = cluster.diverged.wrong.join(", ") || "unknown";
    found.unshift([`The nodes have different states at index ${cluster.diverged.index}. Wrong: ${wrong}.`, "bad"]);
  }
  if (!cluster.leader) found.unshift(["No leader has a majority: nothing is written until more nodes are back.", "bad"]);
  return found.sort(([, a], [, b]) => a.localeCompare(b)); // "bad" before "wait"
}

/// Counters of each node as they were up to a minute ago. Only a counter that has grown since is a problem.
const earlier = new Map();
const LATELY = 60_000;

function troubles({ name, uptime, vitals }, isFull) {
  const [before, now] = [earlier.get(name), { at: Date.now(), uptime, ...vitals }];
  const isCurrent = before && uptime >= before.uptime && now.at - before.at < LATELY;
  if (!isCurrent) earlier.set(name, now);
  const grown = (counter) => (isCurrent ? now[counter] - before[counter] : 0);
  const found = [];
  if (vitals.disk >= DISK_FULL && !isFull) found.push(`the disk is ${vitals.disk} % full`);
  if (vitals.sync_ms >= SLOW_SYNC) found.push(`the disk took ${duration(vitals.sync_ms)} for a write`);
  if (vitals.commit_ms >= SLOW_COMMIT) found.push(`messages waited up to ${duration(vitals.commit_ms)}`);
  if (grown("replays_refused")) found.push(`${count(grown("replays_refused"), "client")} missed too much and got a new session`);
  if (grown("slow_clients")) found.push(`${count(grown("slow_clients"), "client")} could not keep up and had to reconnect`);
  return found;
}

function drawProblems(cluster) {
  const problems = problemsOf(cluster);
  if (problems.map(([text]) => text).join() === [...$("problems").children].map((item) => item.textContent).join()) return;
  $("problems").replaceChildren(...problems.map(([text, className]) => element("li", className, text)));
}
