// What a backend behind a gateway gets: the headers of a file, and the user's `info`.
import test from "node:test";
import assert from "node:assert/strict";
import { renameSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { Backend } from "../harness/backend.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";
import { upgrade } from "../harness/in_place.mjs";
import { newWebhookSecret } from "../harness/signed_backend.mjs";
import { eventually } from "../harness/wait.mjs";

test(
  "headers and info",
  withCluster(
    { nodes: 1, auth: "hook", start: false },
    async ({
      cluster,
      cluster: {
        nodes: [node],
      },
      step,
      cleanup,
    }) => {
      const [backend, seen] = [await Backend.start(), {}];
      cleanup(() => backend.close());
      backend.server.on("request", ({ url, headers }) => (seen[url.split("/").at(-1)] = headers.authorization ?? null));
      backend.answer = ({ type, auth }) => ({
        status: 200,
        body: type ? { ok: true } : { user: auth.name, info: auth.info },
      });
      function save(name, content) {
        writeFileSync(join(cluster.folder, "next"), content);
        renameSync(join(cluster.folder, "next"), join(cluster.folder, name));
        return join(cluster.folder, name);
      }
      // The harness fails the test if a log has one of these secrets.
      const [token, nextToken] = [newWebhookSecret(), newWebhookSecret()];
      Object.assign(
        cluster.settings,
        Object.fromEntries(["hook", "backend", "webhook"].map((name) => [`${name}.url`, `${backend.url}/${name}`])),
        {
          "backend.check": "message,react",
          "backend.forward": "search",
          "user-info": "info",
          "hook.timeout": "60s",
          "backend.secret-file": save("secret", newWebhookSecret()),
          "backend.headers-file": save("headers", Buffer.from(`\ufeffAuthorization: ${token}\r\n`, "utf16le")),
        },
      );
      node.start();
      await cluster.allReady();
      const ada = await Client.ready(node.url, {
        auth: { name: "ada", info: { plan: "pro" } },
        transports: ["websocket"],
      });
      await ada.ok("join", "lobby");
      const say = () => ada.ok("message", { room: "lobby", text: "hello", info: "forged" });

      await step(
        "checks and forwarded events have the info of their connection, also after an upgrade in place",
        async () => {
          await say();
          for (const info of [undefined, { plan: "free" }])
            await (await Client.ready(node.url, { auth: { name: "ada", info } })).ok("search", {});
          await upgrade(node);
          await ada.ok("search", {});
          assert.equal(ada.readies.length, 1);
          assert.deepEqual(
            backend.questions.filter(({ event }) => event).map(({ info }) => info),
            [{ plan: "pro" }, undefined, { plan: "free" }, { plan: "pro" }],
          );
        },
      );

      await step("all three addresses get the header, which is reloaded unless it is invalid", async () => {
        await eventually("the webhook", () => "webhook" in seen);
        assert.deepEqual(seen, { hook: token, backend: token, webhook: token });
        save("headers", nextToken);
        await eventually("the warning", async () =>
          /backend.headers-file.*line 1.*stays in use/.test((await http(node.admin, "/v1/cluster")).text),
        );
        await say();
        assert.equal(seen.backend, token);
        save("headers", `Authorization: ${nextToken}`);
        await eventually("the new header", async () => (await say()) && seen.backend === nextToken, { every: 200 });
      });

      await step("a webhook with a file of its own does not get the backend's header", async () => {
        await node.term();
        cluster.settings["webhook.headers-file"] = save("none", "# no headers");
        node.start();
        await ada.waitReady(2);
        await say();
        await eventually("a request without the header", () => seen.webhook === null);
        assert.equal(seen.backend, nextToken);
      });
    },
  ),
);
