// Compares how long this script and an older one take to read a message.
//
//   node benches/parsing.mjs OLD
//
// `OLD` is the folder `src/server/script` of the other commit. The first ratio is for the whole way from a frame's
// text to `onMessage`. The second is for the parsers alone: of the frame, and of the JSON in it. Rounds of both scripts
// alternate, and each ratio is the median of its pairs.

import { resolve } from "node:path";
import { parseJson } from "../src/server/script/parts/json.js";
import { Postman } from "../src/server/script/parts/postman.js";

const { Postman: OldPostman } = await import(resolve(process.argv[2], "parts/postman.js"));

const ORDER_DIGITS = 32;
const ROUNDS = 301;
const ROUND_CHARACTERS = 300_000;

const row = (at) => ({ id: 48_000 + at, title: `Buy ${at} bottles of milk`, isDone: at % 2 === 0, at: 1_799_405_757_000 + at });
const list = (length, item) => Array.from({ length }, (_, at) => item(at));

/** @type {Record<string, (at: number) => unknown>} */
const KINDS = {
  "a line of a chat": (at) => ({ author: "ana", text: `See you at ${at} o'clock, at the usual place` }),
  "a row": row,
  "100 rows": (at) => list(100, (more) => row(at + more)),
  "a cursor": (at) => ({ x: Math.sin(at) * 1000, y: Math.cos(at) * 1000 }),
  "100 fractions": (at) => list(100, (more) => Math.sin(at + more)),
  "100 timestamps": (at) => list(100, (more) => 1_799_405_757_000 + at + more),
  "a text of 10 KB": (at) => `Line ${at} of a long document. `.repeat(370),
  "ids as strings": (at) => ({ ...row(at), id: `${1541815603606036481n + BigInt(at)}` }),
  "a row with a large id": (at) => ({ ...row(at), id: 2 ** 60 + 1024 * at }),
};

for (const [kind, dataOf] of Object.entries(KINDS)) {
  const frameOf = (at) => {
    const message = JSON.stringify(["said", dataOf(at)]);
    return JSON.stringify({ id: `5f3a9c1e7b2d4086-${at}`, topic: "/live", message, order: `${at}`.padStart(ORDER_DIGITS, "0") });
  };
  const frames = list(Math.ceil(ROUND_CHARACTERS / frameOf(1).length), frameOf);
  const whole = ratioOf(() => receive(frames, Postman), () => receive(frames, OldPostman));
  const parsers = ratioOf(() => parse(frames, parseJson), () => parse(frames, JSON.parse));
  console.log(kind.padEnd(24), whole.toFixed(3), parsers.toFixed(3));
}

/** @type {(ours: () => number, theirs: () => number) => number} */
function ratioOf(ours, theirs) {
  const ratios = list(ROUNDS, (round) => {
    if (round % 2 === 0) return ours() / theirs();
    const theirMs = theirs();
    return ours() / theirMs;
  });
  return ratios.sort((one, other) => one - other)[ROUNDS >> 1];
}

/** @type {(frames: string[], Protocol: any) => number} */
function receive(frames, Protocol) {
  let count = 0;
  const postman = new Protocol({ json: true, onMessage: () => void (count += 1) });
  postman.inbox.resume();
  const began = performance.now();
  for (const frame of frames) postman.receive(frame);
  if (count !== frames.length) throw new Error(`only ${count} of ${frames.length} messages were delivered`);
  return performance.now() - began;
}

/** @type {(frames: string[], parser: (text: string) => unknown) => number} */
function parse(frames, parser) {
  const began = performance.now();
  for (const frame of frames) parser(JSON.parse(frame).message);
  return performance.now() - began;
}
