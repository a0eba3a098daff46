// The cluster that a command uses without --admin: the node of its machine, or else a running "moim dev".
import assert from "node:assert/strict";
import { copyFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { Authority } from "../deploy/support/certificates.mjs";
import { skipWithout } from "../harness/installed.mjs";
import { Reader, skipWithoutReader } from "../harness/reader.mjs";
import { eventually } from "../harness/wait.mjs";

const skip = skipWithoutReader() || skipWithout("openssl");

/// Opens a machine, and returns functions that run commands on it.
async function machine(t) {
  const reader = await Reader.open(t);
  const terminal = reader.terminal();
  // A pipe keeps the lines from being wrapped.
  const run = (command) => terminal.run(`(${command}; echo "exit $?") 2>&1 | cat`);
  const until = (command, expected) => eventually(command, async () => expected.test(await run(command)));
  async function start(command) {
    const own = reader.terminal();
    await own.start(command);
    return own;
  }
  async function startDev(flags = "") {
    const dev = await start(`sh -c 'echo $$ > dev.pid; exec moim dev ${flags}'`);
    await dev.until("the nodes are ready", (text) => text.includes("nodes are ready"));
    return dev;
  }
  return { home: reader.env.HOME, run, until, start, startDev };
}

test(
  "only a cluster of moim dev is restarted without a command, and only if no other may be meant",
  { skip },
  async (t) => {
    const { run, until, start, startDev } = await machine(t);
    assert.match(
      await run("moim rolling-restart"),
      /give the command that restarts a node[^]*"moim dev" needs neither[^]*exit 2/,
    );

    const dev = await startDev();
    assert.match(
      await run("moim status"),
      /^moim: using the "moim dev" cluster at 127\.0\.0\.1:3101\nNAME[^]*node3[^]*exit 0/,
    );
    assert.match(await run("moim status --check"), /^moim: using the "moim dev" cluster .*\nexit 0/);
    assert.match(await run("MOIM_NODES=127.0.0.1:9 moim rolling-restart"), /give the command[^]*exit 2/);
    assert.match(await run("MOIM_TOKEN=secret moim status"), /no node responds[^]*exit 1/, "moim dev has no tokens");

    const node = await start("moim serve --auth open --name real --client 127.0.0.1:5000 2> log");
    await until("moim status --check --admin 3100", /^exit 0/);
    assert.match(
      await run("moim status"),
      /^moim: using the local node at 127\.0\.0\.1:3100\n.*add --admin 127\.0\.0\.1:3101\nNAME.*\nreal /,
    );
    assert.equal(await run("moim status --check"), "exit 0\n");
    assert.match(await run("moim rolling-restart"), /the local node[^]*give the command[^]*exit 2/);
    assert.match(
      await run("moim bench rolling-restart --in-place --sockets 2 --rate 1"),
      /does not have the bench's clients[^]*exit 3/,
    );
    await node.interrupt();
    assert.doesNotMatch(dev.text, /starting it again/);

    await startDev("--nodes 1 --port 4000");
    assert.match(
      await run("moim status"),
      /more than one "moim dev" is running; choose --admin 127\.0\.0\.1:3101 or --admin 127\.0\.0\.1:4101\nexit 2/,
    );
    await run("kill -9 $(cat dev.pid)");
    await until("moim status", /using the "moim dev" cluster at 127\.0\.0\.1:3101\n/);
    assert.match(await run("ls $TMPDIR | grep -c moim-dev"), /^2\n/, "the killed one has left its folder");

    assert.match(await run("moim rolling-restart --admin 3102"), /all: 0 clients moved[^]*exit 0/);
    assert.equal(dev.text.match(/stopped cleanly/g).length, 3);
  },
);

test(
  "commands follow the settings of their node through changes of its address, its tokens and TLS",
  { skip },
  async (t) => {
    const { home, run, until, start } = await machine(t);
    const addSetting = (line) => run(`echo '${line}' >> etc/moim.toml`);
    const moim = (command) => run(`MOIM_CONFIG=etc/moim.toml moim ${command}`);
    await run("mkdir etc");
    await addSetting('auth = "open"');
    await start("moim serve --config etc/moim.toml 2> log");
    await until("moim status --check-all", /^exit 0/);

    await run("moim token admin --role operate --name ada > etc/admin.token; tail -1 etc/admin.token > etc/operators");
    await addSetting('admin = "127.0.0.2:4100"');
    await addSetting('admin-tokens-file = "etc/operators"');
    assert.match(await moim("upgrade"), /^moim: using the local node at 127\.0\.0\.1:3100\n[^]*exit 0/);
    assert.match(await moim("status"), /^moim: using the local node at 127\.0\.0\.2:4100\n[^]*exit 0/);
    assert.match(
      await moim("status --admin 127.0.0.2:4100"),
      /401[^]*exit 1/,
      "the node's token goes to no address that is named",
    );
    assert.match(await run("MOIM_TOKEN=wrong moim status --config etc/moim.toml"), /401[^]*exit 1/);

    await run("sed -i s/127.0.0.2/0.0.0.0/ etc/moim.toml");
    assert.match(await moim("upgrade --admin 127.0.0.2:4100 --admin-token-file etc/admin.token"), /exit 0/);
    const authority = new Authority(home, "authority");
    copyFileSync(authority.cert, join(home, "etc/admin-ca.pem"));
    for (const [name, file] of Object.entries(authority.issue({ name: "a" }, "admin-tls")))
      await addSetting(`${name} = "${file}"`);
    assert.match(await moim("upgrade"), /^moim: using the local node at 127\.0\.0\.1:4100\n[^]*exit 0/);

    await addSetting("histroy.size = 5");
    assert.match(await moim("status"), /^moim: using the local node at https:\/\/127\.0\.0\.1:4100\n[^]*exit 0/);
    await addSetting("no TOML");
    assert.match(await moim("status"), /etc\/moim\.toml:7.*specify a node with --admin[^]*exit 2/);
  },
);

test("a node that is down, or whose settings are wrong, leads a command to no other cluster", { skip }, async (t) => {
  const { run, until, start, startDev } = await machine(t);
  const install = (settings) => run(`echo '${settings}' > /etc/moim/moim.toml`);
  assert.equal(await run("mount -t tmpfs tmpfs /etc && mount -t tmpfs tmpfs /var/lib && mkdir /etc/moim"), "exit 0\n");
  await install('admin = "127.0.0.1:3110"');
  const dev = await startDev("--nodes 1");
  await dev.until("the instructions name the address", (text) => text.includes("moim status --admin 127.0.0.1:3101"));
  assert.match(await run("moim user ban eve"), /no node responds \(127\.0\.0\.1:3110[^]*exit 1/);
  await install("no TOML");
  assert.match(await run("moim user ban eve"), /moim\.toml:1[^]*exit 2/);
  await install('admin = "192.0.2.1:3100"');
  assert.match(await run("moim user ban eve"), /this machine is not 192\.0\.2\.1[^]*exit 2/);

  await install('auth = "open"');
  assert.match(await run("moim status"), /using the "moim dev" cluster[^]*exit 0/, "the package's node has never run");
  assert.match(await run("MOIM_CONFIG=/etc/moim/moim.toml moim user ban eve"), /no node responds[^]*exit 1/);
  await run("mkdir /var/lib/moim");
  assert.match(await run("moim user ban eve"), /no node responds[^]*exit 1/);

  await start("moim serve --auth open --name other --client 127.0.0.1:5000 2> log");
  await until("moim status --check --admin 3100", /^exit 0/);
  await run("touch /etc/moim/admin.token");
  assert.equal(await run("moim status --check"), "exit 0\n", "a node without tokens needs no file with a token");
  await install("no TOML");
  assert.match(await run("moim status --check"), /^moim: warning: .*moim\.toml:1.*\nexit 0/);
  assert.match(await run("moim user ban eve"), /moim\.toml:1[^]*exit 2/);
  await install('admin = "127.0.0.1:3110"');
  for (const command of ["moim user ban eve", "MOIM_CONFIG=/etc/moim/moim.toml moim user ban eve"]) {
    assert.match(await run(command), /add --admin 127\.0\.0\.1:3100[^]*no node responds \(127\.0\.0\.1:3110[^]*exit 1/);
  }
  await start(
    "moim serve --config /etc/moim/moim.toml --auth open --data second --client 127.0.0.1:5010 --peer 3210 2> second.log",
  );
  await until("moim status --check --admin 3110", /^exit 0/);
  assert.match(await run("moim user ban eve"), /two nodes are running on this machine[^]*exit 2/);
  for (const port of [3100, 3101, 3110]) assert.match(await run(`curl -s 127.0.0.1:${port}/v1/bans`), /"bans":\[\]/);
});

test("a node that listens on every address is one node", { skip }, async (t) => {
  const { run, until, start } = await machine(t);
  await run("mount -t tmpfs tmpfs /etc && mkdir /etc/moim");
  await run("moim token admin --role read --name ada | tee /etc/moim/admin.token | tail -1 > operators");
  await run(`printf 'admin = "127.0.0.2:3100"\\nadmin-tokens-file = "operators"' > /etc/moim/moim.toml`);
  await start("moim serve --config /etc/moim/moim.toml --auth open --admin 0.0.0.0:3100 2> log");
  await until("moim status --check", /^exit 0/);
});
