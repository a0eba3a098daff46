// The guides of src/docs/chat/, run as connect.md tells its reader to: the JavaScript of a page is one program, and its blocks of
// text are that program's output. All pages use one cluster, as they do for a reader who leaves `moim dev` running.
import test from "node:test";
import assert from "node:assert/strict";
import { execSync, spawn } from "node:child_process";
import { appendFileSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { io } from "socket.io-client";
import { createSocket } from "../../../src/chat/moim-client.mjs";
import { CAN_ALL } from "../harness/chat.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { codeOf, codeTitled } from "../harness/manual.mjs";
import { eventually } from "../harness/wait.mjs";

const PAGES = ["connect", "rooms", "messages", "store", "cache", "unread", "direct-messages", "presence", "recovery"];
const SETTINGS = { ...CAN_ALL, "user-info": "info", relay: "cursor" };

/// The file that a block of code names in its first line, if it does.
const fileOf = (code) => code.match(/^\/\/ (\S+\.mjs)\n/)?.[1];

/// The words of an output, without the ids and times that differ from run to run.
const wordsOf = (output) =>
  output
    .replace(/'0[0-9a-z]{10}'|moim:[\w-]{16,}|(?<=sid: )'[\w-]+'|(?<=node: )'\w+'|\b\d{13}\b/g, "…")
    .trim()
    .split(/\s+/);

test("the client module has the options that connect.md recommends", () => {
  const [, printed] = codeOf("chat/connect.md", "js")
    .join("")
    .match(/const tuned = io\(.*?, (\{.*?\n\})\);/s);
  const { auth, ...recommended } = new Function(`return ${printed}`)();
  const socket = createSocket(io, { auth, autoConnect: false });
  for (const [name, value] of Object.entries(recommended)) assert.deepEqual(socket.io.opts[name], value, name);
});

test(
  "the guides of the chat",
  withCluster({ nodes: 1, settings: SETTINGS }, async ({ cluster, step }) => {
    const file = (name) => join(cluster.folder, name);
    const blocksOf = (page) =>
      codeOf(`chat/${page}.md`, "js").map((code) => code.replaceAll("http://127.0.0.1:3000", cluster.nodes[0].url));
    symlinkSync(fileURLToPath(new URL("../node_modules", import.meta.url)), file("node_modules"));
    const download =
      codeTitled(["chat/connect.md"], "Download the client module") +
      codeTitled(["chat/store.md"], "Download the store");
    execSync(download.replaceAll("http://127.0.0.1:3000", cluster.nodes[0].url), {
      cwd: cluster.folder,
      stdio: "pipe",
    });
    for (const code of PAGES.flatMap(blocksOf).filter(fileOf)) appendFileSync(file(fileOf(code)), code);

    for (const page of PAGES) {
      await step(`the program of ${page}.md prints what the page shows`, async () => {
        const expected = wordsOf(codeOf(`chat/${page}.md`, "text").join(""));
        const blocks = blocksOf(page).filter((code) => !fileOf(code));
        writeFileSync(file("try.mjs"), blocks.join(""));
        const program = spawn(process.execPath, [file("try.mjs")]);
        let output = "";
        let hasEnded = false;
        for (const stream of [program.stdout, program.stderr])
          stream.setEncoding("utf8").on("data", (text) => (output += text));
        program.on("close", () => (hasEnded = true));
        try {
          await eventually(
            `the whole output of ${page}.md`,
            () => hasEnded || wordsOf(output).length >= expected.length,
          );
        } finally {
          program.kill();
          // If the program hangs, this shows where.
          assert.deepEqual(wordsOf(output), expected);
        }
      });
    }
  }),
);
