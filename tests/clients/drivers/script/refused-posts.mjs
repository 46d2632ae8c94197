// exosphere.js behind a proxy that refuses long posts, and all posts of some pages.

import assert from "node:assert/strict";
import { TIMEOUT, readArguments, run, until } from "../../support/clients.mjs";

const { alone: [url] } = readArguments("drivers/script/refused-posts.mjs URL", 1);
// As on a page with TLS that is given a URL without it.
globalThis.WebSocket = /** @type {any} */ (function () {
  throw new Error("an insecure WebSocket may not be opened");
});
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

await run(120_000, async () => {
  const [errors, heard] = [[], []];
  const options = { onError: (error) => errors.push(error.message), onMessage: (message) => void heard.push(message) };
  const client = exosphere.connect(url, options);
  const texts = ["a".repeat(10_000), "b".repeat(10_000), "c".repeat(20_000), "hi \u{1f600}".slice(0, 4)];
  const pushed = await Promise.allSettled(texts.map((text) => client.push(text)));
  assert.deepEqual(pushed.map(({ status }) => status), ["fulfilled", "fulfilled", "rejected", "fulfilled"]);
  await until(() => heard.length === 3, TIMEOUT, "the other messages arrive");
  assert.deepEqual(heard, [texts[0], texts[1], "hi \ufffd"]);
  assert.match(errors[0], /insecure WebSocket/);
  client.close();

  const refused = exosphere.connect(`${url}?refuse`, { ...options, transports: ["sse"] });
  refused.push("hello");
  await until(() => errors.some((error) => error.includes("403 to a POST")), TIMEOUT, () => `the refusal is reported: ${errors}`);
  refused.close();
  return {};
});
