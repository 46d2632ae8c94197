// A stock atmosphere.js client behind a proxy. The client must fall back to a working transport by itself.

import { atmosphere, check, legacy, TIMEOUT, post, readArguments, run, until, within } from "../../support/clients.mjs";

const { alone, named } = readArguments("drivers/atmosphere/fallback.mjs GENERATION URL TRANSPORT FALLBACK [--messages 20] [--seconds 300]", 4);
const [generation, url, transport, fallbackTransport] = alone;
const COUNT = Number(named.messages ?? 20);

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const received = [];
  const began = performance.now();
  const subscription = await within(TIMEOUT, "it opens", subscribe((text) => received.push(text)));
  const opened = Math.round(performance.now() - began);
  const expected = Array.from({ length: COUNT }, (_, n) => `message ${n}`);
  for (const text of expected) {
    await post(url, text);
    await until(() => received.includes(text), TIMEOUT, () => `${text} is received, of ${JSON.stringify(received)}`);
  }
  subscription.push("pushed");
  await until(() => received.includes("pushed"), TIMEOUT, () => "what was pushed is received");
  check(received.length === COUNT + 1, `received ${JSON.stringify(received)}`);
  subscription.close();
  return { opened };
});

async function subscribe(message) {
  const request = { url, transport, fallbackTransport, enableProtocol: true, trackMessageLength: true, reconnectInterval: 50 };
  if (generation === "5") {
    let opened;
    const open = new Promise((resolve) => (opened = resolve));
    const subscription = await atmosphere.subscribe(request, { open: opened, message: (it) => message(it.responseBody) });
    await open;
    return subscription;
  }
  const subscribed = {};
  await new Promise((resolve) => {
    const callbacks = { onOpen: resolve, onMessage: (it) => message(it.responseBody), logLevel: "error" };
    // Without this option, 2.3.8 falls back twice: at the error, and then to no transport at the close that follows.
    const retries = generation === "2" ? { maxWebsocketErrorRetries: 0 } : {};
    subscribed.it = legacy[generation].subscribe({ ...request, ...callbacks, ...retries });
  });
  return subscribed.it;
}
