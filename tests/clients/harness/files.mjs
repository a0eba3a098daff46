// Searches a node's files for a text.
import { readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { Decompress } from "fzstd";

const ZSTD_MAGIC = Buffer.from([0x28, 0xb5, 0x2f, 0xfd]);

/// The bytes, and the content of each zstd frame in them: sled compresses its leaves, also those in free slots.
function* contents(bytes) {
  yield bytes;
  for (let at = bytes.indexOf(ZSTD_MAGIC); at >= 0; at = bytes.indexOf(ZSTD_MAGIC, at + 1)) {
    const parts = [];
    try {
      new Decompress((part) => parts.push(Buffer.from(part))).push(Uint8Array.from(bytes.subarray(at)), true);
    } catch {
      // The padding after a frame is no frame.
    }
    yield Buffer.concat(parts);
  }
}

/// Names of the files below `folder` that hold `text`.
export function filesWith(folder, text) {
  const files = readdirSync(folder, { recursive: true }).filter((name) =>
    statSync(join(folder, name), { throwIfNoEntry: false })?.isFile(),
  );
  return files.filter((name) => [...contents(readFileSync(join(folder, name)))].some((bytes) => bytes.includes(text)));
}
