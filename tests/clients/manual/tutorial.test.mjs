// The pages that a user reads first, followed as they are printed: the tutorial, the README's commands, a local cluster, and the
// ways to extend.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Page, codeTitled } from "../harness/manual.mjs";
import { PrintedOutput } from "../harness/printed_output.mjs";
import { Reader, skipWithoutReader } from "../harness/reader.mjs";
import { eventually } from "../harness/wait.mjs";

const skip = skipWithoutReader();
const TUTORIAL = "start/tutorial.md";
const EXTENDING = "start/extending.md";

const untilSuccess = (terminal, command) => eventually(command, () => terminal.run(command).then(() => true));

/// A page whose blocks are taken by title. `path` begins at `src/docs/`.
class Guide {
  constructor(path) {
    this.path = path;
    this.unused = new Page(`src/docs/${path}`).blocks;
  }

  /// Takes a block's `code`, and the `outputs` that are printed directly below it.
  take(title) {
    const code = codeTitled([this.path], title).trimEnd();
    const index = this.unused.findIndex(({ text }) => text.endsWith(` ${title}\n${code}`));
    assert.notEqual(index, -1, `"${title}" was already used`);
    let count = 1;
    while (["text", "json"].includes(this.unused[index + count]?.lang)) count++;
    const [, ...outputs] = this.unused.splice(index, count).map(({ text }) => text);
    return { code, outputs };
  }

  /// Takes a script together with its title, which is its file name.
  script(name) {
    return `// ${name}\n${this.take(name).code}`;
  }
}

test("the tutorial works as printed", { skip }, async (t) => {
  const reader = await Reader.open(t, { inClone: true });
  const page = new Guide(TUTORIAL);
  const printed = new PrintedOutput();
  const setUp = page.take("in each terminal").code;
  async function openTerminal() {
    const terminal = reader.terminal();
    await terminal.run(setUp);
    return terminal;
  }
  const [first, second, third] = [await openTerminal(), await openTerminal(), await openTerminal()];
  async function shows(terminals, outputs) {
    assert.equal(outputs.length, terminals.length, "each printed output is compared");
    for (const [nth, terminal] of terminals.entries()) await printed.awaitExcerpt(terminal, outputs[nth]);
  }
  async function start(terminal, title) {
    const { code, outputs } = page.take(title);
    await terminal.start(code);
    await shows([terminal], outputs);
  }
  async function run(terminal, title, otherTerminals = []) {
    const { code, outputs } = page.take(title);
    printed.assertEqual(await terminal.run(code), outputs[0] ?? "");
    await shows(otherTerminals, outputs.slice(1));
  }

  await start(first, "terminal 1: start");
  await run(second, "terminal 2: status");

  await run(second, "terminal 2: install");
  reader.save(page.script("hello.mjs"), "moim-tutorial");
  await run(second, "terminal 2: send");

  reader.save(page.script("count.mjs"), "moim-tutorial");
  await start(second, "terminal 2: count");

  await run(third, "terminal 3: restart", [first, second]);

  // The page tells its reader to put in these two.
  const [folder] = first.text.match(/\S*\/moim-dev-\w+/);
  const [, nodeOfBob] = [...second.text.matchAll(/^bob is on (\w+)/gm)].at(-1);
  const kill = page.take("terminal 3: kill");
  await third.run(kill.code.replace(/\/tmp\/moim-dev-\w+\/node\d/, `${folder}/${nodeOfBob}`));
  await shows([second, first], kill.outputs);

  // Both have happened by the time that a person gets here.
  await untilSuccess(third, "moim status --check-all");
  await untilSuccess(third, `curl -s http://127.0.0.1:3102/v1/users/cy | grep '"user":"cy","online":false'`);
  await run(third, "terminal 3: state");
  await run(third, "terminal 3: room");

  await second.interrupt();
  await first.interrupt();
  await third.run(`test ! -e ${folder}`);

  const again = await openTerminal();
  await again.start(page.take("terminal 1: start again").code);
  await again.until("the nodes are ready", (text) => text.includes("nodes are ready"));
  const room = await third.run(page.take("terminal 3: show").code);
  assert.match(room, /lobby has 3 members[^]*^ada[^]*^bob[^]*^cy[^]*(\n.* ada +message \d+){3}/m);
  assert.deepEqual(page.unused, [], "each block of the page was used");
});

test("a missed message, a new session, a lost client or another wording differs from the tutorial's output", async () => {
  const outputs = new Guide(TUTORIAL).unused.filter(({ lang }) => lang === "text").map(({ text }) => text);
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

  await compare((text) =>
    text
      .replaceAll("node2", "node1")
      .replace(/\d+ ms/g, "7 ms")
      .replace(/sent \d+/, "sent 950"),
  );
  const changes = [
    ["missed 0", "missed 1"],
    [/sid \S+,/, "sid 0123456789abcdef,"],
    ["recovered: true", "recovered: false"],
    ["0 lost", "1 lost"],
    ["draining", "emptying"],
  ];
  for (const [from, to] of changes)
    await assert.rejects(
      compare((text) => text.replace(from, to)),
      assert.AssertionError,
      to,
    );
});

