// Generates the files that nodes serve from the script's parts. They are committed, so that a build needs no Node.js.
//
//   node lint/served.mjs --write | --check

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { runInNewContext } from "node:vm";
import { transformSync } from "esbuild";
import { OLDEST } from "./baseline.mjs";

const inScript = (/** @type {string} */ path) => fileURLToPath(new URL(`../../../src/server/script/${path}`, import.meta.url));

const readable = execFileSync(process.execPath, [inScript("join.mjs")], { encoding: "utf8" });
const target = ["chrome", "firefox", "safari"].map((browser) => `${browser}${OLDEST[browser]}`);
const { code } = transformSync(readable, { minify: true, target });
const head = `${readable.slice(0, readable.indexOf("\n"))}\n// This file is minified. Nodes serve its source as exosphere.readable.js.\n`;

// For an older target, the minifier would add its helpers as globals.
const page = {};
runInNewContext(code, page);
assert.deepEqual(Object.keys(page), ["exosphere"]);
for (const name of ["ConnectionError", "Refusal", "TimeoutError"]) assert.equal(page.exosphere[name].name, name);

for (const [name, text] of Object.entries({ "exosphere.js": head + code, "exosphere.readable.js": readable })) {
  const path = inScript(`served/${name}`);
  if (process.argv[2] === "--write") writeFileSync(path, text);
  else assert.ok(readFileSync(path, "utf8") === text, `${path} is out of date: run \`npm run --prefix tests/clients fix\``);
}
