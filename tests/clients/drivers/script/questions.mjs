// exosphere.js asks the handler and answers the handler's questions, over each transport.

import { check, TIMEOUT, readArguments, run, until, WebSocket } from "../../support/clients.mjs";

globalThis.WebSocket = WebSocket;
const { default: exosphere } = await import("../../../../src/server/script/exosphere.mjs");

const { alone } = readArguments("drivers/script/questions.mjs URL", 1);

await run(300_000, async () => {
  for (const transport of /** @type {const} */ (["websocket", "sse", "long-polling"])) await exchange(transport);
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
