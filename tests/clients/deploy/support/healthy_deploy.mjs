// A deploy that must succeed.
import assert from "node:assert/strict";
import { EXIT } from "./command.mjs";

/// Runs the deploy, and checks that it reached every node, that every resident is served, and that no stop warned about the
/// quorum. Returns the ended command.
export async function healthyDeploy({ deployment, traffic }, method, options) {
  const before = await deployment.rows();
  const logged = new Map(deployment.nodes.map((node) => [node, node.log().length]));
  const command = await deployment.deploy(method, options).exits(EXIT.done);
  assert.deepEqual(
    (await deployment.untouchedSince(before)).map(({ name }) => name),
    [],
    command.transcript,
  );
  await traffic.served(traffic.residents.length);
  for (const [node, length] of logged)
    assert.equal(
      node
        .log()
        .slice(length)
        .match(/.*(ends|loses) the quorum.*/)?.[0],
      undefined,
    );
  return command;
}
