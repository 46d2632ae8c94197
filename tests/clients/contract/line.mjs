// The network between a client and one node. It can be slow, down or dead, and can answer a request as a proxy would.

import net from "node:net";
import { listen, sleep } from "../support/clients.mjs";

/** @typedef {"history" | "state" | "post" | "poll" | "connect"} Kind What a request is for. */

/** The answer that never comes: a balancer has given the request to a frozen node. */
export const HANG = "hang";

export class Line {
  url = "";
  /** The node's port. */
  target = 0;
  /** In each direction, for all connections together. */
  bytesPerSecond = Infinity;
  /** A dead line accepts connections and passes nothing on, not even their end. */
  isDead = false;
  bytes = { up: 0, down: 0 };
  /** @type {{ kind: Kind, head: string, at: number }[]} */
  requests = [];
  /** All that the node has sent. */
  downloaded = "";
  /** @type {(kind: Kind, path: string) => string | { head: string, body: string } | void} May return a status and headers, also with a body, to answer in the node's place. */
  intercept = () => {};
  #isDown = false;
  #freeAt = { up: 0, down: 0 };
  #sockets = new Set();
  #hanging = new WeakSet();
  #server = net.createServer({ allowHalfOpen: true }, (near) => this.#accept(near));

  static async to(target) {
    const line = new Line();
    line.target = target;
    line.url = `http://127.0.0.1:${await listen(line.#server)}`;
    return line;
  }

  /** Ends all connections, and each new one until `up`. */
  down() {
    this.#isDown = true;
    for (const socket of this.#sockets) socket.destroy();
  }

  up() {
    this.#isDown = false;
  }

  #accept(near) {
    if (this.#isDown) return void near.destroy();
    const far = net.connect({ port: this.target, host: "127.0.0.1", allowHalfOpen: true });
    for (const socket of [near, far]) {
      this.#sockets.add(socket);
      socket.setNoDelay(true).on("error", () => {}).on("close", () => this.#sockets.delete(socket));
    }
    this.#forward(near, far, "up");
    this.#forward(far, near, "down");
  }

  async #forward(from, to, direction) {
    try {
      for await (const chunk of from) {
        if (direction === "down") this.downloaded += chunk.toString("latin1");
        else if (!from.writableEnded) this.#inspect(chunk.toString("latin1"), from);
        if (this.#hanging.has(from)) continue;
        if (direction === "down" || !from.writableEnded) await this.#carry(chunk, to, direction);
      }
    } catch {
      // A reset ends the connection as a close does.
    }
    if (!this.isDead) to.end();
  }

  async #carry(chunk, to, direction) {
    const size = Math.min(chunk.length, this.bytesPerSecond / 4);
    for (let at = 0; at < chunk.length && to.writable; at += size) {
      const piece = chunk.subarray(at, at + size);
      if (this.bytesPerSecond < Infinity) {
        const now = performance.now();
        this.#freeAt[direction] = Math.max(now, this.#freeAt[direction]) + 1000 * piece.length / this.bytesPerSecond;
        await sleep(this.#freeAt[direction] - now);
      }
      if (this.isDead) return;
      this.bytes[direction] += piece.length;
      to.write(piece);
    }
  }

  /** Neither client pipelines its requests, so a head begins a chunk. */
  #inspect(text, near) {
    const [head, path] = /^(?:GET|POST) (\S+) HTTP\/1\.1\r\n.*?\r\n\r\n/s.exec(text) ?? [];
    if (head === undefined) return;
    const kind = kindOf(head);
    this.requests.push({ kind, head, at: performance.now() });
    const answer = this.intercept(kind, path);
    if (answer === HANG) this.#hanging.add(near);
    else if (typeof answer === "string") near.end(response({ head: answer, body: "" }));
    else if (answer) near.end(response(answer));
  }
}

/** @type {(answer: { head: string, body: string }) => string} */
function response({ head, body }) {
  return `HTTP/1.1 ${head}\r\nContent-Length: ${body.length}\r\nConnection: close\r\n\r\n${body}`;
}

/** @type {(head: string) => Kind} */
function kindOf(head) {
  if (head.startsWith("POST")) return "post";
  if (/X-Exosphere-State/i.test(head)) return "state";
  if (/X-Exosphere-History/i.test(head)) return "history";
  return /X-Exosphere-Series/i.test(head) ? "poll" : "connect";
}
