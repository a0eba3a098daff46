// Recovery must not skip an app's login unnoticed: a worker warns of that, and the manual's examples keep the middleware.
import test from "node:test";
import assert from "node:assert/strict";
import { readFileSync, readdirSync } from "node:fs";
import { withWorkers } from "./support/harness.mjs";
import { RECOVERED } from "./support/moves.mjs";

const warnings = (worker) => worker.lines("moim: recovery skips").length;

test(
  "a worker warns once if recovery would skip middleware",
  withWorkers({ nodes: 1 }, async ({ app, scenario }) => {
    for (const [when, recovery, atStart, later] of [
      ["start", {}, 1, 1],
      ["start of a pattern", {}, 1, 1],
      ["later", {}, 0, 1],
      ["never", {}, 0, 0],
      ["start", undefined, 0, 0],
    ]) {
      await scenario(`middleware: ${when}; recovery: ${JSON.stringify(recovery)}`, async () => {
        const worker = await app.start("middleware", { when, recovery });
        assert.equal(warnings(worker), atStart);
        await (await app.connect()).request("configure");
        assert.equal(warnings(worker), later);
      });
    }

    await scenario("the advice ends the warning, and keeps the login through a deploy", async () => {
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
