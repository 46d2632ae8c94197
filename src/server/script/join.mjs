// Joins the modules in `parts` into one classic script, and prints it. `tests/clients/lint/served.mjs` saves that for nodes.
//
// So each `import` must end with `;` and rename nothing, `export` must stand before a declaration, and top-level names
// must be unique.

import { readFileSync } from "node:fs";

// `storage` and `api` come after the parts that they use while they load.
const PARTS = [
  "client",
  "client/persistence",
  "client/phase",
  "client/liveness",
  "client/http-reader",
  "client/identity-check",
  "client/single-use",
  "client/renewal",
  "dialing",
  "dialing/nodes",
  "dialing/fallback",
  "dialing/probe-race",
  "address",
  "transports",
  "tab-scheduler",
  "postman",
  "current-user",
  "channels",
  "channel",
  "channel/stall",
  "listener",
  "events",
  "state",
  "state/reducers",
  "state/copy",
  "state/kept",
  "state/map",
  "state/optimistic",
  "state/own-changes",
  "streams",
  "streams/assembly",
  "answering",
  "queries",
  "http",
  "errors",
  "outbox",
  "inbox",
  "storage/database",
  "storage/store",
  "storage/locks",
  "storage",
  "inbox/confirmer",
  "listener/queue",
  "outbox/backlog",
  "outbox/window",
  "outbox/questions",
  "outbox/giving-up",
  "outbox/unload-guard",
  "channel/missing",
  "client/page-exit",
  "client/token",
  "common",
  "json",
  "queue",
  "plug",
  "api",
];

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8").replaceAll("\r", "");
const parts = PARTS.map((name) => read(`parts/${name}.js`)).join("\n");
const body = parts
  .replace(/^(import [^;]*;\n)+\n/gm, "")
  .replace(/^export /gm, "")
  .replace(/^(?=.)/gm, "  ");
const script = read("wrapper.js").replace("// The parts go here.", () => body.trim());

process.stdout.write(script);
