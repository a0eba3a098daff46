// The pages that a user reads first, followed as they are printed: the tutorial, the README's commands, and the ways to extend.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Page } from "./harness/manual.mjs";
import { PrintedOutput } from "./harness/printed_output.mjs";
import { Reader, skipWithoutReader } from "./harness/reader.mjs";
import { eventually } from "./harness/wait.mjs";

const skip = skipWithoutReader();
const TUTORIAL = "src/docs/start/tutorial.md";
const EXTENDING = "src/docs/start/extending.md";

const untilSuccess = (terminal, command) => eventually(command, () => terminal.run(command).then(() => true));

test("the tutorial works as printed", { skip }, async (t) => {
  const [reader, page, printed] = [await Reader.open(t), new Page(TUTORIAL), new PrintedOutput()];
  const [first, second, third] = [reader.terminal(), reader.terminal(), reader.terminal()];
  const run = async (terminal, language = "text") => printed.assertEqual(await terminal.run(page.next("sh")), page.next(language));
  const shows = (terminal) => printed.awaitExcerpt(terminal, page.next("text"));

  await first.start(page.next("sh"));
  await shows(first);
  await run(second);

  await second.run(page.next("sh"));
  reader.save(page.next("js"), "moim-tutorial");
  await run(second);

  reader.save(page.next("js"), "moim-tutorial");
  await second.start(page.next("sh"));
  await shows(second);

  await run(third);
  await shows(first);
  await shows(second);

  // The page tells its reader to put in these two.
  const [folder] = first.text.match(/\S*\/moim-dev-\w+/);
  const [, nodeOfBob] = [...second.text.matchAll(/^bob is on (\w+)/gm)].at(-1);
  await third.run(page.next("sh").replace(/\/tmp\/moim-dev-\w+\/node\d/, `${folder}/${nodeOfBob}`));
  await shows(second);
  await shows(first);

  // Both have happened by the time that a person gets here.
  await untilSuccess(third, "moim status --check-all");
  await untilSuccess(third, `curl -s http://127.0.0.1:3102/v1/users/cy | grep '"user":"cy","online":false'`);
  await run(third, "json");
  await run(third, "json");

  await second.interrupt();
  await first.interrupt();
  await third.run(`test ! -e ${folder}`);
  assert.deepEqual(page.blocks, [], "each block of the page was used");
});

test("a missed message, a new session, a lost client or another wording differs from the tutorial's output", async () => {
  const outputs = new Page(TUTORIAL).blocks.filter(({ lang }) => lang === "text").map(({ text }) => text);
  const report = outputs.find((text) => text.includes("plan: restart"));
  const [start, restart] = outputs.filter((text) => text.includes("bob has missed"));
  async function compare(change) {
    const printed = new PrintedOutput();
    const terminal = { text: `${start}\n`, until: async (_what, probe) => probe(terminal.text) };
    await printed.awaitExcerpt(terminal, start);
    printed.assertEqual(change(report), report);
    terminal.text += `${change(restart)}\n`;
    await printed.awaitExcerpt(terminal, restart);
  }

  await compare((text) => text.replaceAll("node2", "node1").replace(/\d+ ms/g, "7 ms").replace(/sent \d+/, "sent 950"));
  const changes = [["missed 0", "missed 1"], [/sid \S+,/, "sid 0123456789abcdef,"], ["recovered: true", "recovered: false"], ["0 lost", "1 lost"], ["draining", "emptying"]];
  for (const [from, to] of changes) await assert.rejects(compare((text) => text.replace(from, to)), assert.AssertionError, to);
});

/// Stands for two tabs of the chat page.
const TABS = `// tabs.mjs
import { io } from "socket.io-client";
for (const user of ["ada", "bob"]) await io("http://127.0.0.1:3000", { auth: { user }, transports: ["websocket"] }).emitWithAck("join", "lobby");
console.log("both have joined");`;

test("the README's commands print what it says, beside moim dev and two tabs", { skip }, async (t) => {
  const [reader, printed, steps] = [await Reader.open(t), new PrintedOutput(), new Page("README.md").consoleCommands()];
  assert.ok(steps.some(({ command }) => command === "moim rolling-restart") && steps.some(({ command }) => /^curl .*\/v1\/state/.test(command)));
  const [dev, tabs, terminal] = [reader.terminal(), reader.terminal(), reader.terminal()];
  await dev.start("moim dev");
  await dev.until("the nodes are ready", (text) => text.includes("nodes are ready"));
  reader.save(TABS);
  await tabs.start("npm install socket.io-client\nnode tabs.mjs");
  await tabs.until("both tabs are in the room", (text) => text.includes("both have joined"));
  for (const { command, output } of steps) printed.assertEqual(await terminal.run(command), output);
});

/// Prints the ack of the event that each way to extend handles.
const SHOUT = `// shout.mjs
import { io } from "socket.io-client";
const socket = io("http://127.0.0.1:3000", { reconnectionDelay: 50, reconnectionDelayMax: 200 });
console.log(await socket.emitWithAck("shout", "hello"));
process.exit();`;

test("the webhook's receiver gets each message once across a kill -9", { skip }, async (t) => {
  const [reader, page] = [await Reader.open(t), new Page("src/docs/extend/webhook.md")];
  const [node, terminal] = [reader.terminal(), reader.terminal()];
  const send = (text) => untilSuccess(terminal, `curl -sf 127.0.0.1:3100/v1/rooms/lobby/messages -d '{"text":"${text}","mid":"${text}"}'`);
  const receive = async (text) => {
    await terminal.run("node receiver.mjs & true");
    await untilSuccess(terminal, `grep -q '"text":"${text}"' events.jsonl`);
    await terminal.run("kill -9 $! && { wait $! || true; }");
  };
  reader.save(page.blocks.find(({ text }) => text.startsWith("// receiver.mjs")).text);
  await terminal.run("npm install standardwebhooks");
  await node.start(page.next("sh"));
  for (const text of ["first", "second"]) {
    await send(text);
    await receive(text);
  }
  assert.equal(await terminal.run(`grep -o '"text":"[a-z]*"' events.jsonl`), '"text":"first"\n"text":"second"\n');
});

test("the examples of the ways to extend work as printed", { skip }, async (t) => {
  const [reader, page] = [await Reader.open(t), new Page(EXTENDING)];
  const [server, client] = [reader.terminal(), reader.terminal()];
  reader.save(SHOUT);
  await client.run("npm install socket.io-client standardwebhooks");

  await server.start(page.next("sh"));
  await untilSuccess(client, "moim status --check-all");
  await server.interrupt();

  reader.save(page.next("js"));
  await server.start(page.next("sh"));
  await untilSuccess(client, "curl -s http://127.0.0.1:4000/");
  assert.equal(await client.run("node shout.mjs"), "HELLO\n");
  await server.interrupt();

  reader.save(page.next("js"));
  await server.start(page.next("sh"));
  assert.equal(await client.run("node shout.mjs"), "HELLO\n");

  const compiled = new Page("src/docs/extend/rust-handlers.md").blocks.map(({ text }) => text);
  assert.ok(compiled.includes(page.next("rust")), "the Rust program is one that rustdoc compiles");
  assert.deepEqual(page.blocks, [], "each block of the page was used");
});
