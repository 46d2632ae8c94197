// socket.io-client 4 signs in with `auth: { token }`, behind a load balancer that sends each request to another node.
// Its tokens expire, and the server sends numbers to its user. Over each transport, the client must come back with a
// new token, recover its session, and miss no number.

import { io } from "socket.io-client";
import { balancer } from "../../support/balancer.mjs";
import { check, TIMEOUT, readArguments, run, until } from "../../support/clients.mjs";

const { alone: urls } = readArguments("drivers/socketio/tokens.mjs URL_A URL_B", 2);

await run(120_000, async () => {
  const port = await balancer(() => urls.map((url) => Number(new URL(url).port)));
  const kinds = [["polling"], ["websocket"], ["polling", "websocket"]];
  await Promise.all(kinds.map((transports) => renew(`http://127.0.0.1:${port}`, transports)));
  return {};
});

/**
 * @param {string} url
 * @param {string[]} transports
 */
async function renew(url, transports) {
  const tokens = ["brief-ana"];
  const auth = (send) => send({ token: tokens.pop() ?? "ana" });
  const socket = io(url, { transports, auth, forceNew: true, reconnectionDelay: 300 });
  const numbers = new Set();
  socket.on("message", (text) => numbers.add(Number(text)));
  await until(() => socket.recovered, TIMEOUT, `${transports} recovers with a new token`);
  const before = numbers.size;
  await until(() => numbers.size > before + 10, TIMEOUT, `${transports} gets further messages`);
  const span = Math.max(...numbers) - Math.min(...numbers) + 1;
  check(numbers.size === span, `${transports} got ${[...numbers]}`);
  const [user] = await new Promise((resolve) => socket.emit("who", (...answer) => resolve(answer)));
  check(user === "ana", `${transports} is ${user}`);
  socket.close();
}
