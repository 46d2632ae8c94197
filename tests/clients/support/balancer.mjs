// A minimal load balancer in front of several nodes, and a proxy that breaks WebSockets.

import http from "node:http";
import net from "node:net";
import { listen } from "./clients.mjs";

/** Starts a round-robin load balancer without sticky sessions. Plain requests skip dead nodes. Returns its port. */
export async function balancer(nodes) {
  let turn = 0;
  const server = http.createServer(async (request, response) => {
    const body = [];
    for await (const chunk of request) body.push(chunk);
    pass(nodes, request, Buffer.concat(body), response, turn++);
  });
  server.on("upgrade", (request, near, head) => {
    const ports = nodes();
    const far = net.connect(ports[turn++ % ports.length], "127.0.0.1", () => {
      const headers = request.rawHeaders.map((text, n) => text + (n % 2 ? "\r\n" : ": ")).join("");
      far.write(`${request.method} ${request.url} HTTP/1.1\r\n${headers}\r\n`);
      far.write(head);
      near.pipe(far).pipe(near);
    });
    for (const [one, other] of [[near, far], [far, near]]) {
      one.on("error", () => other.destroy());
      one.on("close", () => other.destroy());
    }
  });
  server.keepAliveTimeout = 0;
  return listen(server);
}

function pass(nodes, request, body, response, turn, tried = 1) {
  const ports = nodes();
  const { method, url, headers } = request;
  const options = { host: "127.0.0.1", port: ports[turn % ports.length], method, path: url, headers, agent: false };
  const far = http.request(options, (answer) => {
    response.writeHead(answer.statusCode, answer.headers);
    answer.on("error", () => response.destroy());
    answer.pipe(response);
  });
  far.on("error", (/** @type {any} */ error) => {
    if (error.code === "ECONNREFUSED" && tried < ports.length) pass(nodes, request, body, response, turn + 1, tried + 1);
    else response.destroy();
  });
  response.on("close", () => far.destroy());
  far.end(body);
}

/** Matches the request that upgrades an Engine.IO connection to a WebSocket. */
const UPGRADE = /^GET \S*[?&]sid=\S* HTTP[^]*\r\nupgrade: websocket/i;

/**
 * Starts a proxy that breaks each WebSocket by which a client upgrades its connection: one before anything
 * arrives, the next after the first bytes of either side, and so on. `reset` breaks another connection.
 */
export async function breaker(port, stages = 8) {
  const pairs = new Set();
  const state = {
    port: 0,
    /** How many WebSockets were broken. */
    broken: 0,
    reset: () => [...pairs][Math.floor(Math.random() * pairs.size)]?.(),
  };
  const server = net.createServer((near) => {
    const far = net.connect(port, "127.0.0.1");
    const reset = () => [near, far].forEach((socket) => socket.resetAndDestroy());
    pairs.add(reset);
    let left = Infinity;
    for (const [from, to] of [[near, far], [far, near]]) {
      from.setNoDelay(true);
      from.on("error", () => to.destroy());
      from.on("end", () => to.end());
      from.on("close", () => {
        to.destroy();
        pairs.delete(reset);
      });
      from.on("data", (bytes) => {
        if (left === Infinity && from === near && UPGRADE.test(bytes.toString("latin1"))) {
          left = state.broken++ % stages;
          // Keep `reset` away from this WebSocket. After a break between two packets, the client could wait 45 s for a
          // ping.
          pairs.delete(reset);
        }
        if (left-- > 0) to.write(bytes);
        else reset();
      });
    }
  });
  state.port = await listen(server);
  return state;
}
