// The configurations from which a trial begins. The last item of each list is one on which some client depends, because a derived
// change removes that item.
import { newWebhookSecret } from "../../harness/signed_backend.mjs";

export const ORIGINS = ["https://chat.example", "https://partner.example"];
export const ISSUERS = ["https://login.example", "https://login.partner.example"];
export const AUDIENCES = ["chat", "partner"];

const CHAT = {
  namespaces: ["/chat", "/staff", "/second"],
  origins: ORIGINS,
  "trusted-proxies": ["127.0.0.1"],
  relay: ["cursor"],
  can: ["receipts", "read", "react"],
  "rights.namespaces": ["/chat", "/second"],
  "rights.rooms": ["lobby", "desk-*"],
  "rights.read": ["news"],
  "hook.timeout": "1m",
};

const tokens = ({ keys }) => ({
  ...CHAT,
  auth: "jwt",
  "jwt.keys": keys.map(({ file }) => file),
  "jwt.issuer": ISSUERS,
  "jwt.audience": AUDIENCES,
  "jwt.leeway": "2h",
  "jwt.guests": true,
});

/// Each is a function of the `Services` and the node that returns settings.
export const BASES = {
  tokens,
  hook: (services) => ({ ...CHAT, auth: "hook", "hook.url": services.url("/hook") }),
  /// With a backend, a webhook and a worker.
  application: (services) => ({
    ...tokens(services),
    "backend.url": services.url("/events"),
    "backend.check": ["edit", "react"],
    "backend.forward": ["search"],
    "backend.secret-file": [services.file(newWebhookSecret())],
    "webhook.url": services.url("/events"),
    "webhook.events": ["deleted", "edited"],
    "workers.namespaces": ["/unused", "/"],
  }),
  /// With credentials on the admin and peer ports. It has no worker, because that would have to follow the admin port.
  secured: (services, node) => ({
    ...tokens(services),
    ...services.certificates["admin-tls"],
    ...services.certificates["peer-tls"],
    "peer-tls.ca": services.operator.ca,
    "admin-tokens-file": services.operatorsFile,
    "cluster-secret-file": [services.file(newWebhookSecret())],
    join: [node.settings.peer],
    expect: 1,
  }),
};
