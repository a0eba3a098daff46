// Released versions of moim, from which the tests upgrade. Each release adds one file, `moim-NAME.xz`, to their folder.
import { spawnSync } from "node:child_process";
import { closeSync, existsSync, openSync, readdirSync } from "node:fs";
import { join } from "node:path";
import { skipWithout } from "./installed.mjs";

/// Folder of the released binaries. They are too large for the repository.
const FOLDER = process.env.MOIM_TEST_RELEASES ?? "";

/// Names of all releases that are there. They are built for one kind of machine.
const canRun = process.platform === "linux" && process.arch === "x64";
const files = canRun && existsSync(FOLDER) ? readdirSync(FOLDER) : [];
export const releases = files.flatMap((file) => file.match(/^moim-(.+)\.xz$/)?.[1] ?? []).sort();

/// Reason why no upgrade can be tried, or false.
export const missing = releases.length ? skipWithout("xz") : "MOIM_TEST_RELEASES names no folder with released binaries for this machine";

/// Reason why that release cannot be run, or false.
export const skipWithoutRelease = (release) => missing || (!releases.includes(release) && `MOIM_TEST_RELEASES has no release ${release}`);

/// Unpacks the binary of a release into `folder` and returns its path.
export function unpack(release, folder) {
  const path = join(folder, `moim-${release}`);
  const file = openSync(path, "w", 0o755);
  const { status, error } = spawnSync("xz", ["-dc", join(FOLDER, `moim-${release}.xz`)], { stdio: ["ignore", file, "inherit"] });
  closeSync(file);
  if (status !== 0) throw new Error(`xz cannot unpack ${release}: ${error?.message ?? `exit code ${status}`}`);
  return path;
}
