// Prints the classic script `exosphere.js` for the npm package, or writes it with `--install`. Nodes join the same text in `script.rs`.

import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";

const PARTS = [
  "client", "client/keeper", "client/phase", "client/pulse", "client/recognition", "dialing", "dialing/nodes",
  "dialing/ladder", "dialing/race", "address", "transports", "turns", "postman", "owner", "channels",
  "channel", "listener", "state", "copy", "http", "errors", "outbox", "inbox", "storage/database",
  "storage/store", "storage/locks", "storage", "common", "plug", "api",
];

const read = (path) => readFileSync(new URL(path, import.meta.url), "utf8").replaceAll("\r", "");
const parts = PARTS.map((name) => read(`parts/${name}.js`)).join("\n");
const body = parts.replace(/^(import .*\n)+\n/gm, "").replace(/^export /gm, "").replace(/^(?=.)/gm, "  ");
const script = read("wrapper.js").replace("// The parts go here.", () => body.trim());

// npm also runs `--install` in a checkout that it only links to.
const isCheckout = existsSync(new URL("../script.rs", import.meta.url));
if (process.argv[2] !== "--install") {
  process.stdout.write(script);
} else if (!isCheckout) {
  const file = new URL("exosphere.js", import.meta.url);
  // The file may be read-only, or a hard link into the checkout.
  rmSync(file, { force: true });
  writeFileSync(file, script);
}
