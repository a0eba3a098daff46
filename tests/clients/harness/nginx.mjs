// nginx in front of a cluster, with the file that `scripts/deploy/` offers to operators.
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { leadsTo } from "./client.mjs";
import { spawnGuarded } from "./guard.mjs";
import { http } from "./http.mjs";
import { findProgram, skipWithout } from "./installed.mjs";
import { freePort } from "./ports.mjs";
import { eventually } from "./wait.mjs";

const BIN = findProgram("nginx");
const SITE = new URL("../../../scripts/deploy/nginx.conf", import.meta.url);

/// The site with this cluster's addresses in the place of its own.
function site(port, nodes) {
  let text = readFileSync(SITE, "utf8").replace("listen 80;", `listen 127.0.0.1:${port};`);
  nodes.forEach((node, nth) => (text = text.replaceAll(`10.0.0.${nth + 1}:3000`, `127.0.0.1:${node.client}`)));
  return text;
}

/// Everything that nginx writes is in the cluster's folder, so that it needs no rights and leaves nothing.
export const mainConfig = (folder, sitePath) => `
${process.getuid?.() === 0 ? "user root;" : ""}
daemon off;
pid ${folder}/nginx.pid;
error_log ${folder}/nginx.log;
events { worker_connections 4096; }
http {
  access_log off;
  ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map((name) => `${name}_temp_path ${folder}/nginx-${name};`).join("\n  ")}
  include ${sitePath};
}
`;

export const missing = skipWithout("nginx");

export class Nginx {
  /// `edit` changes the text of the site.
  static async start(cluster, edit = (text) => text) {
    const nginx = new Nginx();
    const port = await freePort();
    const [own, sitePath] = ["nginx.conf", "site.conf"].map((name) => join(cluster.folder, name));
    writeFileSync(sitePath, edit(site(port, cluster.nodes)));
    writeFileSync(own, mainConfig(cluster.folder, sitePath));
    nginx.url = `http://127.0.0.1:${port}`;
    nginx.child = spawnGuarded(BIN, ["-c", own, "-e", join(cluster.folder, "nginx.log")], { logFile: join(cluster.folder, "nginx.out") });
    await eventually("nginx answers", async () => (await http(port, "/readyz")).status === 200);
    return nginx;
  }

  /// Waits until it sends a client to this node.
  async sees(node) {
    await eventually(`nginx sends a client to ${node.name}`, () => leadsTo(this.url, node), { every: 100 });
  }

  /// SIGTERM, so that the master ends its workers.
  async close() {
    this.child.kill("SIGTERM");
    await this.child.exit;
  }
}
