// The front page of the library (src/lib.rs), followed outside the checkout: its line for Cargo.toml and its program, word for
// word, beside a link to this checkout. The program uses the documented ports, so this runs only with MOIM_TEST_DEV=1.
import test from "node:test";
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { Client, closeAll } from "../harness/client.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { eventually, within } from "../harness/wait.mjs";

const ROOT = join(dirname(fileURLToPath(import.meta.url)), "..", "..", "..");
test.after(closeAll);

/// The front page's line for Cargo.toml, its program, and the address to which its clients connect.
function page() {
  const text = readFileSync(join(ROOT, "src", "lib.rs"), "utf8").replaceAll(/^\/\/! ?/gm, "");
  const block = (language) => text.match(new RegExp(`\`\`\`${language}\n(.*?)\`\`\``, "s"))[1];
  const [, url, ns] = text.match(/`io\("(http:\/\/[^/]+)(.*?)"\)`/);
  return { dependency: block("toml"), program: block("no_run"), url, ns };
}

/// Builds a project in `folder` and returns its program. Like any application, it lacks moim's lock file, and gets the
/// newest dependencies. The profile is that of this repository, so that cargo reuses from `target` those that have not
/// changed.
function build(folder, { dependency, program }) {
  const manifest = join(folder, "Cargo.toml");
  mkdirSync(join(folder, "src"), { recursive: true });
  writeFileSync(manifest, `[package]\nname = "outside"\nedition = "2024"\n\n[dependencies]\n${dependency}`);
  writeFileSync(join(folder, "src", "main.rs"), program);
  // -vv makes cargo print the compiler's warnings in dependencies, too.
  const args = ["build", "-vv", "--message-format=json", "--manifest-path", manifest, "--target-dir", join(ROOT, "target")];
  const env = { ...process.env, CARGO_PROFILE_DEV_DEBUG: "line-tables-only" };
  const { status, stdout, stderr } = spawnSync("cargo", args, { cwd: ROOT, env, encoding: "utf8", maxBuffer: 2 ** 28 });
  const messages = stdout.split("\n").filter((text) => text.startsWith("{")).map((text) => JSON.parse(text));
  const own = messages.filter(({ reason, package_id: id }) => reason === "compiler-message" && /^path\+/.test(id));
  assert.deepEqual(own.map(({ message }) => message.rendered), []);
  assert.equal(status, 0, stderr.slice(-4000));
  return messages.find(({ executable }) => executable).executable;
}

const skip = process.env.MOIM_TEST_DEV === "1" ? false : "uses the documented ports: set MOIM_TEST_DEV=1";
test("the library's front page leads to a working server", { skip }, async (t) => {
  const { url, ns, ...project } = page();
  const folder = mkdtempSync(join(tmpdir(), "moim-outside-"));
  t.after(() => rmSync(folder, { recursive: true, force: true }));
  symlinkSync(ROOT, join(folder, "moim"));
  const program = build(join(folder, "outside"), project);

  const env = Object.fromEntries(Object.entries(process.env).filter(([key]) => !key.startsWith("MOIM_")));
  const logFile = join(folder, "log");
  const server = spawnGuarded(program, [], { cwd: folder, env, logFile });
  t.after(() => server.kill("SIGKILL"));
  const said = () => readFileSync(logFile, "utf8");
  const { port } = new URL(url);
  await eventually("it is ready", async () => {
    assert.ok(server.running, said());
    return (await http(port, "/readyz")).status === 200;
  });
  const [ada, bob] = [await Client.ready(url, { ns }), await Client.ready(url, { ns })];
  ada.socket.emit("move", "e4");
  assert.deepEqual(await bob.next("moved"), ["e4"]);
  assert.deepEqual(ada.events("moved"), []);
  server.kill("SIGINT");
  assert.deepEqual(await within(20_000, "it has ended", server.exit), { code: 0, signal: null }, said());
});
