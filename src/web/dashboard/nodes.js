"use strict";

// The cards of the nodes, with their problems.

const cards = new Map(); // node's name → its card
const unknown = "–";

class Card {
  constructor(name) {
    this.name = name;
    this.parts = Object.fromEntries(["role", "state", "sockets", "version", "lag", "uptime", "disk", "memory", "acks"].map((part) => [part, element("span")]));
    const { role, state, sockets, ...rest } = this.parts;
    role.className = "role";
    const title = element("h3", "", element("span", `swatch ${colourOf(name)}`), element("bdi", "", name), role, state);
    const facts = Object.entries(rest).map(([part, value]) => element("div", "", element("dt", "", part), element("dd", "", value)));
    sockets.className = "number";
    this.actions = element("p", "actions");
    this.unit = element("span");
    this.item = element("li", "card", title, element("p", "", sockets, this.unit), element("dl", "", ...facts), this.actions);
  }

  draw(node) {
    const { role, state, sockets, version, lag, uptime, disk, memory, acks } = this.parts;
    const [word, className] = stateOf(node);
    setText(role, node.leader ? "leader" : node.role);
    setText(state, word);
    state.className = `state ${className}`;
    setText(sockets, String(node.sockets ?? unknown));
    setText(this.unit, node.sockets === 1 ? " client" : " clients");
    setText(version, node.version ?? unknown);
    setText(lag, node.lag === null ? unknown : node.lag === 0 ? "none" : String(node.lag));
    setText(uptime, node.uptime === null ? unknown : duration(node.uptime * 1000));
    setText(disk, node.vitals?.disk == null ? unknown : `${node.vitals.disk} % full`);
    setText(memory, node.vitals?.memory == null ? unknown : formatBytes(node.vitals.memory));
    setText(acks, node.vitals?.messages?.ack_p50_ms == null ? unknown : formatLatency(node.vitals.messages.ack_p50_ms));
    this.#offer(node);
  }

  /// Shows the buttons that fit the node's state. They stay as they are while it does not change, so that they keep the focus.
  #offer(node) {
    const wanted = !mayChange || node.ready === null ? [] : [node.draining ? "undrain" : "drain", ...(node.role === "voter" && !node.leader && isSteady(node) ? ["lead"] : [])];
    if (this.offered === wanted.join()) return;
    this.offered = wanted.join();
    this.actions.replaceChildren(...wanted.map((what) => this[what]()));
  }

  drain() {
    return action("Drain…", {
      title: `Take ${this.name} out of service?`,
      text: "Its clients move to the other nodes within seconds, and it gets no new ones until you undrain it.",
      run: async () => {
        await source.change(path`/v1/nodes/${this.name}/drain`, {});
        return `${this.name} is being drained.`;
      },
    });
  }

  undrain() {
    return action("Undrain…", {
      title: `Return ${this.name} to service?`,
      text: "It will accept clients again.",
      run: async () => {
        await source.change(path`/v1/nodes/${this.name}/undrain`, {});
        return `${this.name} is back in service.`;
      },
    });
  }

  lead() {
    return action("Make it the leader…", {
      title: `Make ${this.name} the leader?`,
      text: "Messages are delayed for a few milliseconds while leadership moves.",
      run: async () => {
        await source.change("/v1/cluster/leader", { node: this.name });
        return `${this.name} is now the leader.`;
      },
    });
  }
}

function stateOf(node) {
  if (node.restarts) return ["restarting", "wait"];
  if (node.ready === null) return ["no response", "bad"];
  if (node.draining) return ["draining", "wait"];
  return node.ready ? ["ready", "good"] : ["not ready", "bad"];
}

function drawNodes(nodes) {
  sync($("nodes"), nodes.map((node) => {
    if (!cards.has(node.name)) cards.set(node.name, new Card(node.name));
    const card = cards.get(node.name);
    card.draw(node);
    return card.item;
  }));
}
