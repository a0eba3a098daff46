// The route with which an app gives its users their tokens, and which fails as real ones do.
import { once } from "node:events";
import { writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { join } from "node:path";
import { newSecret, token } from "./tokens.mjs";

export class TokenRoute {
  /** The user of each request, who is named in its path. */
  requests = [];
  lifetimeSeconds = 3600;
  /** Called with each user. Returns `[status, body]`, or nothing to respond with a token. */
  override = () => {};

  /** Starts the route, and a cluster that accepts its tokens. */
  static async start(cluster, cleanup) {
    const route = new TokenRoute();
    route.keyFile = cluster.settings["jwt.keys"] = join(cluster.folder, "key");
    route.replaceKey();
    const server = createServer((request, response) => {
      const user = request.url.slice(1);
      route.requests.push(user);
      const [status, body] = route.override(user) ?? [200, `${route.tokenOf(user)}\n`];
      response.writeHead(status).end(body);
    });
    await once(server.listen(0, "127.0.0.1"), "listening");
    cleanup(() => server.close().closeAllConnections());
    route.url = `http://127.0.0.1:${server.address().port}`;
    cluster.auth = "jwt";
    for (const node of cluster.nodes) node.start();
    await cluster.allReady();
    return route;
  }

  replaceKey() {
    this.key = newSecret();
    writeFileSync(this.keyFile, this.key, { mode: 0o600 });
  }

  tokenOf(user, claims) {
    return token(this.key, {
      sub: user,
      rooms: ["*"],
      exp: Math.ceil(Date.now() / 1000) + this.lifetimeSeconds,
      ...claims,
    });
  }

  fetch(user) {
    return fetch(`${this.url}/${user}`);
  }

  requestsOf(user) {
    return this.requests.filter((each) => each === user).length;
  }
}
