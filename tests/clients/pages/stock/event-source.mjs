// Reads event streams with the `EventSource` from npm and with Chromium's own. Each reader opens every URL. The driver
// posts the texts once, and prints the events that each reader received.

import fs from "node:fs/promises";
import { EventSource } from "eventsource";
import { chromium } from "playwright-core";
import { check, TIMEOUT, post, readArguments, run, until } from "../../support/clients.mjs";

const { alone, named } = readArguments(
  "pages/stock/event-source.mjs TEXTS.json POST_URL URL... [--chromium /usr/bin/chromium] [--seconds 300]",
  3,
);
const [texts, target, ...urls] = alone;
// The event types to listen for. `forged` would come only if a posted text could inject an event of its own.
const KINDS = ["message", "forged"];

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const sent = JSON.parse(await fs.readFile(texts, "utf8"));
  /** @type {any[]} */
  const readers = urls.map(npm);
  const browser = named.chromium ? await launch(named.chromium) : undefined;
  try {
    if (browser) readers.push(...(await Promise.all(urls.map((url) => page(browser, url)))));
    for (const reader of readers) await settle(reader, ({ opened }) => opened > 0, "it opens");
    for (const text of sent) await post(target, text);
    for (const reader of readers) {
      await settle(reader, ({ events }) => events.length >= sent.length, `${sent.length} events`);
    }
    const seen = await Promise.all(readers.map(async ({ name, url, state }) => ({ name, url, ...(await state()) })));
    return { readers: seen };
  } finally {
    await browser?.close();
    readers.forEach((reader) => reader.close?.());
  }
});

function npm(url) {
  const state = { opened: 0, failed: 0, events: [] };
  const source = new EventSource(url);
  watch(source, state, KINDS);
  return { name: "npm", url, state: async () => state, close: () => source.close() };
}

async function page(browser, url) {
  const page = await browser.newPage();
  await page.goto(new URL("/exosphere.js", url).href);
  await page.evaluate(
    ([url, kinds, watch]) => {
      globalThis.state = { opened: 0, failed: 0, events: [] };
      globalThis.source = new EventSource(url);
      (0, eval)(`(${watch})`)(globalThis.source, globalThis.state, kinds);
    },
    [url, KINDS, watch.toString()],
  );
  return { name: "chromium", url, state: () => page.evaluate(() => globalThis.state) };
}

/** Records the events, opens and errors of an `EventSource` in `state`. Also runs in the page. */
function watch(source, state, kinds) {
  source.onopen = () => (state.opened += 1);
  source.onerror = () => (state.failed += 1);
  for (const kind of kinds) {
    source.addEventListener(kind, ({ data, lastEventId }) => state.events.push({ kind, data, id: lastEventId }));
  }
}

async function settle({ name, url, state }, condition, what) {
  let now = await state();
  const look = setInterval(async () => (now = await state().catch(() => now)), 50);
  try {
    await until(() => condition(now), TIMEOUT, () => `${name} at ${url}: ${what}, but ${JSON.stringify(now).slice(0, 300)}`);
    check(now.failed === 0, `${name} at ${url} failed`);
  } finally {
    clearInterval(look);
  }
}

function launch(executablePath) {
  const args = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking"];
  return chromium.launch({ executablePath, args });
}
