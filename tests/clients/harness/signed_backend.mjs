// A backend for `backend.url` and `webhook.url`. It verifies each request with the published library of Standard Webhooks.
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";
import { CAN_ALL } from "./chat.mjs";
import { withCluster } from "./cluster.mjs";
import { secret } from "./secrets.mjs";

export const ALLOW = [200, { ok: true }];
export const refusal = (code) => [200, { ok: false, error: { code, message: `because ${code}` } }];
export const never = () => new Promise(() => {});
export const newWebhookSecret = () => `whsec_${secret(randomBytes(32).toString("base64"))}`;

export class SignedBackend {
  secret = newWebhookSecret();
  requests = [];
  /// The events of the accepted batches, deduplicated as the manual says.
  delivered = [];
  /// One function for each type of request. It returns the status, the body and headers, or nothing to reset the connection.
  check = () => ALLOW;
  forward = () => ALLOW;
  events = () => ALLOW;

  static async start(folder) {
    const backend = new SignedBackend();
    backend.secretFile = join(folder, "backend.secret");
    writeFileSync(backend.secretFile, backend.secret);
    backend.server = createServer((request, response) => backend.respond(request, response)).listen(0, "127.0.0.1");
    await once(backend.server, "listening");
    backend.url = `http://127.0.0.1:${backend.server.address().port}/`;
    return backend;
  }

  async respond(request, response) {
    const body = await text(request)
      .then((raw) => new Webhook(this.secret).verify(raw, request.headers))
      .catch(() => null);
    if (!body) return response.writeHead(401).end();
    this.requests.push(body);
    const [status, result, headers] = (await this[body.type](body, request.headers)) ?? [];
    if (!status) return response.destroy();
    if (status === 200)
      this.delivered.push(...(body.events ?? []).filter(({ id }) => id > (this.delivered.at(-1)?.id ?? "")));
    response.writeHead(status, headers).end(typeof result === "string" ? result : JSON.stringify(result));
  }

  dataOf = (wanted) => this.delivered.filter(({ type }) => type === wanted).map(({ data }) => data);

  close() {
    this.server.close();
    this.server.closeAllConnections();
  }
}

/// A test body that gets a cluster and its `backend`, which checks all events, handles `search` and gets the webhook.
export function withBackend({ settings, ...options }, body) {
  return withCluster({ ...options, start: false }, async (given) => {
    const { cluster, cleanup } = given;
    const backend = await SignedBackend.start(cluster.folder);
    cleanup(() => backend.close());
    cluster.settings = {
      ...cluster.settings,
      ...CAN_ALL,
      "backend.secret-file": backend.secretFile,
      "backend.url": backend.url,
      "webhook.url": backend.url,
      "backend.check": "message,edit,react,join",
      "backend.forward": "search",
      "hook.timeout": "60s",
      ...settings,
    };
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    await body({ ...given, backend });
  });
}

/// A promise with its function `open`.
export function gate() {
  let open;
  return Object.assign(new Promise((resolve) => (open = resolve)), { open });
}
