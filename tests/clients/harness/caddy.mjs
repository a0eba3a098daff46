// Caddy in front of a cluster, with the file that `scripts/deploy/` offers to operators.
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { leadsTo } from "./client.mjs";
import { spawnGuarded } from "./guard.mjs";
import { http } from "./http.mjs";
import { findProgram, skipWithout } from "./installed.mjs";
import { freePort } from "./ports.mjs";
import { eventually } from "./wait.mjs";

const BIN = findProgram("caddy");
const FILE = new URL("../../../scripts/deploy/Caddyfile", import.meta.url);

/// The file with this cluster's addresses in the place of its own, without the certificate and without Caddy's admin port.
function caddyfile(port, nodes) {
  const text = readFileSync(FILE, "utf8").replace(/^chat\.example/m, `{\n\tadmin off\n}\n\nhttp://127.0.0.1:${port}`);
  return nodes.reduce((text, { client }, nth) => text.replaceAll(`10.0.0.${nth + 1}:3000`, `127.0.0.1:${client}`), text);
}

export const missing = skipWithout("caddy");

export class Caddy {
  /// `edit` changes the text of the file.
  static async start({ folder, nodes }, edit = (text) => text) {
    const caddy = new Caddy();
    const port = await freePort();
    const file = join(folder, "Caddyfile");
    writeFileSync(file, edit(caddyfile(port, nodes)));
    caddy.url = `http://127.0.0.1:${port}`;
    const env = { ...process.env, XDG_CONFIG_HOME: folder, XDG_DATA_HOME: folder };
    caddy.child = spawnGuarded(BIN, ["run", "--adapter", "caddyfile", "--config", file], { env, logFile: join(folder, "caddy.log") });
    await eventually("Caddy answers", async () => (await http(port, "/readyz")).status === 200);
    return caddy;
  }

  /// Waits until it sends a client to this node: Caddy passes over a node that failed for 2 s.
  async sees(node) {
    await eventually(`Caddy sends a client to ${node.name}`, () => leadsTo(this.url, node), { every: 100 });
  }

  async close() {
    this.child.kill("SIGKILL");
    await this.child.exit;
  }
}
