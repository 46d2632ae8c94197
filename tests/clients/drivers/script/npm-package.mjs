// Packs the npm package of `exosphere.js` and installs it into an empty folder. Then JavaScript imports it there,
// and TypeScript checks programs that use it as a module and as a global.
//
//   node drivers/script/npm-package.mjs VERSION URL_OF_A_NODE

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdir, mkdtemp, readdir, readFile, rm, symlink, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { fileURLToPath, pathToFileURL } from "node:url";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
const SOURCE = here("../../../../src/server/script");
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
try {
  const npm = (...args) => execFileSync("npm", [...args, "--offline", "--loglevel=error"], { cwd: home, encoding: "utf8" });
  // Before the name of the archive, npm prints which scripts it runs.
  const archive = npm("pack", SOURCE).trim().split("\n").at(-1);
  assert.equal(archive, `exosphere-${version}.tgz`, "the npm package has the version of the crate");
  npm("install", "--prefix", home, `./${archive}`);

  const installed = join(home, "node_modules/exosphere");
  assert.deepEqual((await readdir(installed)).sort(), [
    "LICENSE-APACHE", "LICENSE-MIT", "README.md", "exosphere.d.ts", "exosphere.js", "exosphere.mjs", "package.json", "parts", "react.d.ts", "react.mjs",
  ]);

  const program = join(home, "program.mjs");
  await writeFile(program, `
    export * from "exosphere";
    export { default } from "exosphere";
    export const script = import.meta.resolve("exosphere/exosphere.js");
  `);
  const { default: exosphere, connect, plug, script } = await import(pathToFileURL(program).href);
  assert.deepEqual([exosphere.connect, exosphere.plug], [connect, plug]);
  assert.throws(() => connect([]), /no URL to connect to/);
  const served = await fetch(new URL("/exosphere.js", node));
  assert.equal(await readFile(new URL(script), "utf8"), await served.text(), "the package has the script that nodes serve");

  await writeFile(join(home, "module.mts"), AS_MODULE);
  await writeFile(join(home, "global.ts"), AS_GLOBAL);
  const options = ["--noEmit", "--strict", "--module", "nodenext", "--target", "es2022", "--moduleDetection", "auto"];
  execFileSync(process.execPath, [TSC, ...options, "module.mts", "global.ts"], { cwd: home, stdio: "inherit" });

  // The manual's command, in a project of Vite.
  const [, flags] = /^npm install(.*) \/path\/to\/exosphere\/src\/server\/script$/m.exec(await readFile(here("../../../../docs/clients.md"), "utf8"));
  const project = join(home, "project");
  await mkdir(project);
  await writeFile(join(project, "package.json"), "{}");
  await writeFile(join(project, "index.html"), '<script type="module">import * as hooks from "exosphere/react"; console.log(hooks);</script>');
  npm("install", ...flags.split(" ").filter(Boolean), "--prefix", project, SOURCE);
  await symlink(here("../../node_modules/react-19"), join(project, "node_modules/react"));
  execFileSync(process.execPath, [here("../../node_modules/vite/bin/vite.js"), "build", "--logLevel", "error"], { cwd: project, stdio: "inherit" });
} finally {
  await rm(home, { recursive: true });
}
