// `moim import` stores an extra field only with --keep, and leaves it out only with --drop.
import test from "node:test";
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { gzipSync } from "node:zlib";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { exported, importInto } from "../harness/export.mjs";
import { http } from "../harness/http.mjs";

const NOW = Date.now();
const message = (fields, n) => ({ user: "ada", text: `message ${n}`, time: NOW, ...fields });
const lines = (...messages) => messages.map((fields, n) => JSON.stringify(message(fields, n))).join("\n");
const author = { name: "ada", email: "secret@example.com", avatar: "a.png" };
const byAuthor = (fields) => ({ user: undefined, author, ...fields });
const MAP_AUTHOR = "--map=user=author.name";

/// The suggested line of `--keep` or `--drop` options.
const suggestion = (output, flag) => output.match(new RegExp(`^  (${flag}.*)$`, "m"))?.[1];
const pasted = (line) =>
  execFileSync("sh", ["-c", `printf '%s\\0' ${line}`], { encoding: "utf8" })
    .split("\0")
    .slice(0, -1);

test(
  "extra fields of an import",
  withCluster({ nodes: 1 }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const run = (room, input, flags = [], code = 0) =>
      moim(["import", "--room", room, ...flags, ...adminOf(node)], { input, code });
    const storedFields = async (room) =>
      (await http(node.admin, `/v1/rooms/${room}/messages`)).json.messages.map(({ fields }) => fields);
    async function refusal(input, flags = []) {
      const output = await run("refused", input, flags, 2);
      assert.equal((await http(node.admin, "/v1/rooms/refused")).status, 404);
      assert.doesNotMatch(output, /secret/);
      return output;
    }

    await step("in each format, all undecided names are listed, including those on the last line", async () => {
      const moreThanOneBatch = Array(1200).fill(byAuthor({}));
      const messages = [...moreThanOneBatch, byAuthor({ sender_ip: "secret" })];
      const row = `ada,${author.email},a.png,hi,${NOW},`;
      const header = "author.name,author.email,author.avatar,text,time,sender_ip\n";
      for (const input of [
        lines(...messages),
        gzipSync(lines(...messages)),
        JSON.stringify(messages.map(message), null, 2),
        `${header}${`${row}\n`.repeat(1200)}${row}secret`,
      ]) {
        const output = await refusal(input, [MAP_AUTHOR]);
        for (const flag of ["--keep", "--drop"])
          assert.equal(suggestion(output, flag), `${flag} author.avatar ${flag} author.email ${flag} sender_ip`);
        assert.equal(await refusal(input, [MAP_AUTHOR, "--dry-run"]), output);
      }
    });

    await step("the most specific name decides, also inside arrays", async () => {
      const input = lines(byAuthor({ files: [{ name: "a", url: "secret" }, { url: "secret" }] }));
      for (const [room, flags, fields] of [
        ["none", "--drop author --drop files", undefined],
        [
          "parts",
          "--keep author.avatar --drop author.email --keep files.name --drop files",
          { author: { avatar: "a.png" }, files: [{ name: "a" }] },
        ],
        [
          "exceptions",
          "--keep author --drop author.email --keep files --drop files.url",
          { author: { name: "ada", avatar: "a.png" }, files: [{ name: "a" }, {}] },
        ],
      ]) {
        await run(room, input, [MAP_AUTHOR, ...flags.split(" ")]);
        assert.deepEqual(await storedFields(room), [fields]);
      }
    });

    await step("a choice decides nothing beyond its name", async () => {
      for (const [fields, flags, undecided] of [
        [{ files: [{ name: "a" }, [{ url: "secret" }]] }, ["--keep=files.name"], "files.url"],
        [{ files: [{ name: "a" }, "secret"] }, ["--keep=files.name"], "files"],
        [{ file: "a", "file.owner": "secret", filed: "secret" }, ["--keep=file"], "file.owner --drop filed"],
        [{ note: "a", Note: "secret" }, ["--keep=note"], "Note"],
        [{ copy_of_user: "ada" }, [], "copy_of_user"],
        [{ bot: "secret" }, ["--map=user=user", "--map=user=bot"], "bot"],
        [{ id: 1, _id: "secret", timestamp: NOW }, [], "_id --drop timestamp"],
        [{ meta: { key: 1, ip: "secret" } }, ["--map=id=meta.key"], "meta.ip"],
        [{ fields: ["secret"] }, [], "fields"],
        [{ user: undefined, fields: { by: "ada", ip: "secret" } }, ["--map=user=fields.by"], "fields.ip"],
      ])
        assert.equal(suggestion(await refusal(lines(fields), flags), "--drop"), `--drop ${undecided}`);
    });

    await step("the id, ts and a fields object need no choice, but can be dropped", async () => {
      const ts = `${Math.floor(NOW / 1000)}.000100`;
      const input = lines({ id: 7, time: undefined, ts, fields: { topic: "roses", ip: "secret" } });
      await run("explicit", input);
      assert.deepEqual(await storedFields("explicit"), [{ original_id: 7, ts, topic: "roses", ip: "secret" }]);
      await run("trimmed", input, ["--drop=id", "--drop=ts", "--drop=fields.ip"]);
      assert.deepEqual(await storedFields("trimmed"), [{ topic: "roses" }]);
    });

    await step("nor does an empty column, or a known name without a value", async () => {
      for (const flags of [[], ["--drop=unused"]]) await run("unset", `user,text,time,unused,\nada,hi,${NOW},,`, flags);
      const input = lines({ user: undefined, author: null, bot: "b", id: null, namespace: null, fields: null });
      await run("unset", input, [MAP_AUTHOR, "--map=user=bot"]);
      assert.deepEqual(await storedFields("unset"), [undefined, undefined]);
    });

    await step("a contradiction, a misspelt name and a wildcard are refused", async () => {
      const input = lines(byAuthor({}));
      for (const [flags, cause] of [
        [["--keep=author", "--drop=author"], /--keep author contradicts --drop author/],
        [["--keep=author", "--drop=author.emial"], /--drop author.emial matches no extra field/],
        [["--drop=author", "--drop=text"], /--drop text matches no extra field/],
        [["--keep=*"], /--keep '\*' matches no extra field.*--keep author.avatar/s],
      ])
        assert.match(await refusal(input, [MAP_AUTHOR, ...flags]), cause);
    });

    await step("the suggested options can be pasted into a shell, whatever the names", async () => {
      const names = [
        "",
        " a b ",
        "a,b",
        "a.b",
        "-x",
        "--",
        "it's",
        '"q"',
        "C:\\new",
        "$(exit)",
        "*",
        "이름",
        "x".repeat(5000),
      ];
      const unprintable = ["a\nb", "\x1b[2J", "a\0b", "\x9b", "\u202e", "\x01".repeat(300)];
      const fields = Object.fromEntries([...names, ...unprintable].map((name) => [name, "secret"]));
      const output = await refusal(lines(fields));
      assert.doesNotMatch(output, /[^\P{Cc}\n]|\u202e|x{300}/u);
      await run("odd-dropped", lines(fields), pasted(suggestion(output, "--drop")));
      await run("odd-kept", lines(fields), pasted(suggestion(output, "--keep")));
      assert.deepEqual([await storedFields("odd-dropped"), await storedFields("odd-kept")], [[undefined], [fields]]);

      assert.equal(suggestion(await refusal(lines({ "\ud800": 1 })), "--drop"), "--drop '\\ud800'");
      const csv = `user,text,time,,"IP, last"\nada,hi,${NOW},secret,secret`;
      assert.equal(suggestion(await refusal(csv), "--drop"), "--drop 'IP, last' --drop column_4");
    });

    await step("very many names are listed in several runs", async () => {
      const input = lines(...Array.from({ length: 700 }, (_, n) => ({ [`key${n}`]: n })));
      const output = await refusal(input);
      assert.match(output, /500 extra fields.*there are more/s);
      const first = pasted(suggestion(output, "--drop"));
      const rest = await refusal(input, first);
      assert.doesNotMatch(rest, /there are more/);
      assert.match(await run("many", input, [...first, ...pasted(suggestion(rest, "--drop"))]), /Imported 700/);
    });

    await step("a deeply nested field can be dropped, but not split", async () => {
      const input = lines({ deep: "here" }).replace('"here"', "[".repeat(100_000) + "]".repeat(100_000));
      assert.match(await refusal(input, ["--keep=deep.part"]), /line 1: .*inside each other/);
      assert.match(await run("deep", input, ["--drop=deep"]), /Imported 1 message/);
    });

    await step("a moim export refuses --drop instead of ignoring it", async () => {
      const { text } = await exported(node, "--room", "explicit");
      assert.match(await importInto(node, text, { flags: ["--drop=fields.ip"], code: 2 }), /imported as is.*--drop/);
    });
  }),
);
