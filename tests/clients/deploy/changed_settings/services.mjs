// What the nodes of all trials share: keys, certificates, an operator, and the application's backend.
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Authority } from "../support/certificates.mjs";
import { Backend } from "../../harness/backend.mjs";
import { moim } from "../../harness/cli.mjs";
import { secret } from "../../harness/secrets.mjs";
import { newSecret } from "../../harness/tokens.mjs";

/// The response of the auth hook: the claims of the client's token, or a visitor if it has none.
function identify({ auth, headers }) {
  const token = auth.token ?? headers.authorization;
  if (!token) return { user: "visitor" };
  const { sub, rooms, read, namespaces } = JSON.parse(Buffer.from(token.split(".")[1], "base64url"));
  return { user: sub, rooms, read, namespaces };
}

/// The body of the backend's response, by the path. `/other` suits every setting that has a URL.
const ROUTES = {
  "/hook": identify,
  "/events": () => ({ ok: true }),
  "/other": ({ type }) =>
    type === "check"
      ? { ok: false, error: { code: "other", message: "another backend" } }
      : { ok: true, user: "other" },
};

export class Services {
  #files = 0;

  static async start(folder) {
    const services = Object.assign(new Services(), { folder, backend: await Backend.start() });
    services.backend.answer = (request) => ({ status: 200, body: ROUTES[request.path](request) });
    services.keys = [newSecret(), newSecret()].map((key) => ({ key, file: services.file(key) }));

    const authority = new Authority(folder, "authority");
    const sections = ["tls", "admin-tls", "peer-tls"];
    services.certificates = Object.fromEntries(
      sections.map((section) => [section, authority.issue({ name: "node" }, section)]),
    );
    const [token, line] = (await moim(["token", "admin", "--role", "operate"])).split("\n");
    services.operator = { token: secret(token), tokenFile: services.file(token), ca: authority.cert };
    services.operatorsFile = services.file(line);
    return services;
  }

  /// Writes a new file, and returns its path.
  file(content) {
    const path = join(this.folder, `file${++this.#files}`);
    writeFileSync(path, content, { mode: 0o600 });
    return path;
  }

  url(path) {
    return new URL(path, this.backend.url).href;
  }

  close() {
    return this.backend.close();
  }
}
