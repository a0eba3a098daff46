"use strict";

// The table of workers, and their last deploy. Both are hidden unless a node has `workers.namespaces`.

/// One entry for each worker, from its link to each node.
function workersOf(reports) {
  const workers = new Map();
  for (const link of reports.flatMap(({ connected }) => connected)) {
    const { nodes, clients } = workers.get(link.id) ?? { nodes: 0, clients: 0 };
    workers.set(link.id, { ...link, nodes: nodes + 1, clients: clients + link.clients });
  }
  return [...workers.values()].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/// A node of an older version reports no `handover_version`.
function handoverOf({ handover_version: handover = null, move_version: move }) {
  if (handover !== null) return handover ? `version ${handover}` : "yes";
  if (move !== null) return move ? `move, version ${move}` : "move";
  return "no";
}

function workerRow(worker, nodeCount) {
  const { name, phase, nodes, clients, recovery } = worker;
  const cells = [
    element("bdi", "", name),
    element("span", `state ${["ready", "emit_only"].includes(phase) ? "good" : "wait"}`, phase.replace("_", " ")),
    element("span", nodes < nodeCount ? "wait" : "", `${nodes} of ${nodeCount}`),
    String(clients),
    element("bdi", "", handoverOf(worker)),
    recovery ? "yes" : "no",
  ];
  return element("tr", "", ...cells.map((cell) => element("td", "", cell)));
}

/// The stops of the last deploy, oldest first, by the rules of `moim status`: the newest ones, as many as there are ready workers.
function lastStopsOf(reports) {
  const stops = new Map();
  for (const stop of reports.flatMap((report) => report.stops ?? [])) {
    const sum = stops.get(stop.id) ?? {
      name: stop.name,
      age_ms: Infinity,
      moving: 0,
      moved: 0,
      moved_with_gap: 0,
      reasons: new Map(),
    };
    sum.age_ms = Math.min(sum.age_ms, stop.age_ms);
    for (const field of ["moving", "moved", "moved_with_gap"]) sum[field] += stop[field];
    for (const [why, clients] of Object.entries(stop.reconnected))
      sum.reasons.set(why, (sum.reasons.get(why) ?? 0) + clients);
    stops.set(stop.id, sum);
  }
  const ready = new Set(
    reports
      .flatMap(({ connected }) => connected)
      .filter(({ phase }) => phase === "ready")
      .map(({ id }) => id),
  );
  return [...stops.values()].sort((a, b) => b.age_ms - a.age_ms).slice(-Math.max(ready.size, 1));
}

/// One item for a stop, and one for each reason of a reconnect, most frequent first.
function stopItems({ name, age_ms: age, moving, moved, moved_with_gap: withGap, reasons }) {
  const when = age < 60_000 ? `${Math.floor(age / 1000)} s` : duration(age);
  const counts = [
    `${count(moved, "client")} moved${withGap ? ` (${withGap} with a gap)` : ""}`,
    ...(moving ? [`${moving} still ${moving === 1 ? "waits" : "wait"}`] : []),
    `${[...reasons.values()].reduce((sum, clients) => sum + clients, 0)} reconnected`,
  ];
  const reasonItem = ([why, clients]) =>
    element("li", "reason wait", `${clients} reconnected because `, element("bdi", "", why));
  return [
    element("li", "", element("bdi", "", name), ` stopped ${when} ago: ${counts.join(", ")}`),
    ...[...reasons].sort(([whyA, a], [whyB, b]) => b - a || whyA.localeCompare(whyB, "en")).map(reasonItem),
  ];
}

function drawWorkers(nodes) {
  const reports = nodes.flatMap((node) => node.workers ?? []);
  const workers = workersOf(reports);
  const sum = (value) => reports.reduce((total, report) => total + value(report), 0);
  const reconnected = sum(
    ({ totals }) => totals.unmovable + totals.worker_lost + totals.timed_out + totals.backlog_full,
  );
  $("workers").hidden = reports.length === 0;
  $("worker-table").hidden = workers.length === 0;
  setText(
    $("worker-facts"),
    [
      `${workers.length || "none"} connected${partialSuffix(nodes)}`,
      `${count(
        sum((report) => report.waiting_clients),
        "client",
      )} waiting`,
      `${sum(({ totals }) => totals.moved)} moved and ${reconnected} reconnected since the nodes started`,
    ].join(" · "),
  );
  render(
    $("worker-table").tBodies[0],
    workers.map((worker) => workerRow(worker, nodes.length)),
  );
  const stops = lastStopsOf(reports);
  $("worker-deploy").hidden = stops.length === 0;
  render($("worker-stops"), stops.flatMap(stopItems));
}
