// The pod network: a bridge in the sandbox, and a network namespace with a new address for each pod.
import { run } from "../../hosts/command.mjs";

const FAMILIES = {
  IPv4: { prefix: "10.244.0.", suffix: "/24", serviceRange: "10.96.0.0/24" },
  IPv6: { prefix: "fd00:244::", suffix: "/64 nodad", serviceRange: "fd00:96::/112" },
};

export class Network {
  #lastHost = 1;

  constructor(family = "IPv4") {
    Object.assign(this, FAMILIES[family]);
    this.gateway = `${this.prefix}1`;
  }

  async start() {
    // Without a fixed MAC address, a bridge changes its own as pods come and go.
    await run("sh", [
      "-ec",
      `
      ip link set lo up
      ip link add pods address 02:00:00:00:00:01 up type bridge
      ip address add ${this.gateway}${this.suffix} dev pods`,
    ]);
  }

  /// Creates a pod's network namespace. After `detach`, nothing responds at its address.
  async attach() {
    this.#lastHost += 1;
    const name = `pod${this.#lastHost}`;
    const address = this.prefix + this.#lastHost;
    await run("sh", [
      "-ec",
      `
      ip netns add ${name}
      ip link add ${name} up master pods type veth peer name eth0 netns ${name}
      ip -n ${name} address add ${address}${this.suffix} dev eth0
      ip -n ${name} link set eth0 up
      ip -n ${name} link set lo up`,
    ]);
    return { address, namespace: `/run/netns/${name}`, detach: () => run("ip", ["link", "delete", name]) };
  }
}
