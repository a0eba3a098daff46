// A trial for `runInSandbox`: the services of compose.yaml run from the built image, with unchanged names, ports and settings. Each
// node is recreated while stock clients chat through HAProxy. Then an admin token is revoked.
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { makeComposeSecrets } from "../../harness/compose_file.mjs";
import { startDns } from "../../harness/dns.mjs";
import { spawnGuarded } from "../../harness/guard.mjs";
import { http } from "../../harness/http.mjs";
import { requireProgram } from "../../harness/installed.mjs";
import { Load } from "../../harness/load.mjs";
import { token } from "../../harness/tokens.mjs";
import { eventually } from "../../harness/wait.mjs";
import { run } from "../../hosts/command.mjs";
import { ROOT } from "./build_image.mjs";
import { Container, GATEWAY, makeBridge } from "./container.mjs";

const DOCKER_DNS = "127.0.0.11";

export async function runTrial({ folder, image, compose }) {
  await makeBridge();
  const addresses = new Map();
  for (const host of [GATEWAY, DOCKER_DNS]) await startDns(addresses, { host, port: 53 });
  makeComposeSecrets(folder, ["chroot", `--userspec=${image.config.User}`, image.root, ...image.config.Entrypoint]);
  const secret = (name) => readFileSync(join(folder, "secrets", name), "utf8").split("\n")[0];

  const { balancer, ...services } = compose.services;
  const nodes = Object.keys(services).map((name) => new Container(name, { image, compose, folder }));
  for (const node of nodes) await node.mount();
  const up = async (node) => {
    await node.start();
    addresses.set(node.name, node.address);
    await eventually(`${node.name} is healthy`, () => node.isHealthy(), { every: 500 });
  };
  const balancerConfig = join(ROOT, "scripts/deploy", balancer.volumes[0].split(":")[0]);
  spawnGuarded(requireProgram("haproxy"), ["-db", "-f", balancerConfig], { logFile: join(folder, "haproxy.log") });
  await Promise.all(nodes.map(up));
  await eventually("HAProxy has found a node", async () => (await http(3000, "/readyz")).status === 200);

  const auth = (user) => ({
    token: token(secret("nodes/jwt.secret"), { sub: user, rooms: ["*"], exp: Math.floor(Date.now() / 1000) + 3600 }),
  });
  const load = await Load.start({ urls: ["http://127.0.0.1:3000"], clients: 12, rooms: 4, rate: 10, auth });
  const ids = load.members.map(({ client }) => client.socket.id).sort();
  for (const node of nodes) {
    await load.goesOn(10);
    assert.equal(await node.stop(), 0);
    addresses.delete(node.name);
    await up(node);
  }
  const failures = await load.finish({ demand: { reconnects: ids.length } });

  const stateOf = ({ address }) =>
    http(3100, "/v1/state", { host: address, headers: { authorization: `Bearer ${secret("admin.token")}` } });
  for (const node of nodes) assert.deepEqual(Object.keys((await stateOf(node)).json.sids).sort(), ids);

  // sed replaces the file, which a mount of the single file would not show.
  const [, nextOperator] = (
    await run("chroot", [image.root, "moim", "token", "admin", "--role=operate", "--name=next"])
  ).split("\n");
  await run("sed", ["-i", `1c ${nextOperator}`, join(folder, "secrets/nodes/operators")]);
  for (const node of nodes)
    await eventually(`${node.name} refuses the old token`, async () => (await stateOf(node)).status === 401, {
      every: 500,
    });
  return { failures, summary: load.ledger.report() };
}
