// The script of the last release, which comes from git, and today's.

import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import WebSocket from "ws";
import { home } from "./processes.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
const RELEASED = readFileSync(join(ROOT, "tests/released/commit"), "utf8").trim();
const SCRIPT = "src/server/script";

export const CURRENT_SCRIPT = join(ROOT, SCRIPT);

/** @type {(commit?: string, path?: string) => string} Returns a folder with a commit's script. It ends with the driver. */
export function checkOutScript(commit = RELEASED, path = SCRIPT) {
  if (spawnSync("git", ["cat-file", "-e", `${commit}^{commit}`], { cwd: ROOT }).status !== 0) {
    throw new Error(`git does not have the commit ${commit}. In a shallow clone, run \`git fetch --unshallow\``);
  }
  const folder = mkdtempSync(join(home, "script-"));
  const archive = execFileSync("git", ["archive", `${commit}:${path}`], { cwd: ROOT, maxBuffer: Infinity });
  execFileSync("tar", ["-x", "-C", folder], { input: archive });
  return folder;
}

/** @type {(folder: string) => any} Joins the parts in a folder with its own `join.mjs`, runs that script, and returns its exports. */
export function loadScript(folder) {
  const source = execFileSync(process.execPath, [join(folder, "join.mjs")], { encoding: "utf8" });
  const scope = Object.assign(/** @type {any} */ (globalThis), { WebSocket, exosphere: undefined });
  (0, eval)(source);
  return scope.exosphere;
}
