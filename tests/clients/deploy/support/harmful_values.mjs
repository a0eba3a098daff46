// For every setting, a value that keeps users from connecting or writing, or the reason why there is none.
//
// A harmful row has these fields:
//   fixture    options of `withDeployment`
//   value      the wrong value, or a function of the fixture and the node that returns it
//   settings   returns the wrong settings of a node, if the value needs others beside it
import { writeFileSync } from "node:fs";
import { setTimeout } from "node:timers/promises";
import { freePort } from "../../harness/ports.mjs";
import { newSecret } from "../../harness/tokens.mjs";
import { ALLOW, newWebhookSecret, refusal } from "../../harness/signed_backend.mjs";
import { Authority } from "./certificates.mjs";
import { address } from "./deployment.mjs";

const NOT_FOR_CLIENTS = "it concerns only operators";
const ONLY_AT_FIRST_START = "a member of a cluster does not use it";
const ONLY_OPTIONAL_FEATURES = "connecting and writing do not depend on it";
const ONLY_RECOVERY = "a client that cannot recover gets a new session";
const ONLY_HISTORY = "it deletes old messages and refuses none; store/history_grace.test.mjs covers that";
const ONLY_WEBHOOK = "the webhook runs after a message is stored";
const ONLY_DRAIN = "it changes only how fast clients move";
const ONLY_THROTTLES = "its lowest value slows a client down, and still lets it write";
const ONLY_WORKERS = "a client that exceeds it reconnects";

const HOOK = { auth: "hook" };
const freeAddress = async () => address(await freePort());

function file({ deployment }, name, text) {
  writeFileSync(deployment.file(name), text, { mode: 0o600 });
  return deployment.file(name);
}

const clientCertificate = ({ deployment }, node) => deployment.authority.issue(node, "tls");
const otherAuthority = (given) => (given.otherAuthority ??= new Authority(given.deployment.folder, "other"));
const secretOf = (given, create) => (given.secretFile ??= file(given, "next.secret", create()));

/// A fixture whose users depend on a claim of their tokens, because the setting `right` gives them nothing.
const claimFixture = (claims, right, value) => ({
  customize: (services) => (services.claims = claims),
  settings: () => ({ [right]: value }),
});

