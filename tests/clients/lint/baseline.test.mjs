// The ESLint rule in `baseline.mjs` reports functions that old browsers lack, and nothing else.

import { RuleTester } from "eslint";
import baseline, { OLDEST } from "./baseline.mjs";

const options = [{ oldest: OLDEST, optional: ["locks"] }];
const missing = (code) => ({ code, options, errors: 1 });

new RuleTester().run("functions", baseline.rules.functions, {
  valid: [
    "new URL(text).href",
    "[1].at(-1)",
    "new BroadcastChannel(name)",
    "navigator.locks.request(name, hold)",
    "timer.timeout(5); thing.anything()",
    "class Timer { withResolvers() { return this.withResolvers(); } }",
  ].map((code) => ({ code, options })),
  invalid: [
    "URL.canParse(text)",
    "AbortSignal.timeout(5)",
    "Promise.withResolvers()",
    "crypto.randomUUID()",
    "structuredClone(thing)",
    "globalThis.structuredClone(thing)",
    "[1].findLast(Boolean)",
    "form.requestSubmit()",
  ].map(missing),
});
