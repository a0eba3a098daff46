// A PostgreSQL server of Debian's package, in a temporary folder and without a TCP port.
import { execFile } from "node:child_process";
import { chownSync, existsSync, mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import pg from "pg";
import { spawnGuarded } from "./guard.mjs";
import { eventually } from "./wait.mjs";

const VERSIONS = "/usr/lib/postgresql";
const installed = existsSync(VERSIONS) ? readdirSync(VERSIONS).map((version) => join(VERSIONS, version, "bin")) : [];
/// Folder of the server's programs; undefined if there is none.
export const POSTGRES = process.env.POSTGRES_BIN ?? installed.find((folder) => existsSync(join(folder, "initdb")));
/// PostgreSQL refuses to run as root.
const NOBODY = process.getuid() === 0 ? { uid: 65534, gid: 65534 } : {};

/// Starts a server. `env` has the variables with which clients find it.
export async function startPostgres() {
  const folder = mkdtempSync(join(tmpdir(), "moim-postgres-"));
  if (NOBODY.uid) chownSync(folder, NOBODY.uid, NOBODY.gid);
  const [data, options] = [join(folder, "data"), { cwd: folder, ...NOBODY }];
  await promisify(execFile)(
    join(POSTGRES, "initdb"),
    ["-D", data, "-U", "chat", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"],
    options,
  );
  const start = () =>
    spawnGuarded(join(POSTGRES, "postgres"), ["-D", data, "-k", folder, "-h", "", "-F"], {
      logFile: join(folder, "log"),
      ...options,
    });
  let server = start();
  const pool = new pg.Pool({ host: folder, port: 5432, user: "chat", database: "postgres" }).on("error", () => {});
  await eventually("PostgreSQL is up", () => pool.query("select 1"));
  /// Ends all connections, and starts again after `meanwhile`.
  async function restart(meanwhile) {
    server.kill("SIGINT");
    await server.exit;
    await meanwhile();
    server = start();
  }
  async function close() {
    await pool.end();
    server.kill("SIGTERM"); // It waits for connections that are still closing.
    await server.exit;
    rmSync(folder, { recursive: true });
  }
  return {
    env: { PGHOST: folder, PGUSER: "chat", PGDATABASE: "postgres" },
    query: (text) => pool.query(text),
    restart,
    close,
  };
}
