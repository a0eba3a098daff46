// TLS on the admin ports, and so on the workers' links. The harness sends plain HTTP, so it gets a tunnel to each port.
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pipeline } from "node:stream";
import { connect } from "node:tls";
import { Authority } from "../../deploy/support/certificates.mjs";

export class AdminTls {
  /// Makes one certificate for all nodes, which get it with `settings`. `t` is the test.
  constructor(t) {
    const folder = mkdtempSync(join(tmpdir(), "moim-test-"));
    t.after(() => rmSync(folder, { recursive: true }));
    this.authority = new Authority(folder, "authority");
    this.settings = this.authority.issue({ name: "nodes" }, "admin-tls");
  }

  /// Makes `admin` of each node the port of its tunnel. Returns the environment with which a worker connects to the nodes directly.
  async openTunnels({ cluster, cleanup }) {
    const ca = readFileSync(this.authority.cert);
    for (const node of cluster.nodes) {
      const port = node.admin;
      const tunnel = createServer((socket) =>
        pipeline(socket, connect({ host: "127.0.0.1", port, ca }), socket, () => {}),
      );
      await once(tunnel.listen(0, "127.0.0.1"), "listening");
      cleanup(() => void tunnel.close());
      Object.assign(node, { admin: tunnel.address().port, addresses: { admin: `127.0.0.1:${port}` } });
    }
    return {
      MOIM_NODES: cluster.nodes.map(({ addresses }) => `https://${addresses.admin}`).join(),
      MOIM_ADMIN_CA: this.authority.cert,
    };
  }
}
