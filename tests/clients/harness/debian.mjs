// File systems of Debian 12, which debootstrap makes. It needs root.
import { execFileSync } from "node:child_process";
import { existsSync, readFileSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { requireProgram } from "./installed.mjs";

/// The server from which this machine gets its own packages.
function mirror() {
  const folder = "/etc/apt/sources.list.d";
  const sources = [...readdirSync(folder).map((name) => join(folder, name)), "/etc/apt/sources.list"].filter((file) =>
    existsSync(file),
  );
  return (
    sources
      .map((file) => readFileSync(file, "utf8").match(/^[^#\n]*?(https?:\S+\/debian\/?)\s*/m)?.[1])
      .find(Boolean) ?? ""
  );
}

/// Returns the folder of a minimal system with these further packages. The folder is made once, so a test must not change it.
export function debianSystem(...packages) {
  const folder = fileURLToPath(new URL(`../../../target/${["debian", ...packages].join("_")}`, import.meta.url));
  if (existsSync(folder)) return folder;
  rmSync(`${folder}.part`, { recursive: true, force: true });
  const include = packages.length > 0 ? [`--include=${packages}`] : [];
  execFileSync(
    requireProgram("debootstrap"),
    ["--variant=minbase", ...include, "bookworm", `${folder}.part`, mirror()],
    { stdio: "pipe", timeout: 1_200_000 },
  );
  renameSync(`${folder}.part`, folder);
  return folder;
}
