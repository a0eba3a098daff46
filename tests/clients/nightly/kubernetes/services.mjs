// Stand-ins for kube-proxy and the cluster's DNS. Both follow the EndpointSlices that the real controller derives from the Services.
import { once } from "node:events";
import { mkdirSync, renameSync, writeFileSync } from "node:fs";
import { connect, createServer } from "node:net";
import { NAMESPACE, list } from "./control_plane.mjs";

export const SERVICE_URL = "http://127.0.0.1:80";

export async function readyEndpoints() {
  const slices = await list(`/apis/discovery.k8s.io/v1/namespaces/${NAMESPACE}/endpointslices`);
  return slices.flatMap(({ metadata, endpoints, ports }) => {
    const service = metadata.labels["kubernetes.io/service-name"];
    const ready = (endpoints ?? []).filter(({ conditions }) => conditions.ready);
    return ready.map(({ hostname, addresses }) => ({ service, hostname, address: addresses[0], port: ports[0].port }));
  });
}

/// Passes each connection to the next ready pod of the Service `moim`. Open connections stay when their pod turns unready.
export class ServiceProxy {
  #endpoints = [];
  #connections = 0;

  async start() {
    await once(createServer({ noDelay: true }, (client) => this.#forward(client)).listen(80, "127.0.0.1"), "listening");
  }

  update(endpoints) {
    this.#endpoints = endpoints.filter(({ service }) => service === "moim");
  }

  #forward(client) {
    if (this.#endpoints.length === 0) return client.destroy();
    const { address, port } = this.#endpoints[this.#connections++ % this.#endpoints.length];
    const pod = connect({ host: address, port, noDelay: true });
    client.on("error", () => pod.destroy()).pipe(pod);
    pod.on("error", () => client.destroy()).pipe(client);
  }
}

/// The names that the pods of one machine resolve, as a hosts file in `directory`.
export class DnsCache {
  /// While this is set, the cache keeps its records, as a real one does until their TTL ends.
  isFrozen = false;

  constructor(machine) {
    this.directory = `/run/dns/${machine}`;
    mkdirSync(this.directory, { recursive: true });
  }

  update(endpoints) {
    if (this.isFrozen) return;
    const records = endpoints
      .filter(({ hostname }) => hostname)
      .map(({ address, hostname, service }) => `${address} ${hostname}.${service}\n`);
    writeFileSync(`${this.directory}/next`, records.join(""));
    renameSync(`${this.directory}/next`, `${this.directory}/hosts`);
  }
}
