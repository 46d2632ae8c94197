// Prints the classic script `exosphere.js` for the npm package. Nodes join the same text in `script.rs`.

import { readFileSync } from "node:fs";

const PARTS = ["client", "dialing", "address", "transports", "turns", "postman", "owner", "channels", "channel", "listener", "state", "copy", "rows", "errors", "outbox", "inbox", "storage", "common", "plug", "api"];

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8").replaceAll("\r", "");
const parts = PARTS.map((name) => read(`parts/${name}.js`)).join("\n");
const body = parts.replace(/^(import .*\n)+\n/gm, "").replace(/^export /gm, "").replace(/^(?=.)/gm, "  ");
process.stdout.write(read("wrapper.js").replace("// The parts go here.", () => body.trim()));
