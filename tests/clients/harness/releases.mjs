// Released versions of moim, from which the tests upgrade. scripts/build-releases.sh builds each into a file `moim-NAME.xz`.
import { spawnSync } from "node:child_process";
import { closeSync, copyFileSync, existsSync, mkdirSync, openSync, readFileSync, readdirSync, renameSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { skipWithout } from "./installed.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const FOLDER = resolve(ROOT, process.env.MOIM_TEST_RELEASES || "target/releases");
const UNPACKED = join(ROOT, "target/unpacked-releases");

/// Names of the releases in tests/releases.txt, oldest first.
export const listed = readFileSync(join(ROOT, "tests/releases.txt"), "utf8").match(/^[0-9a-f]{7}/gm);
const files = existsSync(FOLDER) ? readdirSync(FOLDER) : [];
const built = files.flatMap((file) => file.match(/^moim-(.+)\.xz$/)?.[1] ?? []);

/// Names of all releases, oldest first, followed by any other binaries in the folder.
export const releases = [...new Set([...listed, ...built])];

/// The oldest and the newest of these releases, or all of them in the nightly run.
export const sampleOf = (names) => (process.env.MOIM_TEST_NIGHTLY ? names : [names[0], names.at(-1)]);

/// Reason why that release cannot be run, or false. scripts/test.sh recognises the words "needs release".
export const skipWithoutRelease = (release) => (built.includes(release) ? skipWithout("xz") : `needs release ${release}`);

/// Unpacks an archive only once, because that takes a second. The result is renamed last, so other tests never see a part of it.
function unpackOnce(release) {
  const archive = join(FOLDER, `moim-${release}.xz`);
  const path = join(UNPACKED, `moim-${release}-${statSync(archive).size}`);
  if (existsSync(path)) return path;
  mkdirSync(UNPACKED, { recursive: true });
  const partial = `${path}.${process.pid}`;
  const file = openSync(partial, "w", 0o755);
  const { status, error } = spawnSync("xz", ["-dc", archive], { stdio: ["ignore", file, "inherit"] });
  closeSync(file);
  if (status !== 0) throw new Error(`xz cannot unpack ${release}: ${error?.message ?? `exit code ${status}`}`);
  renameSync(partial, path);
  return path;
}

/// Copies the binary of a release into `folder` and returns its path.
export function unpack(release, folder) {
  const path = join(folder, `moim-${release}`);
  copyFileSync(unpackOnce(release), path);
  return path;
}
