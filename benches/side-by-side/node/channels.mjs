// Clients that subscribe to many channels, and reconnect:
//
//   node channels.mjs PROTOCOL PORT CLIENTS CHANNELS
//
// Does one step for each line of its input, and answers with a line that has the step's duration in seconds. The steps
// are `connect`, `subscribe` and `reconnect`. Each topic has 100 subscribers. The clients send what the client
// library of their system does, and no more.

import { createInterface } from "node:readline";
import { WebSocket } from "ws";

const AT_ONCE = 256;
const [protocol, port, clients, channels] = process.argv.slice(2).map((text, at) => (at === 0 ? text : Number(text)));
const topicsOf = (number) => Array.from({ length: channels }, (_, at) => (number * channels + at) % Math.ceil((clients * channels) / 100));

class Client {
  /** @type {(frame: any) => void} */
  hear = () => {};

  /** @param {number} number */
  constructor(number) {
    this.topics = topicsOf(number);
  }

  /** @param {string} target */
  open(target) {
    this.socket = new WebSocket(`ws://127.0.0.1:${port}${target}`, { perMessageDeflate: false });
    this.socket.on("message", (data) => {
      for (const line of String(data).split("\n")) {
        const frame = JSON.parse(line);
        if (line === "{}") this.socket.send("{}");
        else if (frame.mark !== undefined) this.socket.send(JSON.stringify({ confirm: frame.mark }));
        else if (frame.error !== undefined) throw new Error(line);
        else this.hear(frame);
      }
    });
  }

  /** @type {(isLast: (frame: any) => boolean) => Promise<any>} */
  until(isLast) {
    return new Promise((resolve) => (this.hear = (frame) => isLast(frame) && resolve(frame)));
  }
}

class Exosphere extends Client {
  session = "0";

  async connect() {
    this.open(`/chat/live?X-Exosphere-Postman=1&X-Atmosphere-tracking-id=${this.session}`);
    const hello = await this.until((frame) => frame.hello !== undefined);
    this.session = hello.session;
    return hello;
  }

  async subscribe() {
    const request = JSON.stringify({ subscribe: this.topics.map((topic) => ({ topic: `/channel/${topic}` })) });
    const binary = Buffer.from(`\xffexosphere\0r${request}`, "latin1").toString("base64");
    this.socket.send(JSON.stringify({ id: "ask:0000000000000001.1", binary }));
    const { message } = await this.until((frame) => frame.answer !== undefined);
    if (!JSON.parse(message).every(({ position }) => position !== undefined)) throw new Error(message);
  }

  async reconnect() {
    // The session has kept its channels.
    if (!(await this.connect()).resumed) throw new Error("a session has expired");
  }
}

class Centrifugo extends Client {
  positions = [];

  connect(...commands) {
    this.open("/connection/websocket");
    this.socket.on("open", () => this.socket.send(['{"id":1,"connect":{}}', ...commands].join("\n")));
    return this.until((frame) => frame.connect !== undefined);
  }

  commands() {
    return this.topics.map((topic, at) => JSON.stringify({ id: at + 2, subscribe: { channel: `channel${topic}`, ...this.positions[at] } }));
  }

  subscribed() {
    let left = channels;
    return this.until(({ id, subscribe }) => {
      if (subscribe === undefined) return false;
      this.positions[id - 2] = { recover: true, epoch: subscribe.epoch, offset: subscribe.offset ?? 0 };
      left -= 1;
      return left === 0;
    });
  }

  subscribe() {
    this.socket.send(this.commands().join("\n"));
    return this.subscribed();
  }

  reconnect() {
    this.connect(...this.commands());
    return this.subscribed();
  }
}

const all = Array.from({ length: clients }, (_, number) => new (protocol === "centrifugo" ? Centrifugo : Exosphere)(number));
for await (const step of createInterface({ input: process.stdin })) {
  const began = performance.now();
  if (step === "reconnect") for (const { socket } of all) socket.terminate();
  const left = all.values();
  await Promise.all(Array.from({ length: AT_ONCE }, async () => {
    for (const client of left) await client[step]();
  }));
  console.log((performance.now() - began) / 1000);
}
process.exit();
