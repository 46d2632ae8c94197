// Packs the npm package of `exosphere.js` and installs it into an empty folder. Then JavaScript imports it there,
// and TypeScript checks programs that use it as a module and as a global. A copy of the page of `board` builds with it.
//
//   node drivers/script/npm-package.mjs VERSION URL_OF_A_NODE

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { cp, mkdtemp, readdir, readFile, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
const ROOT = here("../../../..");
const TSC = here("../../node_modules/typescript/bin/tsc");

const AS_MODULE = `
import exosphere, { connect, ConnectionError, Refusal, type Client, type Options } from "exosphere";

const options: Options = { onMessage: (message, { topic }) => console.log(topic, message), persist: "chat" };
const client: Client = connect("http://localhost/chat", options);
const { nodes } = await client.push({ text: "hello" });
nodes.toFixed(exosphere.version);
const typed = connect<{ title: string }, { add: string }>("http://localhost/live", { json: true });
typed.on("message", ({ title }) => console.log(title.length));
const tasks = typed.subscribe("/project/7", { history: 5, onMessage: ({ title }) => console.log(title.length) });
await tasks.push({ add: "a task" }).catch((error) => error instanceof Refusal || (error instanceof ConnectionError && error.status));
// @ts-expect-error That is not what this client sends.
tasks.push({ title: "a task" });
const board = typed.subscribe<{ card: string }, { move: string }, { x: number }>("/board/7", { onFleeting: ({ x }, { from }) => console.log(x, from?.principal) });
board.pushFleeting({ x: 1 });
(await board.ask<{ version: number }>({ move: "a" }))?.version.toFixed();
await typed.renew({ forget: true });
// @ts-expect-error There is no such option.
connect("http://localhost/chat", { onMassage() {} });
`;

const AS_GLOBAL = `
/// <reference types="exosphere" />
exosphere.connect("/chat").close();
// @ts-expect-error There is no such function.
exosphere.disconnect();
`;

const [version, node] = process.argv.slice(2);
const home = await mkdtemp(join(tmpdir(), "exosphere-package-"));
const source = join(home, "checkout/src/server/script");
try {
  for (const path of ["src/server/script", "src/server/script.rs", "LICENSE-APACHE", "LICENSE-MIT"]) await cp(join(ROOT, path), join(home, "checkout", path), { recursive: true });
  const npm = (...args) => execFileSync("npm", [...args, "--offline", "--loglevel=error"], { cwd: home, encoding: "utf8" });
  // Before the name of the archive, npm prints which scripts it runs.
  const archive = npm("pack", source).trim().split("\n").at(-1);
  assert.equal(archive, `exosphere-${version}.tgz`, "the npm package has the version of the crate");
  assert.deepEqual(await contentsOf(source), await contentsOf(join(ROOT, "src/server/script")), "packing restores the checkout");
  npm("install", "--prefix", home, `./${archive}`);

  const installed = join(home, "node_modules/exosphere");
  assert.deepEqual((await readdir(installed)).sort(), [
    "LICENSE-APACHE", "LICENSE-MIT", "README.md", "exosphere.cjs", "exosphere.d.ts", "exosphere.js", "exosphere.mjs", "join.mjs", "package.json", "parts",
    "react.boundary.mjs", "react.cjs", "react.d.ts", "react.mjs", "wrapper.js",
  ]);

  const { scripts } = JSON.parse(await readFile(join(installed, "package.json"), "utf8"));
  assert.deepEqual(Object.keys(scripts), ["prepack", "postpack"], "pnpm refuses a package with an install script");

  const program = join(home, "program.mjs");
  await writeFile(program, `
    export * from "exosphere";
    export { default } from "exosphere";
    export const script = import.meta.resolve("exosphere/exosphere.js");
  `);
  const { default: exosphere, connect, plug, script } = await import(pathToFileURL(program).href);
  assert.deepEqual([exosphere.connect, exosphere.plug], [connect, plug]);
  assert.throws(() => connect([]), /no URL to connect to/);
  const served = await (await fetch(new URL("/exosphere.js", node))).text();
  assert.equal(await readFile(new URL(script), "utf8"), served, "the package has the script that nodes serve");

  await writeFile(join(home, "module.mts"), AS_MODULE);
  await writeFile(join(home, "global.ts"), AS_GLOBAL);
  const options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "es2022", "--moduleDetection", "auto"];
  execFileSync(process.execPath, [TSC, ...options, "module.mts", "global.ts"], { cwd: home, stdio: "inherit" });

  // As if an earlier `npm pack` had been interrupted.
  execFileSync(process.execPath, [join(source, "pack.mjs")]);
  await buildCopyOfBoard(served);
  assert.deepEqual(await contentsOf(source), await contentsOf(join(ROOT, "src/server/script")), "packing again restores the checkout");

  const before = await timesOfSource();
  const linked = join(home, "linked");
  npm("install", "--prefix", linked, source);
  assert.equal(evaluate(linked, 'await import("exosphere/exosphere.js"), typeof exosphere.connect'), "function");
  assert.deepEqual(await timesOfSource(), before, "installing writes nothing into the checkout");
} finally {
  await rm(home, { recursive: true });
}

async function buildCopyOfBoard(served) {
  const cwd = join(home, "page");
  await cp(join(ROOT, "examples/board/page"), cwd, { recursive: true, filter: (path) => !["node_modules", "dist"].includes(basename(path)) });
  const npm = (...args) => execFileSync("npm", [...args, "--prefer-offline", "--no-audit", "--loglevel=error"], { cwd });
  const commands = (await readFile(join(ROOT, "docs/clients.md"), "utf8")).match(/^npm .*$/gm);
  assert.equal(commands.length, 2, "the manual packs and installs");
  for (const command of commands) npm(...command.split(" ").slice(1).map((word) => word.replace("/path/to/exosphere", join(home, "checkout"))));
  // The package must survive the next install.
  npm("install");
  assert.equal(await readFile(join(cwd, "node_modules/exosphere/exosphere.js"), "utf8"), served);
  const { status, stdout, stderr } = spawnSync("npm", ["run", "--silent", "build", "--", "--logLevel", "warn"], { cwd, encoding: "utf8" });
  assert.deepEqual([status, stdout, stderr], [0, "", ""], "Vite builds without a warning");

  const boundary = evaluate(cwd, 'import.meta.resolve("exosphere/react")', "--conditions=react-server");
  assert.match(await readFile(new URL(boundary), "utf8"), /^"use client";$/m);
  const exportsOf = (module) => evaluate(cwd, `Object.keys(await import("${module}"))`);
  assert.equal(exportsOf(boundary), exportsOf("exosphere/react"));
}

/** Returns the value of an expression in a module of the project at `cwd`, as text. */
function evaluate(cwd, expression, ...flags) {
  return execFileSync(process.execPath, [...flags, "--input-type=module", "--eval", `console.log((${expression}))`], { cwd, encoding: "utf8" }).trim();
}

async function timesOfSource() {
  const names = [".", ...await readdir(source, { recursive: true })];
  return Promise.all(names.map(async (name) => [name, (await stat(join(source, name))).mtimeMs]));
}

async function contentsOf(folder) {
  const files = (await readdir(folder, { withFileTypes: true })).filter((entry) => entry.isFile());
  return Object.fromEntries(await Promise.all(files.map(async ({ name }) => [name, await readFile(join(folder, name), "utf8")])));
}
