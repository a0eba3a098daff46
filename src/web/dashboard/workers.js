"use strict";

// The table of workers. It is hidden unless a node has `workers.namespaces`.

/// One entry for each worker, from its link to each node.
function workersOf(reports) {
  const workers = new Map();
  for (const link of reports.flatMap(({ connected }) => connected)) {
    const { nodes, clients } = workers.get(link.id) ?? { nodes: 0, clients: 0 };
    workers.set(link.id, { ...link, nodes: nodes + 1, clients: clients + link.clients });
  }
  return [...workers.values()].sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

function workerRow({ name, phase, nodes, clients, move_version: version, recovery }, nodeCount) {
  const cells = [
    element("bdi", "", name),
    element("span", `state ${["ready", "emit_only"].includes(phase) ? "good" : "wait"}`, phase.replace("_", " ")),
    element("span", nodes < nodeCount ? "wait" : "", `${nodes} of ${nodeCount}`),
    String(clients),
    element("bdi", "", version === null ? "no" : version ? `version ${version}` : "yes"),
    recovery ? "yes" : "no",
  ];
  return element("tr", "", ...cells.map((cell) => element("td", "", cell)));
}

function drawWorkers(nodes) {
  const reports = nodes.flatMap((node) => node.workers ?? []);
  const workers = workersOf(reports);
  const sum = (value) => reports.reduce((total, report) => total + value(report), 0);
  const reconnected = sum(({ totals }) => totals.unmovable + totals.worker_lost + totals.timed_out + totals.backlog_full);
  $("workers").hidden = reports.length === 0;
  $("worker-table").hidden = workers.length === 0;
  setText($("worker-facts"), [
    `${workers.length || "none"} connected`,
    `${count(sum((report) => report.waiting_clients), "client")} waiting`,
    `${sum(({ totals }) => totals.moved)} moved and ${reconnected} reconnected since the nodes started`,
  ].join(" · "));
  // A row that has not changed stays, so that its text can be selected.
  const body = $("worker-table").tBodies[0];
  const rows = workers.map((worker) => workerRow(worker, nodes.length));
  sync(body, rows.map((row, nth) => (row.isEqualNode(body.rows[nth]) ? body.rows[nth] : row)));
}