export const HARMFUL_VALUES = {
  name: { value: "same" },
  data: { value: (_, node) => `${node.data}-empty` },
  client: { value: freeAddress },
  admin: NOT_FOR_CLIENTS,
  "advertise-admin": NOT_FOR_CLIENTS,
  "admin-tokens-file": NOT_FOR_CLIENTS,
  peer: { value: (_, node) => node.settings.admin },
  "advertise-peer": { value: freeAddress },
  join: ONLY_AT_FIRST_START,
  expect: ONLY_AT_FIRST_START,
  "cluster-secret-file": { value: (given) => [secretOf(given, newSecret)] },
  auth: {
    fixture: HOOK,
    settings: ({ services }) => ({ auth: "jwt", "jwt.keys": [services.key.file], "hook.url": undefined }),
  },
  path: { fixture: { settings: () => ({ path: "/api/ws" }) }, value: "/api/wss" },
  namespaces: { value: ["/chat"] },
  origins: { value: ["https://chat.exampel"] },
  "trusted-proxies": {
    // The page has the server's own origin, which only a trusted balancer can show.
    fixture: {
      ...HOOK,
      customize: (services) => (services.clientHeaders["x-forwarded-host"] = "chat.example"),
      settings: () => ({ origins: undefined }),
    },
    value: ["127.0.0.2"],
  },
  "forwarded-header": "it decides only which address counts against a limit",
  "proxy-protocol": { value: true },
  relay: ONLY_OPTIONAL_FEATURES,
  can: ONLY_OPTIONAL_FEATURES,
  "user-info": ONLY_OPTIONAL_FEATURES,
  "text-type": {
    fixture: { customize: (services) => (services.text = { body: "hello" }), settings: () => ({ "text-type": "any" }) },
    value: "string",
  },
  "tls.cert": { settings: clientCertificate },
  "tls.key": {
    settings: (given, node) => ({ ...clientCertificate(given, node), "tls.key": node.settings["peer-tls.key"] }),
  },
  "admin-tls.cert": NOT_FOR_CLIENTS,
  "admin-tls.key": NOT_FOR_CLIENTS,
  "peer-tls.cert": { settings: (given, node) => otherAuthority(given).issue(node, "peer-tls") },
  "peer-tls.key": { value: (_, node) => node.settings["admin-tls.key"] },
  "peer-tls.ca": { value: (given) => otherAuthority(given).cert },
  "peer-tls.names": { value: ["other.example"] },
  "jwt.keys": { value: ({ services }) => [services.foreignKey.file] },
  "jwt.plain-http": "a node does not start with a key URL that needs it",
  "jwt.issuer": { value: ["https://login.exampel"] },
  "jwt.audience": { value: ["chat"] },
  "jwt.leeway": "it concerns only tokens that are about to expire",
  "jwt.user-claim": { value: "username" },
  "jwt.rooms-claim": { fixture: claimFixture({ rooms: ["*"] }, "rights.rooms", []), value: "roms" },
  "jwt.read-claim": "it gives no right to write",
  "jwt.namespaces-claim": {
    fixture: claimFixture({ namespaces: ["/"] }, "rights.namespaces", ["/other"]),
    value: "namespace",
  },
  "jwt.guests": {
    fixture: { customize: (services) => (services.credentials = () => ({})), settings: () => ({ "jwt.guests": true }) },
    value: false,
  },
  "hook.url": {
    // The backend of another environment knows none of the users. All sessions are younger than `hook.keep`.
    fixture: {
      ...HOOK,
      customize({ hook }) {
        const { answer } = hook;
        hook.answer = (request) => (request.path.endsWith("/staging") ? { status: 401, body: {} } : answer(request));
      },
    },
    value: ({ services }) => `${services.hook.url}/staging`,
  },
  "hook.headers": {
    fixture: {
      ...HOOK,
      customize({ hook, clientHeaders }) {
        const { answer } = hook;
        clientHeaders.cookie = "login=1";
        hook.answer = (request) => (request.headers.cookie ? answer(request) : { status: 401, body: {} });
      },
    },
    value: ["authorization"],
  },
  "hook.timeout": {
    fixture: { customize: ({ backend }) => (backend.check = () => setTimeout(300, ALLOW)) },
    value: "100ms",
  },
  "hook.keep": "without a cached response, the backend is asked",
  "rights.namespaces": { value: ["/chat"] },
  "rights.rooms": { value: ["lobby"] },
  "rights.read": "it gives no right to write",
  "session.ttl": ONLY_RECOVERY,
  "node.timeout": "it matters only while a node does not respond",
  "node.isolation": "it matters only while a node has no leader",
  "node.replace-after": "it matters only while a node is down",
  "drain.delay": ONLY_DRAIN,
  "drain.window": ONLY_DRAIN,
  "drain.deadline": ONLY_DRAIN,
  "history.size": ONLY_HISTORY,
  "history.ttl": ONLY_HISTORY,
  "history.bytes": ONLY_HISTORY,
  "node.take-votes": "it only moves votes; cluster/vote_transfer.test.mjs covers that",
  "history.grace": ONLY_HISTORY,
  "replay.limit": ONLY_RECOVERY,
  "replay.bytes": ONLY_RECOVERY,
  "mid.window": ONLY_OPTIONAL_FEATURES,
  "mid.per-user": ONLY_OPTIONAL_FEATURES,
  "presence.grace": ONLY_OPTIONAL_FEATURES,
  "presence.limit": ONLY_OPTIONAL_FEATURES,
  "ping.interval": "a client that a balancer disconnects as idle recovers",
  "ping.timeout": "a client that misses a ping recovers",
  "limits.text": { value: "1KiB" },
  "limits.packet": {
    // The token alone is larger than a packet.
    fixture: {
      customize: (services) => Object.assign(services, { claims: { groups: "x".repeat(1000) }, text: "hello" }),
      settings: () => ({ "limits.text": "512B" }),
    },
    value: "1KiB",
  },
  "limits.rooms-per-user": "members keep their rooms, and each user may have one",
  "limits.sessions-per-user": ONLY_RECOVERY,
  "limits.connections-per-user": "each user may have one connection",
  "limits.connections": { value: 1 },
  "limits.connections-per-address": "each address may have one connection",
  "limits.handshakes": ONLY_THROTTLES,
  "limits.events": ONLY_THROTTLES,
  "limits.bytes": ONLY_THROTTLES,
  "limits.history-per-user": ONLY_THROTTLES,
  "limits.idle": "it closes only connections without a session",
  "limits.queue-bytes": "its lowest value holds a message",
  "disk.warn": NOT_FOR_CLIENTS,
  "disk.stop":
    "it depends on the disk, and a node that refuses clients for it is not ready; reload.test.mjs covers that",
  "log.filter": NOT_FOR_CLIENTS,
  "log.format": NOT_FOR_CLIENTS,
  "backend.url": {
    fixture: {
      customize: ({ backend }) =>
        (backend.check = (_, { host }) => (host.startsWith("localhost") ? refusal("forbidden") : ALLOW)),
    },
    value: ({ services }) => services.backend.url.replace("127.0.0.1", "localhost"),
  },
  "backend.check": {
    fixture: {
      customize: ({ backend }) => (backend.check = () => refusal("not_found")),
      settings: () => ({ "backend.check": ["edit"] }),
    },
    value: ["edit", "react", "message"],
  },
  "backend.forward": "it cannot name an event of the chat",
  "backend.secret-file": { value: (given) => [secretOf(given, newWebhookSecret)] },
  "backend.headers-file": {
    fixture: {
      customize: ({ backend }) => (backend.check = (_, { authorization }) => (authorization ? ALLOW : [401, ""])),
      settings: (_, deployment) => ({
        "backend.headers-file": file({ deployment }, "headers", "Authorization: Bearer moim"),
      }),
    },
    value: undefined,
  },
  "webhook.url": ONLY_WEBHOOK,
  "webhook.events": ONLY_WEBHOOK,
  "webhook.timeout": ONLY_WEBHOOK,
  "webhook.backlog": ONLY_WEBHOOK,
  "webhook.headers-file": ONLY_WEBHOOK,
  "workers.namespaces": { value: ["*"] },
  "workers.timeout": ONLY_WORKERS,
  "workers.backlog": ONLY_WORKERS,
};

/// The wrong settings of one node, for the row of the setting `name`.
export async function harmfulSettings(name, given, node) {
  const { settings, value } = HARMFUL_VALUES[name];
  if (settings) return settings(given, node);
  return { [name]: typeof value === "function" ? await value(given, node) : value };
}
