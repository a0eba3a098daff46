// The backend of a team, as `hook.url` names it: it says who a client is, or fails as real backends do.
import { createServer } from "node:http";
import { freePort } from "./ports.mjs";

export class Backend {
  questions = [];
  /// Called with each question. It returns `{ status, body, headers }`, or nothing for a backend that never answers.
  answer = ({ auth }) => ({ status: 200, body: { user: auth?.name } });

  static async start() {
    const backend = new Backend();
    backend.port = await freePort();
    backend.url = `http://127.0.0.1:${backend.port}/who`;
    await backend.open();
    return backend;
  }

  async open() {
    this.server = createServer(async (request, response) => {
      let text = "";
      for await (const part of request) text += part;
      // Firewalls have this rule.
      if (!request.headers["user-agent"]) return response.writeHead(403).end("no user agent");
      const question = { path: request.url, method: request.method, ...JSON.parse(text || "{}") };
      this.questions.push(question);
      const answer = await this.answer(question);
      if (!answer) return;
      const { status, body, headers = {} } = answer;
      response.writeHead(status, headers).end(typeof body === "string" ? body : JSON.stringify(body));
    });
    await new Promise((resolve) => this.server.listen(this.port, "127.0.0.1", resolve));
  }

  /// Goes away, as in a deploy that does not overlap. `open` brings it back.
  async close() {
    this.server.closeAllConnections();
    await new Promise((resolve) => this.server.close(resolve));
  }
}
