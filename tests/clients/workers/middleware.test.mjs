// Recovery must not skip an app's login: such a worker does not start, and the manual's examples keep the middleware.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { withWorkers } from "./support/harness.mjs";
import { RECOVERED } from "./support/moves.mjs";

const warnings = (worker) => worker.lines("moim: recovery would skip").length;

test(
  "recovery never skips middleware",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    for (const when of ["start", "start of a pattern", "after moim"]) {
      await scenario(`a worker that adds middleware at "${when}" does not start, and the old one serves`, async () => {
        await app.start("middleware", { when, recovery: { skipMiddlewares: false } });
        const client = await app.connect();
        const next = await app.spawn("middleware", { when, recovery: {} });
        await next.exited(1);
        assert.match(next.log(), /recovery would skip.*skipMiddlewares: false/);
        await client.request("who");
        assert.deepEqual(client.history, ["new"]);
      });
    }

    await scenario("a worker without middleware or without recovery starts", async () => {
      for (const [when, recovery] of [["never", {}], ["start"]]) {
        assert.equal(warnings(await app.start("middleware", { when, recovery })), 0);
      }
    });

    await scenario("a worker that has clients runs the middleware that it adds later", async () => {
      const worker = await app.start("middleware", { when: "later", recovery: {} });
      const client = await app.connect("/", { auth: { user: "ada" } });
      await client.request("configure");
      await client.drop();
      await client.reconnect();
      await client.hasHistory(...RECOVERED);
      assert.deepEqual([await client.request("who"), warnings(worker)], ["ada", 1]);
    });

    await scenario("the advice keeps the login through a deploy", async () => {
      const old = await app.start("middleware", { when: "start", recovery: { skipMiddlewares: false } });
      const client = await app.connect("/", { auth: { user: "ada" } });
      const next = await app.deploy(old);
      await client.hasHistory(...RECOVERED);
      assert.deepEqual([await client.request("who"), warnings(old), warnings(next)], ["ada", 0, 0]);
    });
  }),
);

test("every example that enables recovery keeps the middleware", () => {
  const root = new URL("../../../", import.meta.url);
  const below = (folder) => readdirSync(new URL(folder, root), { recursive: true }).map((file) => folder + file);
  const files = ["README.md", ...below("src/docs/"), ...below("src/examples/")].filter((file) =>
    /\.(md|m?js)$/.test(file),
  );
  const options = files.flatMap(
    (file) => readFileSync(new URL(file, root), "utf8").match(/connectionStateRecovery: .*/g) ?? [],
  );
  assert.ok(options.length > 0);
  for (const option of options) assert.match(option, /skipMiddlewares: false/);
});
