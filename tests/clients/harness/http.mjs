// One HTTP request with full control over its headers (`fetch` always sets Host itself).
import { request } from "node:http";
import { secretsIn } from "./secrets.mjs";

export function http(port, path, { host = "127.0.0.1", method = "GET", headers = {}, body, timeout = 20_000 } = {}) {
  return new Promise((resolve, reject) => {
    const payload = body === undefined ? undefined : JSON.stringify(body);
    const type = payload === undefined ? {} : { "content-type": "application/json" };
    const req = request({ host, port, path, method, agent: false, headers: { ...type, ...headers } }, (res) => {
      let text = "";
      res.setEncoding("utf8");
      res.on("data", (data) => (text += data));
      res.on("error", reject);
      res.on("end", () => {
        if (path.startsWith("/socket.io/")) secretsIn(text);
        resolve({ status: res.statusCode, headers: res.headers, text, json: parsed(text) });
      });
    });
    req.setTimeout(timeout, () => req.destroy(new Error(`${method} ${path}: no answer in ${timeout} ms`)));
    req.on("error", reject);
    req.end(payload);
  });
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}
