// Prepares this folder for `npm pack`: adds the licences, and puts the classic script in the place of `exosphere.js`.
// With `--undo`, it restores the folder.

import { execFileSync } from "node:child_process";
import { copyFileSync, existsSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"];

const here = (path) => fileURLToPath(new URL(path, import.meta.url));

function prepare() {
  const script = execFileSync(process.execPath, [here("join.mjs")]);
  for (const name of LICENCES) copyFileSync(here(`../../../${name}`), here(name));
  renameSync(here("exosphere.js"), here("unpacked.js"));
  writeFileSync(here("exosphere.js"), script);
}

function undo() {
  for (const name of LICENCES) rmSync(here(name), { force: true });
  if (existsSync(here("unpacked.js"))) renameSync(here("unpacked.js"), here("exosphere.js"));
}

// An interrupted `npm pack` leaves the folder prepared, so each run restores it first.
undo();
if (process.argv[2] !== "--undo") prepare();
