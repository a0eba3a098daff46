// `moim import` with the files of other tools, and its dry run.
import test from "node:test";
import assert from "node:assert/strict";
import { join } from "node:path";
import { gzipSync } from "node:zlib";
import { adminOf, moim } from "../harness/cli.mjs";
import { withCluster } from "../harness/cluster.mjs";
import { http } from "../harness/http.mjs";

const settings = { "history.size": 50, "history.ttl": "18000d", "history.bytes": "128KiB" };
const AT = Date.parse("2024-05-01T09:30:00Z");
const message = (fields) => ({ user: "ada", text: "ok", time: AT, ...fields });
const lines = (...messages) => messages.map((fields) => JSON.stringify(message(fields))).join("\n");

test(
  "formats of an import",
  withCluster({ nodes: 1, settings }, async ({ cluster, step }) => {
    const [node] = cluster.nodes;
    const run = (room, input, flags = [], code = 0) =>
      moim(["import", "--room", room, ...flags, ...adminOf(node)], { input, code });
    const stored = async (room) => (await http(node.admin, `/v1/rooms/${room}/messages`)).json.messages ?? [];
    const texts = async (room) => (await stored(room)).map(({ text }) => text);

    await step("a spreadsheet's CSV arrives with its texts, times and other columns", async () => {
      const csv =
        '\ufeffOur chat;;;\r\nAuthor;Text;Time;ID\r\n007;"é; ""a""\nb";01.05.2024 11:30;7\r\n;;;\r\n;;27.10.2024 02:30;\r\n';
      const input = gzipSync(Buffer.from(csv, "utf16le"));
      const flags = [];
      for (const [hint, flag] of [
        [/--map user=/, "--map=user=author"],
        [/line 3: .*--time-format/, "--time-format=%d.%m.%Y %R"],
        [/line 6: .*--time-zone/, "--time-zone=Europe/Berlin"],
      ]) {
        assert.match(await run("sheet", input, flags, 2), hint);
        flags.push(flag);
      }
      assert.match(await run("sheet", input, [...flags, "--map=id=key"], 2), /no line matches --map id=key/);
      assert.match(await run("sheet", input, flags), /line 6: the user is empty.*line 6: this time occurred twice/s);
      assert.deepEqual(
        (await stored("sheet")).map(({ user, text, at, fields }) => [user, text, at, fields]),
        [
          ["007", 'é; "a"\nb', AT, { original_ID: "7" }],
          [null, "", Date.parse("2024-10-27T00:30:00Z"), undefined],
        ],
      );
    });

    await step("an array in one line keeps the order of equal times, and names a bad object", async () => {
      const array = ["c", "a", "b"].map((text) =>
        message({ text, _id: { $oid: text }, time: { $date: { $numberLong: `${AT}` } } }),
      );
      assert.match(await run("array", JSON.stringify([...array, {}]), [], 2), /line 1, object 4: "user" is missing/);
      await run("array", JSON.stringify(array) + JSON.stringify([message()], null, 2));
      assert.deepEqual(await texts("array"), ["c", "a", "b", "ok"]);
    });

    await step("a newest-first file keeps the order of equal times", async () => {
      const csv =
        "user,text,time\nbob,4,2024-05-01 09:31\nada,3,2024-05-01 09:31\nbob,2,2024-05-01 09:30\nada,1,2024-05-01 09:30\n";
      assert.match(await run("newest-first", csv, ["--time-zone=UTC", "--dry-run"]), /from the bottom up/);
      await run("newest-first", csv, ["--time-zone=UTC"]);
      assert.match(await run("newest-first", csv, ["--time-zone=UTC"]), /skipped 4/);
      assert.deepEqual(await texts("newest-first"), ["1", "2", "3", "4"]);
      const mixed = lines(...[5, 5, 3, 4, 2].map((minute) => ({ time: AT + minute * 60_000 })));
      assert.match(await run("mixed", mixed), /only partly newest first/);
    });

    await step("a missing or null text is empty, unless every line lacks the field", async () => {
      const pictures = [{ text: undefined, Room: "elsewhere" }, { text: null }, {}];
      for (const [room, input, flags] of [
        ["picture-lines", lines(...pictures), ["--drop=Room"]],
        ["picture-array", JSON.stringify(pictures.map(message), null, 2), ["--drop=Room"]],
        [
          "picture-mapped",
          lines({ body: {} }, { body: null }, { body: { plain: "ok" } }),
          ["--map=text=body.plain", "--drop=text"],
        ],
      ]) {
        assert.match(await run(room, input, flags), /and 1 other: the message has no text/);
        assert.deepEqual(await texts(room), ["", "", "ok"]);
      }
      assert.match(
        await run("misnamed", lines({ text: undefined, body: "ok" }), [], 2),
        /missing from every line.*--map text=/,
      );
      assert.match(await run("misnamed", lines({}), ["--map=text=body"], 2), /no line matches --map text=body/);
    });

    await step("doubled backslashes are named, and never removed", async () => {
      const doubled = (text) => lines({ text }).replaceAll("\\", "\\\\");
      assert.match(await run("copy", doubled('say "hi"'), [], 2), /line 1: .*COPY/);
      assert.match(await run("copy", doubled("a\nb")), /warning: line 1: .*COPY/);
      assert.doesNotMatch(await run("copy", lines({ text: "C:\\new\n" })), /warning/);
      assert.deepEqual(await texts("copy"), ["a\\nb", "C:\\new\n"]);
    });

    await step("quotes in the output of a tool that quotes no cells are reported", async () => {
      const table = (delimiter, ...cells) =>
        ["user,time,text", ...cells.map((text) => `ada,${AT},${text}`)].join("\n").replaceAll(",", delimiter);
      for (const delimiter of "\t|") {
        assert.match(
          await run("quotes", table(delimiter, '"begin', "second", 'size 5"'), [], 2),
          /line 2: .*later rows.*sqlite3 -csv/,
        );
        assert.match(
          await run("quotes", table(delimiter, '"a"', "b", '"c\nd"')),
          /warning: line 2 and 1 other: quotes/,
        );
        assert.doesNotMatch(await run("quotes", table(delimiter, '"a"').replace("user", '"user"')), /warning/);
      }
      assert.doesNotMatch(await run("quotes", table(",", '"a"')), /warning/);
      assert.deepEqual(await texts("quotes"), ["a", "b", "c\nd"]);
    });

    await step("spaces after delimiters are kept with a warning", async () => {
      assert.match(await run("padded", `user, text, time\nada, hi, ${AT}`), /warning: .*space after each delimiter/);
      assert.deepEqual(await texts("padded"), [" hi"]);
    });

    await step("an empty name or id gives way to the next mapping, and an empty text does not", async () => {
      const flags = ["user", "id", "text"].flatMap((field) => [`--map=${field}=${field}`, `--map=${field}=bot`]);
      for (const text of ["", "edited"]) await run("fallback", lines({ user: "", id: "", text, bot: "b" }), flags);
      assert.deepEqual(
        (await stored("fallback")).map(({ user, text }) => [user, text]),
        [["b", ""]],
      );
    });

    await step("a time format that would misread the zone or the year is refused", async () => {
      const runWith = (format, time, code) =>
        run("zones", lines({ time }), ["--time-zone=-07:00", `--time-format=${format}`], code);
      assert.match(await runWith("%F %R %Z", "2024-05-01 09:30 UTC", 2), /%Z cannot be read/);
      assert.match(await runWith("%d/%m/%Y %R", "1/5/24 02:30", 2), /write %y/);
      await runWith("%F %R PDT", "2024-05-01 02:30 PDT");
      await runWith("%F %R %z %Z", "2024-05-01 11:30 +0200 CEST");
      assert.deepEqual(
        (await stored("zones")).map(({ at }) => at),
        [AT],
      );
    });

    await step("a backup and empty input are named", async () => {
      const backup = join(cluster.folder, "chat.backup");
      await moim(["backup", backup, ...adminOf(node)]);
      assert.match(await run("none", "", [backup], 2), /moim restore.*moim export --from/);
      for (const input of ["", "[]", "user,text,time"])
        assert.match(await run("none", input), /warning: standard input has no messages/);
    });

    await step("an oversized object is refused inside gzip", async () => {
      const gigabyte = Array(1024).fill(gzipSync("x".repeat(1 << 20)));
      assert.match(
        await run("bomb", Buffer.concat([gzipSync('[\n{"text":"'), ...gigabyte]), [], 2),
        /line 2 is over 16 MiB.*jq -c/,
      );
    });

    await step("a dry run changes nothing, and agrees with the import on both sides of each limit", async () => {
      const sized = (bytes) => ({ text: "x".repeat(bytes - '"""n":1'.length), fields: { n: 1 } });
      const inMinutes = (minutes) => ({ time: Date.now() + minutes * 60_000 });
      for (const [room, good, bad, code, cause] of [
        ["ns", [{}], [{}, { ns: "/nowhere" }], 2, /line 2: there is no namespace/],
        ["text", [{}, sized(65_536)], [{}, sized(65_537)], 1, /line 2: .*limits.text/],
        ["size", Array(50).fill({}), Array(51).fill({}), 3, /history.size \(50\)/],
        ["bytes", [sized(65_472), sized(65_472)], [sized(65_472), sized(65_473)], 3, /history.bytes/],
        ["ttl", [inMinutes(-17_999 * 1440)], [{}, inMinutes(-18_001 * 1440)], 3, /line 2: .*history.ttl/],
        ["future", [inMinutes(55)], [{}, inMinutes(65)], 3, /line 2: .*future/],
      ]) {
        assert.match(
          await run(room, lines(...good), ["--dry-run"]),
          new RegExp(`Would import ${good.length} messages? into 1 room`),
        );
        assert.match(await run(room, lines(...bad), ["--dry-run"], code), cause);
        assert.equal((await http(node.admin, `/v1/rooms/${room}`)).status, 404);
        await run(room, lines(...good));
        assert.match(await run(`${room}-bad`, lines(...bad), [], code), cause);
      }
      assert.match(
        await run("size", lines({ text: "new" }), ["--dry-run"]),
        /1 message, 2024-05-01 09:30:00 UTC.*warning: .*50 entries already/s,
      );
    });
  }),
);
