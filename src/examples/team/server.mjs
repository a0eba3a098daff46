// The backend of a team chat: it logs users in, and changes rooms through moim's admin API. No message passes through it.
// The guide is src/docs/chat/team-chat.md in moim's repository.
import { createHmac } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";

const { PORT = 8080, MOIM_URL = "http://127.0.0.1:3000", MOIM_ADMIN_TOKEN = "" } = process.env;
const NODES = (process.env.MOIM_NODES ?? "127.0.0.1:3101,127.0.0.1:3102,127.0.0.1:3103").split(",");
const SECRET = readFileSync("jwt.secret", "utf8").trim();

/** @typedef {{ id: string, name: string, tenant: string, isModerator?: boolean }} User */
/** Stands for your database. @type {User[]} */
const USERS = [
  { id: "ada", name: "Ada Lovelace", tenant: "acme", isModerator: true },
  { id: "bob", name: "Bob Kahn", tenant: "acme" },
  { id: "zoe", name: "Zoe Chen", tenant: "globex", isModerator: true },
];

/**
 * Sends a request about a tenant to the first node that can serve it. Every request here is safe to repeat.
 * @param {string} tenant @param {string} path @param {object} [body] @param {Record<string, string>} [headers]
 */
async function admin(tenant, path, body, headers) {
  for (const node of NODES) {
    const response = await fetch(`http://${node}/v1${path}?ns=/t/${tenant}`, {
      method: body ? "POST" : "GET",
      headers: { authorization: `Bearer ${MOIM_ADMIN_TOKEN}`, ...headers },
      body: JSON.stringify(body),
      signal: AbortSignal.timeout(10_000),
    }).catch(() => null);
    if (!response || response.status === 503) continue;
    if (response.ok || response.status === 412) return response;
    throw new Error(await response.text());
  }
  throw new Error("no node is available");
}

/** @param {User} user */
function createToken({ id, tenant }) {
  const iat = Math.floor(Date.now() / 1000);
  const claims = { sub: id, iat, exp: iat + 3600, namespaces: [`/t/${tenant}`], rooms: [] };
  const encode = (/** @type {object} */ part) => Buffer.from(JSON.stringify(part)).toString("base64url");
  const signed = `${encode({ alg: "HS256" })}.${encode(claims)}`;
  return `${signed}.${createHmac("sha256", SECRET).update(signed).digest("base64url")}`;
}

/** Stands for your sign-up. It runs once for each user, so that a restart undoes no removal. @param {User} user */
async function addUser({ id, name, tenant, isModerator }) {
  const { info } = /** @type {any} */ (await (await admin(tenant, `/users/${id}/profile`)).json());
  if (info) return;
  await admin(tenant, `/users/${id}/join`, { room: "general" });
  await admin(tenant, `/users/${id}/join`, { room: "news", muted: !isModerator });
  if (isModerator) {
    await admin(tenant, "/rooms/hr/settings", { history: "joined" });
    await admin(tenant, `/users/${id}/join`, { room: "hr" });
  }
  await admin(tenant, `/users/${id}/profile`, { info: { name } });
}

/** @type {Record<string, (tenant: string, room: string, target: string) => Promise<unknown>>} */
const MODERATION = {
  "/invite": (tenant, room, user) =>
    admin(tenant, `/users/${encodeURIComponent(user)}/join`, { room, muted: room === "news" }),
  "/mute": (tenant, room, user) => admin(tenant, `/users/${encodeURIComponent(user)}/mute`, { room, for: "10m" }),
  async "/pin"(tenant, room, id) {
    const path = `/rooms/${encodeURIComponent(room)}/data`;
    for (;;) {
      const { data, etag } = /** @type {any} */ (await (await admin(tenant, path)).json());
      const pins = [...new Set([...(data?.pins ?? []), id])].slice(-100);
      if ((await admin(tenant, path, { data: { ...data, pins } }, { "if-match": etag })).ok) return;
    }
  },
};

/** @param {import("node:http").IncomingMessage} request @returns {Promise<[number, string, string?]>} */
async function respond(request) {
  const { pathname, searchParams } = new URL(request.url ?? "/", "http://localhost");
  // Anyone can claim any user here. Read your own session cookie instead.
  const user = USERS.find(({ id }) => id === searchParams.get("user"));
  if (!user) return [401, "Log in by adding ?user=ada, ?user=bob or ?user=zoe to the address."];
  if (pathname === "/token") return [200, createToken(user)];
  if (pathname === "/") {
    const page = readFileSync(new URL("index.html", import.meta.url), "utf8");
    return [200, page.replaceAll("{{moim}}", MOIM_URL).replaceAll("{{tenant}}", user.tenant), "text/html"];
  }
  if (request.method !== "POST" || !Object.hasOwn(MODERATION, pathname)) return [404, "There is no such page."];
  if (!user.isModerator) return [403, "Only moderators can do this."];
  await MODERATION[pathname](user.tenant, searchParams.get("room") ?? "", searchParams.get("target") ?? "");
  return [200, ""];
}

for (const user of USERS) await addUser(user);
createServer(async (request, response) => {
  const [status, body, type = "text/plain"] = await respond(request).catch(
    (error) => /** @type {[number, string]} */ ([502, error.message]),
  );
  response.writeHead(status, { "content-type": `${type}; charset=utf-8` }).end(body);
}).listen(Number(PORT), "127.0.0.1", () => console.log(`Open http://127.0.0.1:${PORT}/?user=ada`));
