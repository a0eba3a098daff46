// Encrypts the connections of clients that speak plain HTTP. A TLS handshake takes Node.js several milliseconds, so a crowd in one
// process would time out by itself, whatever the server does.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { requireProgram } from "../harness/installed.mjs";
import { freePort } from "../harness/ports.mjs";
import { eventually } from "../harness/wait.mjs";

// Browsers use X25519. Some systems prefer curves that take several times as long, and HAProxy 2.6 has no setting for them.
const OPENSSL_CONFIG = `
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = tls
[tls]
Groups = X25519
`;

const haproxyConfig = (port, serverPort) => `
listen clients
  bind 127.0.0.1:${port}
  retries 0
  timeout connect 20s
  timeout client 1h
  timeout server 1h
  server upstream 127.0.0.1:${serverPort} ssl verify none no-ssl-reuse
`;

/** Forwards each connection to `serverPort`, with a full handshake. Returns the URL for the clients, and the process. */
export async function startTlsClient(folder, serverPort) {
  const port = await freePort();
  const path = join(folder, "tls-client");
  writeFileSync(`${path}.cfg`, haproxyConfig(port, serverPort));
  writeFileSync(`${path}.cnf`, OPENSSL_CONFIG);
  const options = { env: { ...process.env, OPENSSL_CONF: `${path}.cnf` }, logFile: `${path}.log` };
  const child = spawnGuarded(requireProgram("haproxy"), ["-db", "-f", `${path}.cfg`], options);
  await eventually("a node responds over TLS", () => http(port, "/readyz"));
  return { url: `http://127.0.0.1:${port}`, child };
}
