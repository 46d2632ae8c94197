// JSON in which integers beyond 2^53 stay exact, as `BigInt`s.
//
// The oldest supported browsers lack `JSON.rawJSON`, and give a reviver no source text. So such an integer passes
// through the browser's own functions as a string with a random prefix, which no other string has.

import { randomId } from "./common.js";

// The strings and the numbers of valid JSON.
const JSON_TOKENS = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;

/** @type {(text: string) => any} Does what `JSON.parse` does, but reads an integer beyond 2^53 as a `BigInt`. */
export function parseJson(text) {
  const value = JSON.parse(text);
  return hasLargeNumber(value) ? parseExactly(text) : value;
}

/** @type {(text: any) => any} Parses a text as JSON. Returns the text itself if it is not JSON. */
export function parseOrText(text) {
  try {
    return typeof text === "string" ? parseJson(text) : text;
  } catch {
    return text;
  }
}

/** @type {(value: unknown) => string | undefined} Does what `JSON.stringify` does, but writes a `BigInt` as a number. */
export function writeJson(value) {
  try {
    return JSON.stringify(value);
  } catch {
    // Any other cause than a `BigInt` throws again.
    const prefix = randomId();
    const text = JSON.stringify(value, (_, part) => (typeof part === "bigint" ? prefix + part : part));
    return text.replace(new RegExp(`"${prefix}(-?\\d+)"`, "g"), "$1");
  }
}

/** @type {(text: string) => any} The text must be valid JSON. */
function parseExactly(text) {
  const prefix = randomId();
  const isLarge = (/** @type {string} */ token) => /^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token));
  const quoted = text.replace(JSON_TOKENS, (token) => (isLarge(token) ? `"${prefix}${token}"` : token));
  return JSON.parse(quoted, (_, part) =>
    typeof part === "string" && part.startsWith(prefix) ? BigInt(part.slice(prefix.length)) : part,
  );
}

/**
 * Returns whether parsed JSON has a number that may be rounded. That is faster than a search of its text for digits.
 * Every message passes here, so measure a change with `benches/parsing.mjs`.
 * @type {(value: any) => boolean}
 */
function hasLargeNumber(value) {
  if (typeof value === "number") return Math.abs(value) > Number.MAX_SAFE_INTEGER;
  return typeof value === "object" && hasLargePart(value);
}

/** @type {(parts: any) => boolean} */
function hasLargePart(parts) {
  if (Array.isArray(parts)) {
    let at = 0;
    // Numbers have a loop of their own. In one that also sees objects, V8 copies each number to the heap.
    if (typeof parts.at(0) === "number") while (at < parts.length && isSmallNumber(parts[at])) at++;
    for (; at < parts.length; at++) if (hasLargeNumber(parts[at])) return true;
  } else {
    for (const key in parts) if (hasLargeNumber(parts[key])) return true;
  }
  return false;
}

/** @type {(value: unknown) => boolean} */
function isSmallNumber(value) {
  return typeof value === "number" && Math.abs(value) <= Number.MAX_SAFE_INTEGER;
}
