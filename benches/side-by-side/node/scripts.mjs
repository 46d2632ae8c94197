// The scenario `rooms-500` with real clients of `exosphere.js`, to check the load generator against:
//
//   node scripts.mjs PORT PID [--warm-up 0.5] [--seconds 3]
//
// Prints one line of JSON: the node's processor time for each message, and the frames that clients sent for each.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { WebSocket } from "ws";
import { connect } from "../../../src/server/script/exosphere.mjs";

const [ROOMS, RATE, MESSAGE] = [500, 500, "x".repeat(128)];
const { positionals: [port, pid], values } = parseArgs({
  allowPositionals: true,
  options: { "warm-up": { type: "string", default: "0.5" }, seconds: { type: "string", default: "3" } },
});
const channels = [];
let [pushes, frames, deliveries] = [0, 0, 0];

globalThis.WebSocket = class extends WebSocket {
  constructor(url) {
    super(url);
    this.on("ping", () => (frames += 1));
  }

  send(text) {
    frames += 1;
    super.send(text);
  }
};

function cpuMicroseconds() {
  const ran = (thread) => parseInt(readFileSync(`/proc/${pid}/task/${thread}/schedstat`, "ascii"), 10);
  return readdirSync(`/proc/${pid}/task`).reduce((sum, thread) => sum + ran(thread), 0) / 1000;
}

async function pushInTurn(seconds) {
  const began = performance.now();
  for (let number = 0; number < seconds * RATE; number += 1) {
    const left = began + (number * 1000) / RATE - performance.now();
    if (left > 0) await sleep(left);
    channels[pushes++ % channels.length].push(MESSAGE);
  }
}

for (let number = 0; number < 2 * ROOMS; number += 1) {
  const client = connect(`http://127.0.0.1:${port}/live?user=user${number}`);
  channels.push(client.subscribe(`/chat/room${number % ROOMS}`, { onMessage: () => void (deliveries += 1) }));
  if (number % 50 === 49) await Promise.all(channels.map(({ ready }) => ready));
}
await pushInTurn(Number(values["warm-up"]));
const before = cpuMicroseconds();
frames = deliveries = 0;
await pushInTurn(Number(values.seconds));
const messages = deliveries / 2;
console.log(JSON.stringify({ cpu_us: (cpuMicroseconds() - before) / messages, reads: frames / messages }));
process.exit();
