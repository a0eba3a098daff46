// The manual's excerpts of src/examples, the short programs of its guides, and how the examples report a node that fails.
import test from "node:test";
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, readFileSync, readdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { promisify } from "node:util";
import { moim } from "../harness/cli.mjs";
import { Client } from "../harness/client.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { commandOf, commandsOf, copyExamples, exampleText, outputOf, withAdminPorts } from "../harness/examples.mjs";
import { spawnGuarded } from "../harness/guard.mjs";
import { http } from "../harness/http.mjs";
import { codeOf, codeTitled } from "../harness/manual.mjs";
import { freePort } from "../harness/ports.mjs";
import { PATIENCE, eventually } from "../harness/wait.mjs";

const FEED = "extend/webhook.md";
const RECIPES = "extend/recipes.md";
const unindented = (code) => code.replace(/^ +/gm, "");

test("each excerpt on a page stands in its file", () => {
  const pages = readdirSync(new URL("../../../src/docs", import.meta.url), { recursive: true }).filter((path) =>
    path.endsWith(".md"),
  );
  const blocks = pages.flatMap((page) => ["js", "python"].flatMap((language) => codeOf(page, language)));
  const excerpts = blocks.map((code) => code.match(/^(?:\/\/|#) excerpt of (\S+)\n([^]+)/)).filter(Boolean);
  assert.ok(excerpts.length >= 4, `only ${excerpts.length} excerpts were found`);
  for (const [, name, code] of excerpts)
    assert.ok(unindented(exampleText(name)).includes(unindented(code)), `${name} lacks:\n${code}`);
});

/// Makes a user's project with the examples and the guides' own programs. Returns a function that starts a script in it, with the
/// command of a page. `output` is all that the script has printed.
function projectIn(cluster, cleanup) {
  const folder = join(cluster.folder, "project");
  mkdirSync(folder);
  copyExamples(folder, "events.mjs", "push.mjs", "notify.mjs", "emitter.mjs");
  for (const name of ["follow.mjs", "notice.mjs"]) writeFileSync(join(folder, name), codeTitled([FEED, RECIPES], name));
  let runs = 0;
  function run(page, script, variables = {}) {
    const { env, args } = commandOf(page, script, cluster.nodes);
    const logFile = join(folder, `${++runs}.log`);
    const program = spawnGuarded(process.execPath, args, { cwd: folder, env: { ...env, ...variables }, logFile });
    cleanup(() => (program.kill("SIGKILL"), program.exit));
    const output = () => readFileSync(logFile, "utf8");
    async function exitCode() {
      await eventually(`${script} ends`, () => !program.running);
      return (await program.exit).code;
    }
    return {
      output,
      exitCode,
      prints: (text) => eventually(`${script} prints ${text}`, () => output().includes(text)),
    };
  }
  return { folder, run };
}

/// Posts the guides' message until `program` prints `line`. A reader without a cursor gets only what comes after its start.
function postUntil(node, program, line) {
  return eventually(line, async () => {
    await http(node.admin, "/v1/rooms/lobby/messages", { method: "POST", body: { user: "ada", text: "hello" } });
    return program.output().includes(line);
  });
}

test(
  "the guides' commands print what the guides show",
  withCluster({ nodes: 1 }, async ({ cluster, step, cleanup }) => {
    const [{ folder, run }, [node]] = [projectIn(cluster, cleanup), cluster.nodes];

    await step("push", async () => {
      const push = run(RECIPES, "push.mjs");
      await eventually("it follows the events", () => readFileSync(join(folder, "push-state/cursor")));
      for (const command of commandsOf(RECIPES).filter((line) => line.startsWith("curl"))) {
        await promisify(execFile)("sh", ["-c", withAdminPorts(command, cluster.nodes)], {
          env: { PATH: process.env.PATH },
          timeout: PATIENCE,
        });
      }
      await push.prints(outputOf(RECIPES, "push.mjs"));
    });

    await step("the feed", () => postUntil(node, run(FEED, "follow.mjs"), outputOf(FEED, "follow.mjs")));

    await step("the emitter", async () => {
      const bob = await Client.ready(node.url, { user: "bob" });
      await bob.ok("join", "lobby");
      const notice = run(RECIPES, "notice.mjs");
      assert.deepEqual([await notice.exitCode(), notice.output()], [0, outputOf(RECIPES, "notice.mjs")]);
      assert.deepEqual((await bob.next("notice"))[0], { in: 60 });
    });
  }),
);

test(
  "the examples report a node that fails, and use the next node",
  withCluster({ nodes: 1 }, async ({ cluster, step, cleanup }) => {
    const [{ folder, run }, [node], down] = [projectIn(cluster, cleanup), cluster.nodes, await freePort()];
    const refused = (port) => `moim: http://127.0.0.1:${port} failed: connect ECONNREFUSED 127.0.0.1:${port}\n`;

    await step("MOIM_NODES has URLs, HOST:PORT or ports", async () => {
      for (const address of [`http://127.0.0.1:${node.admin}/`, ` 127.0.0.1:${node.admin},`, node.admin]) {
        const notice = run(RECIPES, "notice.mjs", { MOIM_NODES: `127.0.0.1:${down},${address}` });
        assert.deepEqual(
          [await notice.exitCode(), notice.output()],
          [0, `${refused(down)}{ ok: true, sockets: 0, unreachable: [] }\n`],
        );
      }
    });

    await step("a missing or wrong MOIM_NODES ends the program", async () => {
      for (const [MOIM_NODES, error] of [
        ["", /Error: Set MOIM_NODES/],
        ["127.0.0.1", /Error: MOIM_NODES: "127.0.0.1" is not/],
      ]) {
        const follow = run(FEED, "follow.mjs", { MOIM_NODES });
        assert.equal(await follow.exitCode(), 1);
        assert.match(follow.output(), error);
      }
    });

    await step("get reports the node too", async () => {
      writeFileSync(
        join(folder, "get.mjs"),
        'import { get } from "./events.mjs"; console.log((await get("/v1/rooms")).status);',
      );
      const env = { MOIM_NODES: `${down},${node.admin}` };
      const { stdout, stderr } = await promisify(execFile)(process.execPath, ["get.mjs"], {
        cwd: folder,
        env,
        timeout: PATIENCE,
      });
      assert.deepEqual([stdout, stderr], ["200\n", refused(down)]);
    });

    await step("an outage is reported once, and so is its end", async () => {
      await node.kill9();
      const follow = run(FEED, "follow.mjs", { MOIM_NODES: `127.0.0.1:${down},127.0.0.1:${node.admin}` });
      await follow.prints(refused(down) + refused(node.admin));
      node.start();
      // The reader is back at the second node only after it has tried the first node again.
      await follow.prints(`moim: http://127.0.0.1:${node.admin} responds again\n`);
      await postUntil(node, follow, "ada in lobby: hello\n");
      assert.equal(follow.output().split(refused(down)).length - 1, 1);
    });
  }),
);

test(
  "a refused token ends the examples with the node's reason",
  withCluster({ nodes: 1, start: false }, async ({ cluster, cleanup }) => {
    const [{ run }, [node], tokens] = [projectIn(cluster, cleanup), cluster.nodes, join(cluster.folder, "operators")];
    const [reader, line] = (await moim(["token", "admin", "--role", "read"])).split("\n");
    writeFileSync(tokens, line);
    cluster.settings = { "admin-tokens-file": tokens };
    node.start();
    await eventually("the node is ready", async () => (await http(node.admin, "/readyz")).status === 200);
    for (const [page, script, variables, error] of [
      [FEED, "follow.mjs", {}, /Error: http:\S+ refuses the request: status 401 .*unauthorized/],
      [RECIPES, "push.mjs", { MOIM_TOKEN: "wrong" }, /Error: http:\S+ refuses the request: status 401 .*unauthorized/],
      [RECIPES, "notice.mjs", { MOIM_TOKEN: reader }, /Error: .*backend role/],
    ]) {
      const program = run(page, script, variables);
      assert.equal(await program.exitCode(), 1);
      assert.match(program.output(), error);
    }
  }),
);
