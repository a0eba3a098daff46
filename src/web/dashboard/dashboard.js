"use strict";

const LOOK_EVERY = 400;
/** How long the last status stays on the page while a request is pending. It allows for one failover. */
const STALE_AFTER = ANSWER_WITHIN + 1500;
const ROLE_LIMITS = {
  monitor: "your token cannot view rooms and users",
  read: "your token is read-only",
  backend: "your token cannot change nodes",
};

const band = new Band($("band"));
/** The current response to `/v1/cluster`, or null while there is none. */
let latest = null;

/// Adds the state of the nodes at one moment.
function note(nodes, at) {
  for (const { name } of nodes) colourOf(name);
  compare(nodes, at);
  band.add(nodes, at);
}

/// Shows the minutes before the page was opened. A node that was restarted since then knows less of them than the others.
async function recall() {
  const all = source.nodes.length ? source.nodes.map(({ admin }) => admin) : [source.address];
  const answers = await Promise.all(all.map((address) => source.ask(address, "/v1/cluster/history").catch(() => null)));
  const known = answers.map((answer) => answer?.moments ?? []);
  const [longest] = known.sort((a, b) => (b[0]?.ago ?? 0) - (a[0]?.ago ?? 0));
  const now = Date.now();
  for (const moment of longest) note(withRoles(moment), now - moment.ago);
}

/** Stores the status, and refreshes the lists and details if they depend on what has changed. */
function setLatest(cluster) {
  const summary = () => JSON.stringify(latest && [latest.role, latest.leader, latest.nodes.map(({ ready }) => ready)]);
  const previous = summary();
  latest = cluster;
  if (summary() !== previous) browser.refresh();
  drawNodes();
}

function draw(cluster) {
  // The node that holds the drain token was stopped as planned, or is upgraded in place. It is expected back.
  for (const node of cluster.nodes) node.restarts = node.name === cluster.drain?.node && !node.ready && !node.draining;
  note(cluster.nodes, Date.now());
  noteStarts(cluster.nodes);
  band.draw();
  const ready = cluster.nodes.filter(isSteady).length;
  setText($("state"), `${ready} of ${cluster.nodes.length} ready`);
  $("state").className = ready === cluster.nodes.length ? "good" : ready && cluster.leader ? "wait" : "bad";
  setText($("facts"), facts(cluster));
  setText($("total"), String(band.sum));
  setText($("total").nextElementSibling, `connected ${band.sum === 1 ? "client" : "clients"}${partialSuffix(cluster.nodes)}`);
  drawChatFigures(cluster);
  drawWorkers(cluster.nodes);
  drawDeploy(cluster);
  drawProblems(cluster);
  setLatest(cluster);
}

/** Removes everything that describes the present. @param {string} reason */
function drawUnknown(reason) {
  const lastSample = band.samples.at(-1);
  setText($("state"), reason);
  $("state").className = "bad";
  setText($("facts"), lastSample ? `last update: ${eventTime(lastSample.at)}` : "");
  setText($("total"), unknown);
  setText($("total").nextElementSibling, "connected clients");
  band.draw();
  drawChatFigures({ nodes: [], chat: null });
  drawWorkers([]);
  $("deploy").hidden = true;
  $("problems").replaceChildren();
  setLatest(null);
}

function facts({ node: reporter, nodes, role, leader }) {
  const voters = nodes.filter((node) => node.role === "voter");
  const up = voters.filter((node) => node.ready !== null).length;
  const spare = up - Math.floor(voters.length / 2) - 1;
  const failures = count(spare, up < voters.length ? "more failure" : "failure");
  const blind = nodes.length > 1 && !source.isSafe;
  return [
    !nodes.some(isSteady) ? "no client can connect" : leader && spare > 0 ? `tolerates ${failures}` : "cannot tolerate a failure",
    ...(leader ? [] : [`as seen by ${reporter}`]),
    ...(role in ROLE_LIMITS ? [ROLE_LIMITS[role]] : []),
    ...(blind ? ["opened at an address that the cluster does not know, so this page stops when its node does"] : []),
  ].join(" · ");
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function watch() {
  for (;;) {
    try {
      const overdue = setTimeout(() => latest && drawUnknown("waiting for a response"), STALE_AFTER);
      const cluster = await source.read("/v1/cluster").finally(() => clearTimeout(overdue));
      source.learn(cluster.nodes);
      if (!cluster.leader && !cluster.nodes.some(isSteady)) source.seekMajority();
      if (band.samples.length === 0) await recall();
      draw(cluster);
    } catch (error) {
      const needsToken = error.status === 401 || (error.status === 403 && source.token);
      drawUnknown(needsToken ? "token required" : describeFailure(error));
      if (needsToken) {
        await askForToken(!source.token ? "" : error.status === 401 ? "This token is not recognized." : `${error.message}.`);
        continue;
      }
    }
    await pause(LOOK_EVERY);
  }
}

browser.open();
watch();
