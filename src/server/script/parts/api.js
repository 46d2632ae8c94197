// The public API: `connect` and `plug`, in the global `exosphere`.

import { Client } from "./client.js";
import { ConnectionError, Refusal, TimeoutError } from "./errors.js";
import { plug } from "./plug.js";
import { VERSION } from "./postman.js";

/** Connects to one of these URLs, which have the same path. Reconnects until the client is closed. */
function connect(urls, options = {}) {
  return new Client(urls, options);
}

// A console shows the name of an error's class, which minifying changes.
for (const [name, type] of Object.entries({ ConnectionError, Refusal, TimeoutError }))
  Object.defineProperty(type, "name", { value: name });

// The compiler compares this constant with `exosphere.d.ts`. It would not check an assignment to `page`.
/** @type {typeof import("../exosphere.js").default} */
const api = Object.freeze({ connect, plug, version: VERSION, ConnectionError, Refusal, TimeoutError });
/** @type {any} */
const page = globalThis;
page.exosphere = api;
