"use strict";

// The last deploy: its effect on clients while nodes were restarted. The cluster keeps it, so every node can show it.

const WHEN = new Intl.DateTimeFormat([], { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const FIGURES = {
  kept: "stayed connected",
  moved: "moved",
  recovered: "reconnected",
  lost: "lost: not back in time",
  away: "not back yet",
  p50: "typical gap",
  p99: "99 % within",
  max: "longest gap",
};
const figures = Object.fromEntries(Object.entries(FIGURES).map(([name, label]) => {
  const value = element("dd");
  return [name, { value, item: element("div", "", value, element("dt", "", label)) }];
}));
$("figures").append(...Object.values(figures).map(({ item }) => item));

function drawDeploy({ deploy, nodes }) {
  $("deploy").hidden = !deploy;
  if (!deploy) return;
  setText($("deploy-title"), (deploy.running ? "Deploy in progress" : "Last deploy") + (deploy.partial ? " (partial)" : ""));
  setText($("deploy-when"), `${WHEN.format(deploy.at)} · ${deploy.nodes.join(", ")} · ${duration(deploy.took_ms)}`);
  setText($("deploy-uncounted"), deploy.partial ? `Not counted: the clients of ${deploy.uncounted.join(", ")}, which also stopped` : "");
  const kept = nodes.reduce((sum, { name, upgraded }) => sum + (deploy.nodes.includes(name) ? (upgraded?.kept ?? 0) : 0), 0);
  const shown = { ...deploy, ...deploy.gap_ms, kept };
  for (const [name, { value, item }] of Object.entries(figures)) {
    const number = shown[name];
    setText(value, name in (deploy.gap_ms ?? {}) ? duration(number) : String(number));
    // There are no gaps if nobody moved.
    item.hidden = number === undefined || (["kept", "away"].includes(name) && !number);
  }
  figures.lost.value.className = deploy.lost ? "bad" : deploy.partial ? "" : "good";
}
