// The peer of the site's rooms: socket.io on Node.js, with a namespace for each room. It ends with its input.

import { createServer } from "node:http";
import { createRequire } from "node:module";

const { Server } = createRequire(new URL("../../tests/clients/", import.meta.url))("socket.io");

const http = createServer();
new Server(http).of(/^\/room\//).on("connection", (/** @type {any} */ socket) => {
  socket.on("ignore", (/** @type {string} */ _text, /** @type {Function} */ acknowledge) => acknowledge({}));
  socket.on("say", (/** @type {string} */ text, /** @type {Function} */ acknowledge) => {
    socket.nsp.emit("said", text);
    acknowledge({});
  });
});
http.listen(0, "127.0.0.1", () => {
  const { port } = /** @type {import("node:net").AddressInfo} */ (http.address());
  console.log(JSON.stringify({ url: `http://127.0.0.1:${port}` }));
});
process.stdin.resume().on("end", () => process.exit());
