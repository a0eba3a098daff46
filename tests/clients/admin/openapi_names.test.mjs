// Generated clients name their types after the schemas of /openapi.json, so each released name must keep its meaning.
import test from "node:test";
import assert from "node:assert/strict";
import { BIN, withCluster } from "../harness/cluster.mjs";
import { releases, skipWithoutRelease, unpack } from "../harness/releases.mjs";

/// Each reference to a schema, with the path that leads to it.
function referencesIn(value, path = "") {
  if (typeof value !== "object" || value === null) return [];
  if (value.$ref?.startsWith("#/components/schemas/")) return [`${path}: ${value.$ref}`];
  return Object.entries(value).flatMap(([key, inner]) => referencesIn(inner, `${path}/${key}`));
}

test(
  "each schema of the last release has its name, and is used in the same places",
  { skip: skipWithoutRelease(releases.at(-1)) },
  withCluster({ nodes: 1, start: false }, async ({ cluster }) => {
    const [node] = cluster.nodes;
    async function documentOf(bin) {
      node.bin = bin;
      node.start();
      await cluster.ready(node);
      const document = await cluster.admin(node, "/openapi.json");
      await node.term();
      return document;
    }
    const released = referencesIn(await documentOf(unpack(releases.at(-1), cluster.folder)));
    const document = await documentOf(BIN);
    const present = referencesIn(document);

    assert.ok(released.length > 100);
    const changed = released.filter((reference) => !present.includes(reference));
    assert.deepEqual(changed, []);
    const dangling = present.filter((reference) => !(reference.split("/").at(-1) in document.components.schemas));
    assert.deepEqual(dangling, []);
  }),
);
