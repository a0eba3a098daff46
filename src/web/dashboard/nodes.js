"use strict";

// The nodes' cards: all of them in the overview, and one on a node's page.

const unknown = "–";

/** The nodes of the last status. Only their names are shown while there is no current one. */
let knownNodes = [];

function drawNodes() {
  const { kind, name, isList } = browser.route;
  knownNodes = latest?.nodes ?? knownNodes.map((node) => ({ id: node.id, name: node.name, ready: null }));
  render($("nodes"), isList ? knownNodes.map(nodeCard) : []);
  render($("node"), knownNodes.filter((node) => kind === "node" && node.name === name).map(nodeCard));
}

function nodeCard(node) {
  const { id, name, ready, sockets, vitals } = node;
  const [state, className] = stateOf(node);
  const role = node.leader && ready !== null ? "leader" : (node.role ?? "");
  const ifKnown = (value, format) => (value == null ? unknown : format(value));
  return keyed(id, element("li", "card",
    element("h3", "",
      element("span", `swatch ${colourOf(name)}`),
      link("node", name, browser.route.ns),
      element("span", "role", role),
      element("span", `state ${className}`, state),
    ),
    element("p", "", element("span", "number", sockets ?? unknown), sockets === 1 ? " client" : " clients"),
    properties({
      version: node.version ?? unknown,
      lag: ifKnown(node.lag, (lag) => lag || "none"),
      uptime: ifKnown(node.uptime, (seconds) => duration(seconds * 1000)),
      disk: ifKnown(vitals?.disk, (percent) => `${percent} % full`),
      memory: ifKnown(vitals?.memory, formatBytes),
      acks: ifKnown(vitals?.messages?.ack_p50_ms, formatLatency),
      ...(vitals?.data && growthProperties(vitals.data)),
    }),
    element("p", "actions", ...nodeActions(node)),
  ));
}

/** @param {{ bytes: number, daily_bytes: number, days_left: number | null }} data */
function growthProperties({ bytes, daily_bytes: daily, days_left: days }) {
  const growth = `${daily < 0 ? "−" : "+"}${formatBytes(Math.abs(daily))}`;
  const trend = days === null ? { "last day": growth } : { "per day": growth, "space for": count(days, "day") };
  return { data: formatBytes(bytes), ...trend };
}

function stateOf(node) {
  if (!latest) return ["unknown", "unknown"];
  if (isExpectedBack(node)) return ["restarting", "wait"];
  if (node.ready === null) return ["no response", "bad"];
  if (node.draining) return ["draining", "wait"];
  return node.ready ? ["ready", "good"] : ["not ready", "bad"];
}

function nodeActions(node) {
  if (!mayChange() || node.ready === null) return [];
  const { id, name } = node;
  // Older versions accept only names.
  const target = knownNodes.some((other) => other.name === name && other.id !== id) ? id : name;
  const drain = action("Drain…", {
    title: `Take ${name} out of service?`,
    text: "Its clients move to the other nodes within seconds, and it gets no new ones until you undrain it.",
    run: async () => {
      await source.change(path`/v1/nodes/${target}/drain`, {});
      return `${name} is being drained.`;
    },
  });
  const undrain = action("Undrain…", {
    title: `Return ${name} to service?`,
    text: "It will accept clients again.",
    run: async () => {
      await source.change(path`/v1/nodes/${target}/undrain`, {});
      return `${name} is back in service.`;
    },
  });
  const lead = action("Make it the leader…", {
    title: `Make ${name} the leader?`,
    text: "Messages are delayed for a few milliseconds while leadership moves.",
    run: async () => {
      await source.change("/v1/cluster/leader", { node: target });
      return `${name} is now the leader.`;
    },
  });
  return [node.draining ? undrain : drain, ...(node.role === "voter" && !node.leader && isSteady(node) ? [lead] : [])];
}
