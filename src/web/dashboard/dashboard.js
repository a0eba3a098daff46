"use strict";

const LOOK_EVERY = 400;
const SEARCH_EVERY = 5000;
const ROLE_LIMITS = {
  monitor: "your token cannot view rooms and users",
  read: "your token is read-only",
  backend: "your token cannot change nodes",
};

const band = new Band($("band"));
let last = null; // the last answer to /v1/cluster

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
  for (const { ago, nodes } of longest) note(nodes, now - ago);
}

function draw(cluster) {
  mayChange = cluster.role === "operate";
  mayModerate = mayChange || cluster.role === "backend";
  $("find").hidden = cluster.role === "monitor";
  last = cluster;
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
  setText($("total").nextElementSibling, band.sum === 1 ? "connected client" : "connected clients");
  drawChatFigures(cluster);
  drawNodes(cluster.nodes);
  drawWorkers(cluster.nodes);
  drawDeploy(cluster);
  drawProblems(cluster);
}

function facts({ nodes, role }) {
  const voters = nodes.filter((node) => node.role === "voter");
  const up = voters.filter((node) => node.ready !== null).length;
  const spare = up - Math.floor(voters.length / 2) - 1;
  const failures = count(spare, up < voters.length ? "more failure" : "failure");
  const blind = nodes.length > 1 && !source.isSafe;
  return [
    !nodes.some(isSteady) ? "no client can connect" : spare > 0 ? `tolerates ${failures}` : "cannot tolerate a failure",
    ...(role in ROLE_LIMITS ? [ROLE_LIMITS[role]] : []),
    ...(blind ? ["opened at an address that the cluster does not know, so this page stops when its node does"] : []),
  ].join(" · ");
}

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

async function watch() {
  let hasNewToken = false;
  for (;;) {
    try {
      const cluster = await source.read("/v1/cluster");
      source.learn(cluster.nodes);
      if (!last) await recall();
      draw(cluster);
      if (hasNewToken && !$("find").hidden) search.begin();
      hasNewToken = false;
    } catch (error) {
      if (error.status === 401 || (error.status === 403 && source.token)) {
        await askForToken(!source.token ? "" : error.status === 401 ? "This token is not recognized." : `${error.message}.`);
        hasNewToken = true;
        continue;
      }
      setText($("state"), error instanceof Refused ? error.message : "no node is responding");
      $("state").className = "bad";
    }
    await pause(LOOK_EVERY);
  }
}

async function keepFound() {
  for (;;) {
    // Details that are open stay as they are: somebody reads them, or is about to press a button.
    if (last && !document.hidden && !$("find").hidden && search.opened === null) {
      await search.learnNamespaces().catch(() => {}); // The page's header shows the error.
      await search.refresh();
    }
    await pause(last ? SEARCH_EVERY : LOOK_EVERY);
  }
}

watch();
keepFound();
