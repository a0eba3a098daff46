// The clients that connect before a change. They reconnect only when a trial says so, one after another, so that limits which
// admit only some of them give the same result each time.
import assert from "node:assert/strict";
import { Client } from "../../harness/client.mjs";
import { token } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";
import { AUDIENCES, ISSUERS, ORIGINS } from "./bases.mjs";

export const CONNECTED = "connected";
const HOUR_SECONDS = 3600;

/// A `partner` has the second key, issuer, audience and origin, sends its token in a header, and depends on the leeway.
const CHAT_CLIENTS = [
  { name: "ada", user: "ada" },
  { name: "ada-tab", user: "ada", transport: "polling" },
  { name: "guest" },
  { name: "partner", user: "bob", partner: true },
  { name: "partner-polling", user: "bea", partner: true, transport: "polling" },
  { name: "second", user: "cyd", ns: "/second" },
  {
    name: "staff",
    user: "eve",
    ns: "/staff",
    rights: { namespaces: ["/staff"], rooms: ["lobby", "desk-*", "staff"], read: ["news", "board"] },
  },
];
const WORKER_CLIENTS = [
  { name: "worker", ns: "/", ofWorker: true },
  { name: "worker-polling", ns: "/", ofWorker: true, transport: "polling" },
];

function tokenOf({ user, partner, rights }, { keys }) {
  const nth = partner ? 1 : 0;
  const exp = Math.floor(Date.now() / 1000) + (partner ? -HOUR_SECONDS : HOUR_SECONDS);
  return token(keys[nth].key, {
    sub: user,
    iss: ISSUERS[nth],
    aud: AUDIENCES[nth],
    exp,
    profile: `about ${user}`,
    ...rights,
  });
}

class EarlierClient extends Client {
  /// Number of connections that have ended.
  closes = 0;

  constructor(url, description, address, services) {
    const { name, user, partner, ofWorker, ns = "/chat", transport = "websocket" } = description;
    const token = user && tokenOf(description, services);
    const extraHeaders = {
      origin: ORIGINS[partner ? 1 : 0],
      "x-forwarded-for": address,
      ...(partner && { authorization: `Bearer ${token}` }),
    };
    const options = {
      transports: [transport],
      extraHeaders,
      autoConnect: false,
      reconnection: false,
      rejectUnauthorized: false,
    };
    super(url, { user, ns, auth: partner ? { user } : { user, token }, ...options });
    Object.assign(this, { name, ofWorker });
    this.manager.on("close", () => (this.closes += 1));
  }

  /// Makes one attempt to connect to `url`, and keeps the result in `admission`.
  async attempt(url) {
    assert.ok(!this.socket.connected, `${this.name} has lost its connection, but got no "disconnect"`);
    const {
      closes,
      readies: { length: readies },
      log: { length: logged },
    } = this;
    let error;
    this.manager.uri = url;
    this.socket.once("connect_error", (each) => (error = each)).connect();
    this.manager.engine.once("handshake", ({ pingInterval, pingTimeout, maxPayload }) => {
      this.handshake = { pingInterval, pingTimeout, maxPayload };
    });
    const isAdmitted = () => (this.ofWorker ? this.socket.connected : this.readies.length > readies);
    await eventually(`${this.name} is admitted or refused`, () => isAdmitted() || error || this.closes > closes, {
      every: 2,
    });
    const code = this.log.slice(logged).find(({ event }) => event === "moim:error")?.args[0].code;
    const refusal =
      error && error.type !== "TransportError" ? `${error.message}: ${error.data?.reason}` : (code ?? "no connection");
    this.admission = isAdmitted() ? CONNECTED : refusal;
  }
}

/// The clients of a trial, which have not connected yet. Each two share an address, which only their header names.
export function createAudience(url, services, { hasWorker }) {
  const descriptions = [...CHAT_CLIENTS, ...(hasWorker ? WORKER_CLIENTS : [])];
  return descriptions.map(
    (description, nth) => new EarlierClient(url, description, `203.0.113.${1 + (nth >> 1)}`, services),
  );
}
