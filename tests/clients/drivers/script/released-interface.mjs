// Today's script and hooks have all that those of a released commit have: when they run, and for TypeScript.
//
//   node drivers/script/released-interface.mjs COMMIT

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { readFileSync, writeFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { run } from "../../support/clients.mjs";
import { bundle, home } from "../../support/processes.mjs";

const here = (path) => fileURLToPath(new URL(path, import.meta.url));
const RELEASED = here(`../../../released/script/${process.argv[2]}`);
const TODAY = here("../../../../src/server/script");

/** Makes each kind of object that an application gets. */
const PROBE = `
  import { renderToString } from "react-dom/server";
  import * as script from "exosphere";
  import * as hooks from "exosphere/react";

  // It never gets its parameters, so it opens no connection.
  const client = script.connect("http://127.0.0.1/live", { parameters: () => new Promise(() => {}) });
  const plugged = script.plug({ subscribe: () => ({ close() {} }) }, { url: "http://127.0.0.1/chat" });
  plugged.close();
  const errors = Object.fromEntries(["ConnectionError", "Refusal", "TimeoutError"].map((name) => [name, new script[name]("why")]));
  export const objects = { script, global: globalThis.exosphere, hooks, client, channel: client.subscribe("/a"), plugged, ...errors };
  objects.state = client.follow?.("/b", (state) => state) ?? null;
  objects.view = objects.state?.view ?? null;
  function Page() {
    objects.useChannel = hooks.useChannel("/a");
    objects.useSharedState = hooks["useSharedState"]?.("/b", (state) => state) ?? null;
    return null;
  }
  renderToString(<hooks.ExosphereProvider client={client}><Page /></hooks.ExosphereProvider>);
`;

await run(300_000, async () => {
  const [released, today] = [await interfaceOf(RELEASED), await interfaceOf(TODAY)];
  assert.ok(released.includes("client.subscribe: function"), released.join("\n"));
  assert.deepEqual(released.filter((member) => !today.includes(member)), []);
  for (const folder of [RELEASED, TODAY]) compileApplicationWith(folder);
  return { members: released.length };
});

/** Lists the entry points of the package in `folder`, and the members of its objects with their types. */
async function interfaceOf(folder) {
  const alias = { exosphere: join(folder, "exosphere.mjs"), "exosphere/react": join(folder, "react.mjs") };
  const module = { exports: { objects: {} } };
  new Function("module", "require", await bundle(PROBE, { alias, platform: "node", format: "cjs" }))(module, createRequire(import.meta.url));
  const { exports } = JSON.parse(readFileSync(join(folder, "package.json"), "utf8"));
  const objects = Object.entries({ ...module.exports.objects, exports });
  return objects.flatMap(([name, object]) => membersOf(object).map((key) => `${name}.${key}: ${typeof object[key]}`));
}

function membersOf(object) {
  if (object === null) return [];
  return [...Object.getOwnPropertyNames(object), ...membersOf(Object.getPrototypeOf(object))];
}

/** Checks the types of the released `application.ts` against the declarations in `folder`. */
function compileApplicationWith(folder) {
  const paths = {
    exosphere: [join(folder, "exosphere.d.ts")],
    "exosphere/react": [join(folder, "react.d.ts")],
    react: [here("../../node_modules/@types/react/index.d.ts")],
  };
  const compilerOptions = { noEmit: true, strict: true, target: "es2022", module: "esnext", moduleResolution: "bundler", allowImportingTsExtensions: true, types: [], paths };
  const project = join(home, "tsconfig.json");
  writeFileSync(project, JSON.stringify({ compilerOptions, files: [join(RELEASED, "application.ts")] }));
  execFileSync(process.execPath, [here("../../node_modules/typescript/bin/tsc"), "--project", project], { stdio: "inherit" });
}
