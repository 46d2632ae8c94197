// exosphere.js asks the handler and answers the handler's questions, over each transport. It sends no question to a
// node of an earlier version, whose handler would take the question for a plain message.

import { check, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";
import { WebSocketServer } from "ws";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/questions.mjs URL", 1);

await run(300_000, async () => {
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) await exchange(transport);
  await oldNode();
  return { transports: 3 };
});

async function exchange(transport) {
  const told = [];
  const failures = [];
  let answer = /** @type {() => any} */ (() => 7);
  const client = exosphere.connect(alone[0], {
    transports: [transport],
    onMessage: (message) => void told.push(message),
    onError: (error) => void failures.push(error),
    onQuestion: (question) => (question === "how much?" ? answer() : null),
  });
  const ask = (message) => client.ask(message).catch(({ name, message }) => `${name}: ${message}`);
  const answers = [await ask("hello"), await ask("quietly"), await ask("rude"), await ask("ask me")];
  answer = () => Promise.reject(new Error("not today"));
  answers.push(await ask("ask me"));
  const expected = ["you said hello", undefined, "Refusal: mind your language", "you answered 7", "refused: not today"];
  check(JSON.stringify(answers) === JSON.stringify(expected), `${transport}: ${JSON.stringify(answers)}`);
  await until(() => told.length === 1, TIMEOUT, () => `${transport}: one message, not ${told}`);
  client.push("pushed");
  await until(() => told.length === 3, TIMEOUT, () => `${transport}: a push is answered by messages, not ${told}`);
  check(told[1] === "you said pushed", told[1]);
  for (const text of ["rude", "busy", "broken"]) {
    await client.push(text);
    await client.ask(text).catch((error) => failures.push(error));
  }
  const temporary = failures.map((error) => error.temporary).join();
  check(temporary === "false,false,true,true,true,true" && failures[3].message === "later, please", `${transport}: ${temporary}: ${failures}`);
  const open = client.ask("quietly").catch(({ message }) => message);
  client.close();
  check((await open) === "the client was closed", await open);
}

async function oldNode() {
  const server = new WebSocketServer({ port: 0, host: "127.0.0.1" });
  await new Promise((resolve) => server.on("listening", () => resolve(null)));
  const heard = [];
  server.on("connection", (socket) => {
    socket.on("message", (text) => heard.push(String(text)));
    socket.send(JSON.stringify({ hello: 1, session: "00000000-0000-4000-8000-000000000001", node: "01", resumed: false }));
  });
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  const client = exosphere.connect(`http://127.0.0.1:${port}/chat`);
  const early = await client.ask("early").catch(({ message }) => message);
  const late = await client.ask("late").catch(({ message }) => message);
  check([early, late].every((why) => /earlier version/.test(why)), `${early}, ${late}`);
  client.push("pushed").catch(() => {});
  await until(() => heard.length > 0, TIMEOUT, "the node gets the push");
  check(heard.length === 1 && /pushed/.test(heard[0]), heard.join());
  client.close();
  server.close();
}
