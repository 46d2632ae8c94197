// socket.io-client 4 with its option `retries` repeats an event until it is acknowledged, also after a move to another
// node. The client must get the handler's answer, however many attempts that takes.

import { io } from "socket.io-client";
import { check, TIMEOUT, proxy, readArguments, run, through, until } from "../../support/clients.mjs";

const { alone: [a, b] } = readArguments("drivers/socketio/retries.mjs URL_A URL_B", 2);

await run(300_000, async () => {
  const way = await proxy(Number(new URL(a).port));
  const options = { transports: ["websocket"], retries: 100, ackTimeout: 100, reconnectionDelay: 20, reconnectionDelayMax: 50 };
  const socket = io(through(way, a), options);
  const other = io(b, { forceNew: true });
  const done = [];
  other.on("done", (text) => done.push(text));
  await until(() => socket.connected && other.connected, TIMEOUT, "both connect");
  const order = (text) => new Promise((resolve, reject) => {
    socket.emit("order", text, `key of ${text}`, (error, answer) => (error ? reject(error) : resolve(answer)));
  });
  for (const text of ["quick", "slow", "failing"]) {
    const answer = await order(text);
    check(answer === `did ${text}`, `${text} was answered by ${JSON.stringify(answer)}`);
  }
  // The answer is on its way when the client moves to the other node.
  way.stall();
  const answer = order("moved");
  await until(() => done.includes("moved"), TIMEOUT, () => `it is handled: ${done}`);
  way.target(Number(new URL(b).port));
  way.cut();
  check(await answer === "did moved", `moved was answered by ${JSON.stringify(await answer)}`);
  check(socket.recovered, "it has recovered");
  check(done.join() === "quick,slow,failing,moved", `the other client heard ${done}`);
  socket.close();
  other.close();
  way.close();
  return {};
});
