// The application's services around a cluster: the login service with its keys, the auth hook, and the backend.
import { generateKeyPairSync } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { Backend } from "../../harness/backend.mjs";
import { freePort } from "../../harness/ports.mjs";
import { SignedBackend } from "../../harness/signed_backend.mjs";
import { token } from "../../harness/tokens.mjs";

export const ISSUER = "https://login.example";
/// What a node needs for tokens, apart from the keys.
export const JWT = { auth: "jwt", "jwt.issuer": [ISSUER], "rights.rooms": ["*"] };
export const ORIGIN = "https://chat.example";

/// A URL at which nothing listens.
export const deadUrl = async () => `http://127.0.0.1:${await freePort()}/`;

/// A key pair whose public key is in `file`, as a JWKS.
export class SigningKey {
  constructor(folder, name) {
    const { publicKey, privateKey } = generateKeyPairSync("ec", { namedCurve: "P-256" });
    this.privateKey = privateKey;
    this.jwks = { keys: [{ ...publicKey.export({ format: "jwk" }), alg: "ES256" }] };
    this.file = join(folder, `${name}.json`);
    writeFileSync(this.file, JSON.stringify(this.jwks));
  }

  sign(user, claims) {
    return token(this.privateKey, { sub: user, iss: ISSUER, ...claims }, { alg: "ES256" });
  }
}

export class Services {
  /// What the application's clients send: further claims of their tokens, headers, and the text of their messages.
  claims = {};
  clientHeaders = { origin: ORIGIN };
  text = "A line of chat. ".repeat(128);

  /// `auth` is "key file", "key URL" or "hook". `backend: false` leaves out the settings that early releases refuse.
  /// `customize` may change the services before any client uses them.
  static async start(folder, { auth = "key file", backend = true, customize }) {
    const services = Object.assign(new Services(), { auth, usesBackend: backend });
    services.key = new SigningKey(folder, "login");
    services.foreignKey = new SigningKey(folder, "foreign");
    services.keyServer = await Backend.start();
    services.keyServer.answer = () => ({ status: 200, body: services.key.jwks });
    services.hook = await Backend.start();
    services.backend = await SignedBackend.start(folder);
    customize?.(services);
    return services;
  }

  /// Settings with which a node uses these services.
  get settings() {
    const auth = {
      "key file": { ...JWT, "jwt.keys": [this.key.file] },
      "key URL": { ...JWT, "jwt.keys": [this.keyServer.url], "jwt.plain-http": true },
      hook: { auth: "hook", "hook.url": this.hook.url, "rights.rooms": ["*"] },
    };
    const backend = {
      "backend.url": this.backend.url,
      "backend.check": ["message", "react"],
      "backend.secret-file": [this.backend.secretFile],
    };
    return { origins: [ORIGIN], ...auth[this.auth], ...(this.usesBackend && backend) };
  }

  /// The `auth` of a client of this user.
  credentials(user) {
    return this.auth === "hook" ? { name: user } : { token: this.key.sign(user, this.claims) };
  }

  async close() {
    this.backend.close();
    await Promise.all([this.keyServer.close(), this.hook.close()]);
  }
}