/// Stands for two tabs of the chat page.
const TABS = `// tabs.mjs
import { io } from "socket.io-client";
for (const user of ["ada", "bob"]) {
  const socket = io("http://127.0.0.1:3000", { auth: { user }, transports: ["websocket"], reconnectionDelay: 50 });
  await socket.emitWithAck("join", "lobby");
}
console.log("both have joined");`;

test("the README's commands print what it says, with two tabs and only its first build", { skip }, async (t) => {
  const reader = await Reader.open(t, { inClone: true });
  const [readme, printed] = [new Page("README.md"), new PrintedOutput()];
  const [firstCommand] = readme.blocks[0].text.split("\n");
  const steps = readme.consoleCommands();
  assert.ok(
    steps.some(({ command }) => command.endsWith(" rolling-restart")) &&
      steps.some(({ command }) => /^curl .*\/v1\/state/.test(command)),
  );
  const [dev, tabs, terminal] = [reader.terminal(), reader.terminal(), reader.terminal()];
  await dev.start(firstCommand);
  await dev.until("the nodes are ready", (text) => text.includes("nodes are ready"));
  reader.save(TABS, "moim");
  await tabs.start("npm install socket.io-client\nnode tabs.mjs");
  await tabs.until("both tabs are in the room", (text) => text.includes("both have joined"));
  for (const { command, output } of steps) {
    const real = await terminal.run(command);
    // An ellipsis stands for all lines but the last.
    printed.assertEqual(output.startsWith("…\n") ? `…\n${real.trimEnd().split("\n").at(-1)}` : real, output);
  }
});

test("the install guide's three local nodes form a cluster, and stop as it says", { skip }, async (t) => {
  const reader = await Reader.open(t);
  const [nodes, terminal] = [reader.terminal(), reader.terminal()];
  const { text } = new Page("src/docs/operate/install.md");
  const [, status, stop] = text.match(/Check them with `(.+?)`, and stop them with `(.+?)`/);
  // A terminal waits for its prompt after each line, so the loop is run as a file.
  reader.save(`// nodes.sh\n${codeTitled(["operate/install.md"], "three local nodes")}`);
  await nodes.run("source <(tail -n +2 nodes.sh) 2> nodes.log");
  await untilSuccess(terminal, `${status} --check-all`);
  await untilSuccess(terminal, `test $(${status} | grep -c '^n[123] *voter') = 3`);
  await nodes.run(`${stop} && wait`);
  await terminal.run(`! ${status}`);
});

/// Prints the ack of the event that each way to extend handles.
const SHOUT = `// shout.mjs
import { io } from "socket.io-client";
const socket = io("http://127.0.0.1:3000", { reconnectionDelay: 50, reconnectionDelayMax: 200 });
console.log(await socket.emitWithAck("shout", "hello"));
process.exit();`;

test("the webhook's receiver gets each message once across a kill -9", { skip }, async (t) => {
  const [reader, page] = [await Reader.open(t), new Guide("extend/webhook.md")];
  const [node, terminal] = [reader.terminal(), reader.terminal()];
  const send = (text) =>
    untilSuccess(terminal, `curl -sf 127.0.0.1:3100/v1/rooms/lobby/messages -d '{"text":"${text}","mid":"${text}"}'`);
  const receive = async (text) => {
    await terminal.run("node receiver.mjs & true");
    await untilSuccess(terminal, `grep -q '"text":"${text}"' events.jsonl`);
    await terminal.run("kill -9 $! && { wait $! || true; }");
  };
  reader.save(page.script("receiver.mjs"));
  await terminal.run("npm install standardwebhooks");
  await node.start(page.take("start a node").code);
  for (const text of ["first", "second"]) {
    await send(text);
    await receive(text);
  }
  assert.equal(await terminal.run(`grep -o '"text":"[a-z]*"' events.jsonl`), '"text":"first"\n"text":"second"\n');
});

test("the examples of the ways to extend work as printed", { skip }, async (t) => {
  const [reader, page] = [await Reader.open(t), new Guide(EXTENDING)];
  const [server, client] = [reader.terminal(), reader.terminal()];
  reader.save(SHOUT);
  await client.run("npm install socket.io-client standardwebhooks");

  await server.start(page.take("settings only").code);
  await untilSuccess(client, "moim status --check-all");
  await server.interrupt();

  reader.save(page.script("backend.mjs"));
  await server.start(page.take("with a backend").code);
  await untilSuccess(client, "curl -s http://127.0.0.1:4000/");
  assert.equal(await client.run("node shout.mjs"), "HELLO\n");
  await server.interrupt();

  reader.save(page.script("server.mjs"));
  await server.start(page.take("with a worker").code);
  assert.equal(await client.run("node shout.mjs"), "HELLO\n");

  const compiled = new Page("src/docs/extend/rust-handlers.md").blocks.map(({ text }) => text);
  assert.ok(compiled.includes(page.take("main.rs").code), "the Rust program is one that rustdoc compiles");
  assert.deepEqual(page.unused, [], "each block of the page was used");
});
