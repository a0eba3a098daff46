// The network of a sandbox. Each host is a network namespace. The sandbox's own namespace is the router between them, and also has the
// balancer and the clients. Faults are rules of nftables in the router, so a host learns of a lost packet as little as on a real network.
//
// A host has two addresses: 10.0.0.N for peers and clients, and 10.0.1.N for its admin port, which no rule matches.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { spawnGuarded } from "../harness/guard.mjs";
import { eventually } from "../harness/wait.mjs";
import { compile, run } from "./command.mjs";

export const ROUTER = "10.0.0.9";

const ip = (commands, host) =>
  run("ip", [...(host ? ["-netns", host.hostname] : []), "-batch", "-"], { input: `${commands.join("\n")}\n` });
const nft = (script) => run("nft", [script]);
const addresses = (hosts) => `{ ${hosts.map(({ address }) => address).join(", ")} }`;
let filters = 0;

export async function createRouter() {
  await run("mount", ["-t", "tmpfs", "tmpfs", "/run"]); // `ip netns` keeps its names there.
  const sysctls = { ip_forward: 1, "conf/all/rp_filter": 0, "conf/default/rp_filter": 0 };
  for (const [name, value] of Object.entries(sysctls)) writeFileSync(`/proc/sys/net/ipv4/${name}`, String(value));
  await ip(["link set lo up", `address add ${ROUTER}/32 dev lo`, "route add blackhole default"]);
}

export async function attach(host) {
  const link = `to-${host.hostname}`;
  const own = [host.address, host.adminAddress].filter(Boolean);
  await ip([
    `netns add ${host.hostname}`,
    `link add ${link} up type veth peer name eth0 netns ${host.hostname}`,
    ...own.map((address) => `route add ${address} dev ${link}`),
  ]);
  await ip(
    [
      "link set lo up",
      "link set eth0 gso_max_segs 1 up", // With segmentation offload, the router would see packets of up to 64 KiB.
      ...own.map((address) => `address add ${address}/32 dev eth0`),
      `route add default via ${ROUTER} dev eth0 onlink src ${host.address}`,
    ],
    host,
  );
}

/// Gives a host another address. Packets to the old one are lost, until another host gets it.
export async function readdress(host, address) {
  await ip(
    [
      `address del ${host.address}/32 dev eth0`,
      `address add ${address}/32 dev eth0`,
      `route replace default via ${ROUTER} dev eth0 onlink src ${address}`,
    ],
    host,
  );
  await ip([`route replace ${address} dev to-${host.hostname}`]);
  host.address = address;
}

/// Rules that apply `action` to the packets from some hosts to others. A delayed packet passes the router twice, and matches once.
export const oneWay = (from, to, action) => [
  `iifname "to-*" ip saddr ${addresses(from)} ip daddr ${addresses(to)} ${action}`,
];
export const bothWays = (some, others, action) => [...oneWay(some, others, action), ...oneWay(others, some, action)];

/// Adds rules for the packets between hosts. Returns a function that removes them.
export async function filter(rules, hook = "forward") {
  const table = `table ip fault${++filters}`;
  await nft(`${table} { chain rules { type filter hook ${hook} priority 0; ${rules.join("; ")}; }; }`);
  return () => nft(`delete ${table}`);
}

/// Drops all that a host sends, also to the balancer.
export const unplug = (host) => filter([`ip saddr ${host.address} drop`], "prerouting");

export const removeFilters = () => nft("flush ruleset");

/// Delays each packet between these hosts by `ms`, for the rest of the trial.
export async function addLatency(hosts, ms, folder) {
  spawnGuarded(await compile("delay_line.c", join(folder, "delay_line")), ["delay", String(ms)], {
    logFile: join(folder, "delay_line.log"),
  });
  await eventually("the delay line exists", () => run("ip", ["link", "show", "dev", "delay"]));
  await ip([
    "link set dev delay up",
    "route add default dev delay table 1",
    ...hosts.map(({ hostname }) => `rule add iif to-${hostname} table 1`),
  ]);
}
