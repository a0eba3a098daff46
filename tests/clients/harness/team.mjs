// A cluster with tokens and every ability, for tests of mutes, profiles and hidden histories.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CAN_ALL } from "./chat.mjs";
import { Client } from "./client.mjs";
import { withCluster } from "./cluster.mjs";
import { change } from "./export.mjs";
import { newSecret, token } from "./tokens.mjs";

const HOUR_S = 3600;

/// Adds `post`, which changes something on the first node, and `login`, which connects a user to the last one.
export const withTeam = ({ nodes = 1, settings = {} }, body) =>
  async function (t) {
    const folder = mkdtempSync(join(tmpdir(), "moim-test-team-"));
    t.after(() => rmSync(folder, { recursive: true }));
    const [secret, keys] = [newSecret(), join(folder, "jwt.secret")];
    writeFileSync(keys, secret, { mode: 0o600 });
    const all = { ...CAN_ALL, "jwt.keys": keys, relay: "cursor", ...settings };
    await withCluster({ nodes, auth: "jwt", settings: all }, (context) => {
      const { cluster } = context;
      const tokenOf = (sub, claims) => token(secret, { sub, exp: Math.floor(Date.now() / 1000) + HOUR_S, ...claims });
      const login = (user, claims) =>
        Client.ready(cluster.nodes.at(-1).url, { user, auth: { token: tokenOf(user, claims) } });
      const post = (path, body, method) => change(cluster.nodes[0], path, body, method);
      return body({ ...context, login, post, tokenOf, settings: all });
    })(t);
  };

/// Runs `action` while the client has no connection, and waits until it has received its replay.
export async function whileAway(client, action) {
  const readies = client.readies.length;
  client.manager.reconnection(false);
  await new Promise((resolve) => client.socket.once("disconnect", resolve).io.engine.close());
  await action();
  client.manager.reconnection(true);
  client.socket.connect();
  await client.waitReady(readies + 1);
  if (!client.socket.recovered) throw new Error(`${client.user} has not recovered`);
  await client.ok("rooms");
}
