// Third-party programs that tests run. scripts/setup.sh installs them; a test whose program is missing is skipped.
import { existsSync } from "node:fs";
import { delimiter, resolve } from "node:path";

/// Path of a program, or undefined. A variable such as HAPROXY_BIN overrides the name. /usr/sbin is searched after PATH, because
/// Debian leaves it out for ordinary users.
export function findProgram(name) {
  const file = process.env[`${name.toUpperCase()}_BIN`] ?? name;
  return [...process.env.PATH.split(delimiter), "/usr/sbin"].map((folder) => resolve(folder, file)).find(existsSync);
}

/// Value for the `skip` option of a test that needs these programs: the reason, or false.
export function skipWithout(...names) {
  const missing = names.filter((name) => !findProgram(name));
  return missing.length > 0 && `needs ${missing.join(", ")}`;
}

/// Error on which `withCluster` skips the rest of its test.
export class MissingProgram extends Error {}

/// Path of a program. Throws `MissingProgram` if there is none.
export function requireProgram(name) {
  const path = findProgram(name);
  if (!path) throw new MissingProgram(`needs ${name}`);
  return path;
}
