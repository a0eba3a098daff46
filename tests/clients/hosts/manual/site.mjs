// The machines of the install guide, and a reader who follows pages on them.
import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { Client } from "../../harness/client.mjs";
import { startDns } from "../../harness/dns.mjs";
import { http } from "../../harness/http.mjs";
import { readPage } from "../../harness/manual.mjs";
import { secret } from "../../harness/secrets.mjs";
import { token } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";
import { REFUSED } from "../host.mjs";
import { ROUTER, attach, createRouter } from "../network.mjs";
import { Machine } from "./machine.mjs";
import { download, provideStandIns } from "./stand_ins.mjs";

const ADDRESSES = { a: "10.0.0.1", b: "10.0.0.2", c: "10.0.0.3", d: "10.0.0.4", balancer: ROUTER };
const TOKEN_SECONDS = 3600;

/// Repeats commands for as long as moim refuses them. A refused command has changed nothing.
function untilAccepted(machine, commands) {
  return eventually(
    `moim accepts ${commands}`,
    async () => {
      const printed = await machine.attempt(commands);
      assert.notEqual(printed.code, REFUSED, printed.text);
      return printed;
    },
    { every: 250 },
  );
}

class Page {
  constructor(name, machines) {
    Object.assign(this, readPage(name), { machines });
  }

  /// Carries out the next step on each of its machines, and returns what the last machine printed. The step must have the word `about`,
  /// so that a page with a further step fails here and not at a later assertion. With `mayBeEarly`, it waits until moim does not refuse.
  async next(about, { code = 0, mayBeEarly = false } = {}) {
    const step = this.steps.shift();
    assert.ok(step?.code.includes(about), `the next step has "${about}": ${step?.code}`);
    let printed = { code, text: "" };
    for (const hostname of step.hostnames) {
      const machine = this.machines[hostname];
      if (step.file) writeFileSync(machine.path(step.file), step.code);
      else printed = await (mayBeEarly ? untilAccepted(machine, step.code) : machine.attempt(step.code));
      console.log(`${hostname}# ${step.code}${printed.text}`);
      assert.equal(printed.code, code, `on ${hostname}: ${step.code}${printed.text}`);
    }
    return printed.text;
  }

  assertFinished() {
    assert.deepEqual(this.steps, []);
  }
}

export class Site {
  /// Each machine, under its name.
  machines = {};

  static async create(logFolder) {
    const site = Object.assign(new Site(), { logFolder });
    await createRouter();
    await provideStandIns(site.machines);
    for (const [hostname, address] of Object.entries(ADDRESSES)) await site.addMachine(hostname, address);
    return site;
  }

  /// Puts an empty machine at the address of this name. An earlier machine there is lost with its disk.
  async newMachine(hostname) {
    await this.machines[hostname]?.crash();
    this.machines[hostname] = await Machine.boot(hostname, ADDRESSES[hostname], this.logFolder);
    download(this.machines[hostname]);
  }

  /// Adds an empty machine with a new name and address.
  async addMachine(hostname, address) {
    if (address !== ROUTER) await attach({ hostname, address });
    this.machines[hostname] = await Machine.boot(hostname, address, this.logFolder);
    download(this.machines[hostname]);
  }

  /// Lets `name` resolve to the addresses of these machines, on every machine. HAProxy ignores /etc/hosts, so it gets a DNS server.
  async publishName(name, hostnames) {
    const lines = hostnames.map((hostname) => `${this.machines[hostname].address} ${name}\n`).join("");
    for (const machine of Object.values(this.machines)) {
      writeFileSync(machine.path("/etc/host.conf"), "multi on\n");
      writeFileSync(machine.path("/etc/hosts"), `127.0.0.1 localhost\n${lines}`);
    }
    await startDns(new Map([[name, hostnames.map((hostname) => this.machines[hostname].address)]]), { port: 53 });
    await this.machines.balancer.run("rm -f /etc/resolv.conf; echo nameserver 127.0.0.1 > /etc/resolv.conf");
  }

  open(page) {
    return new Page(page, this.machines);
  }

  /// First line of a file in /etc/moim on a.
  secret(name) {
    return secret(readFileSync(this.machines.a.path(`/etc/moim/${name}`), "utf8").split("\n")[0]);
  }

  /// A stock client whose token has these claims, as a backend would sign it. `hostname` may be that of the balancer.
  client(hostname, claims) {
    const url = hostname === "balancer" ? `http://${ROUTER}` : `http://${this.machines[hostname].address}:3000`;
    const exp = Math.floor(Date.now() / 1000) + TOKEN_SECONDS;
    return Client.ready(url, {
      user: claims.sub,
      auth: { token: token(this.secret("jwt.secret"), { exp, ...claims }) },
    });
  }

  /// The response to a GET on a node's admin port.
  async admin(hostname, path) {
    const headers = { authorization: `Bearer ${this.secret("admin.token")}` };
    const { status, text, json } = await http(3100, path, { host: this.machines[hostname].address, headers });
    assert.equal(status, 200, text);
    return json;
  }

  async ready(...hostnames) {
    for (const hostname of hostnames) {
      const isReady = async () =>
        (await http(3000, "/readyz", { host: this.machines[hostname].address })).status === 200;
      await eventually(`${hostname} is ready`, isReady);
    }
  }

  /// Waits until the cluster consists of these nodes, and each of them is ready and knows all of them as voters.
  async allVote(hostnames = ["a", "b", "c"]) {
    await this.ready(...hostnames);
    for (const hostname of hostnames) {
      await eventually(`${hostname} knows that ${hostnames} vote`, async () => {
        const { nodes } = await this.admin(hostname, "/v1/nodes");
        return nodes.length === hostnames.length && nodes.every(({ role, up }) => role === "voter" && up);
      });
    }
  }

  /// Waits until a new node has caught up.
  async learns(hostname) {
    await eventually(`${hostname} is a learner without lag`, async () => {
      const { nodes } = await this.admin("a", "/v1/nodes");
      return nodes.some(({ name, role, up, lag }) => name === hostname && role === "learner" && up && lag === 0);
    });
  }

  async assertSameState() {
    const fromAll = (path) => Promise.all(["a", "b", "c"].map((hostname) => this.admin(hostname, path)));
    const applied = async () => (await fromAll("/v1/cluster")).map((cluster) => cluster.applied);
    const index = Math.max(...(await applied()));
    await eventually(`all nodes at index ${index}`, async () => Math.min(...(await applied())) >= index);
    const hashes = (await fromAll(`/v1/state/hash?index=${index}`)).map(({ hash }) => hash);
    assert.equal(typeof hashes[0], "string");
    assert.equal(new Set(hashes).size, 1, `state differs at index ${index}`);
  }
}
