// Prepares this folder for `npm pack`: adds the licences and the CommonJS files, and puts the classic script in the place
// of `exosphere.js`. With `--undo`, it restores the folder.

import { copyFileSync, existsSync, readFileSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";

const LICENCES = ["LICENSE-APACHE", "LICENSE-MIT"];

const COMMON_JS = ["exosphere.cjs", "react.cjs"];

const here = (path) => fileURLToPath(new URL(path, import.meta.url));

/** @type {(names: string) => string} Returns the exports of a CommonJS file, as Babel and TypeScript import them. */
const exportsOf = (names) => `\nmodule.exports = { __esModule: true, ${names} };\n`;

/** @returns {string} Returns the hooks for runtimes that load no ES modules, such as Jest. */
function hooksAsCommonJs() {
  const source = readFileSync(here("react.mjs"), "utf8");
  const names = [...source.matchAll(/^export function (\w+)/gm)].map(([, name]) => name);
  const body = source
    .replace(/^import ([^;]*) from (".*");/gm, "const $1 = require($2);")
    .replace("./exosphere.mjs", "./exosphere.cjs");
  return `"use strict";\n${body.replace(/^export /gm, "")}${exportsOf(names.join(", "))}`;
}

function prepare() {
  const script = readFileSync(here("served/exosphere.readable.js"), "utf8");
  writeFileSync(here("exosphere.cjs"), script + exportsOf("...globalThis.exosphere, default: globalThis.exosphere"));
  writeFileSync(here("react.cjs"), hooksAsCommonJs());
  for (const name of LICENCES) copyFileSync(here(`../../../${name}`), here(name));
  renameSync(here("exosphere.js"), here("unpacked.js"));
  copyFileSync(here("served/exosphere.js"), here("exosphere.js"));
}

function undo() {
  for (const name of [...LICENCES, ...COMMON_JS]) rmSync(here(name), { force: true });
  if (existsSync(here("unpacked.js"))) renameSync(here("unpacked.js"), here("exosphere.js"));
}

// An interrupted `npm pack` leaves the folder prepared, so each run restores it first.
undo();
if (process.argv[2] !== "--undo") prepare();
