// A stock client with its cache and its store, beside its session in the model. It reconnects only when a step says so.
import { Client } from "../../harness/client.mjs";
import { token } from "../../harness/tokens.mjs";
import { Cache } from "./cache.mjs";
import { aString, inAnyOrder, oneOf, show } from "./match.mjs";
import { Session } from "./model.mjs";
import { mayBeLost } from "./replay.mjs";
import { decide } from "./requests.mjs";
import { CheckedStore } from "./store.mjs";
import { rowOf } from "./table.mjs";
import { roomNames } from "./views.mjs";

/// The settings `rights.*`, for guests and for tokens without these claims.
export const DEFAULT_RIGHTS = { rooms: ["lobby", "team-*", "@ada"], read: ["news"] };

const UNCHECKED = ["ready", "moim:offset", "moim:drain"];
const CHANGES = ["join", "leave", "message", "edit", "react", "delete", "read", "block"];

export class Device {
  inbox = [];
  cache = new Cache(this);
  position = ""; // of the last event that was checked
  claims = {};
  session = null;

  /// A guest has no `account`.
  constructor({ verdict, key }, tenant, account, number = "") {
    Object.assign(this, { verdict, key, tenant, account, name: `${tenant.ns}/${account ?? "guest"}${number}` });
  }

  get connected() {
    return this.session?.connected === true;
  }

  get auth() {
    // Each token is newer than the one before, even within a second.
    const exp = Math.floor(Date.now() / 1000) + 86_400 + this.verdict.step;
    return this.account ? { token: token(this.key, { sub: this.account, exp, ...this.claims }) } : {};
  }

  get rights() {
    const { rooms, read, moim_readonly: readonly } = { ...DEFAULT_RIGHTS, ...this.claims };
    return { rooms, read, readonly };
  }

  /// Sets the claims of the tokens from now on.
  useClaims(claims) {
    if (!this.account) return;
    this.verdict.note(`${this.name} takes the token ${show(claims)}`);
    this.claims = claims;
    this.cache.list = null;
    if (this.session) this.session.rights = this.rights;
  }

  async renew(claims) {
    this.useClaims(claims);
    this.verdict.compare("ack of moim:token", this.name, await this.client.request("moim:token", this.auth), {
      ok: true,
      expires: Number.isInteger,
    });
    this.publishInfo();
  }

  publishInfo() {
    if ("info" in this.claims) this.tenant.setInfo(this.account, this.claims.info ?? undefined);
  }

  /// Recovers the session if the device has one.
  async connect(node) {
    const { tenant, verdict, session: former } = this;
    if (former) {
      this.client.manager.uri = node.url; // as a balancer would
      this.client.socket.connect();
    } else {
      this.client = new Client(node.url, { ns: tenant.ns, auth: (give) => give(this.auth), reconnection: false });
      this.client.socket.onAny(
        (event, data, offset) =>
          UNCHECKED.includes(event) || this.inbox.push({ event, data, position: offset?.split(".")[2] }),
      );
      this.cache.listen(this.client.socket);
      this.checkedStore = new CheckedStore(this.client.socket);
    }
    const { user, rooms, recovered } = await this.client.waitReady(this.client.readies.length + 1);
    verdict.note(`${this.name} ${former ? "returns" : "connects"} to ${node.name}: ${show({ user, recovered })}`);
    if (former) verdict.count(`recovered: ${recovered}`);
    if (former && !recovered) {
      if (!mayBeLost(former, this.position)) verdict.fault("session lost without a reason", this.name);
      // A guest was back for a moment under its old name.
      if (!this.account) tenant.setOnline(former.user, true, { optional: true });
      tenant.endSession(former);
    }
    if (!recovered) this.session = new Session(tenant, user, this.rights);
    Object.assign(this.session, { connected: true, node: node.name, leftWhileAway: [] });
    this.recovered = recovered;
    tenant.user(user).guest = !this.account;
    tenant.setOnline(user, true);
    this.publishInfo();
    verdict.compare(
      "ready",
      this.name,
      { user, rooms },
      { user: this.account ?? this.session.user, rooms: inAnyOrder(roomNames(this.session)) },
    );
  }

  /// Closes the client, and forgets its session.
  close() {
    this.client.close();
    this.tenant.endSession(this.session);
    this.session = null;
    this.inbox = [];
  }

  /// Sends a request, applies it to the model, and checks its ack.
  async request(event, payload, { noted = false } = {}) {
    const { verdict, session } = this;
    const { room, codes, accept, possible } = decide(session, event, payload);
    const row = room ? rowOf(session, room).name : "no room";
    const ack = await this.client.request(event, payload);
    const line = `${this.name} ${event} ${show(payload)}`;
    if (noted) verdict.note(`${line} (${row}) → ${ack.error?.code ?? (CHANGES.includes(event) ? show(ack) : "ok")}`);
    verdict.count(`${row}: ${event}`);
    if (!ack.ok) verdict.count(`refusal: ${ack.error.code}`);

    const kind = `ack of ${event} (${row}${session.rights.readonly ? ", read-only" : ""})`;
    if (ack.ok ? codes.length > 0 : codes.length + possible.length === 0) {
      verdict[CHANGES.includes(event) ? "abort" : "fault"](
        kind,
        `${line} got ${show(ack)}, expected ${codes.join(" or ") || "ok"}`,
      );
    } else {
      const refusal = { ok: false, error: { code: oneOf(...codes, ...possible), message: aString, retry: false } };
      verdict.compare(kind, line, ack, ack.ok ? { ok: true, ...accept(ack) } : refusal);
    }
    return ack;
  }
}
