// Many tabs of one browser where WebSockets do not get through. They share the browser's six connections to
// a host. Every tab must load and receive every message once, and no push may wait for the tabs that
// listen. Then all tabs but two are closed, and these two continue.
//
// Besides timing the pushes, this checks two causes of a slow one: listeners that take all connections, and a
// node that refuses the pushes of a tab until its next turn.

import { check, TIMEOUT, readArguments, run, sleep } from "../../support/clients.mjs";
import { launch, pageAt, site } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments(
  "pages/script/many-tabs.mjs URL [--tabs 8] [--by sse] [--rounds 2] [--script FILE] [--chromium /usr/bin/chromium] [--seconds 300]",
  1,
);
const TABS = Number(named.tabs ?? 8);
const ROUNDS = Number(named.rounds ?? 2);
const BY = named.by ?? "sse";
/** The time limit of a push. A push that has to wait for a free connection takes 5 s or more. */
const PUSH_LIMIT_MS = 4000;
/** The number of connections that a browser has to a host. */
const CONNECTIONS = 6;
/** Long enough for every tab to have had its turn on a connection without receiving a message. */
const SILENCE_MS = 3000;

/** Counts the sessions that have a poll or an event stream open. */
class Listeners {
  #open = new Map();
  most = 0;

  count(request, response) {
    const session = new URL(request.url, "http://site").searchParams.get("X-Atmosphere-tracking-id");
    if (request.method !== "GET" || session === null) return;
    this.#open.set(response, session);
    response.on("close", () => this.#open.delete(response));
    this.most = Math.max(this.most, new Set(this.#open.values()).size);
  }
}

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const browser = await launch(named);
  try {
    return await drive(await browser.newContext());
  } finally {
    await browser.close();
  }
});

/** Checks that a node answers a poll after the heartbeat interval that the client asks for, even without a message. */
async function answersSoon() {
  const query = { "X-Exosphere-Postman": "1", "X-Atmosphere-Transport": "long-polling", "X-Heartbeat-Server": "1" };
  const ask = (more) => fetch(`${alone[0]}/chat/soon?${new URLSearchParams({ ...query, ...more })}`);
  const greeting = await (await ask({ "X-Atmosphere-tracking-id": "0" })).text();
  const { session, series } = JSON.parse(greeting.replace("data:", ""));
  const began = performance.now();
  const answer = await ask({ "X-Atmosphere-tracking-id": session, "X-Exosphere-Series": `${series}.1` });
  check(answer.status === 204, `a poll without an answer was answered with ${answer.status} ${await answer.text()}`);
  check(performance.now() - began < 10_000, `a poll of a second took ${performance.now() - began} ms`);
}

async function drive(context) {
  await answersSoon();

  context.setDefaultTimeout(TIMEOUT);
  const listeners = new Listeners();
  const origin = await site(alone[0], named.script, (request, response) => listeners.count(request, response));
  const url = pageAt(origin, `/chat/tabs-${BY}-${process.pid}`, { transports: ["websocket", BY] });
  await pushesWithoutTurn(context, pageAt(origin, `/chat/turn-${BY}-${process.pid}`, { transports: [BY] }));

  const tabs = [];
  let slowestLoadMs = 0;
  for (let tab = 0; tab < TABS; tab++) {
    const began = performance.now();
    const page = await context.newPage();
    await page.goto(url);
    await page.waitForFunction(() => client.state === "connected");
    check((await page.evaluate(() => client.transport)) === BY, "it is connected by another transport");
    slowestLoadMs = Math.max(slowestLoadMs, performance.now() - began);
    tabs.push(page);
  }
  const sessions = await Promise.all(tabs.map((page) => page.evaluate(() => client.session)));
  check(new Set(sessions).size === TABS, `${TABS} tabs have the sessions ${sessions}`);

  listeners.most = 0;
  const texts = [];
  const pushes = [];
  const hearings = [];
  for (let round = 0; round < ROUNDS; round++) {
    for (const page of tabs) {
      const text = `message ${texts.length}`;
      texts.push(text);
      const began = performance.now();
      pushes.push(await page.evaluate(push, text));
      await Promise.all(tabs.map((page) => hears(page, text)));
      hearings.push(performance.now() - began);
    }
    // All tabs push at once.
    const burst = tabs.map((_page, tab) => `burst ${round}.${tab}`);
    texts.push(...burst);
    pushes.push(...(await Promise.all(tabs.map((page, tab) => page.evaluate(push, burst[tab])))));
    await sleep(SILENCE_MS);
  }
  const slowestPushMs = Math.max(...pushes);
  check(listeners.most > 0 && listeners.most < CONNECTIONS, `${listeners.most} tabs listened at once`);
  check(slowestPushMs < PUSH_LIMIT_MS, `a push took ${slowestPushMs} ms; all: ${pushes.map(Math.round)}`);
  for (const page of tabs) await checkHeard(page, texts);

  for (const page of tabs.splice(2)) await page.close();
  texts.push("after all");
  await tabs[0].evaluate(push, "after all");
  for (const page of tabs) await hears(page, "after all");
  for (const page of tabs) await checkHeard(page, texts);
  return { tabs: TABS, heard: texts.length, slowestLoadMs, slowestPushMs, slowestHearingMs: Math.max(...hearings) };
}

/** Checks that a tab can push after its stream or poll was cut off, while it waits for its next turn. */
async function pushesWithoutTurn(context, url) {
  const page = await context.newPage();
  await page.goto(url);
  await page.waitForFunction(() => client.state === "connected");
  const hadTurn = await page.evaluate(async () => {
    // These reports stand for four tabs that never stop listening, and one that waits.
    const channel = new BroadcastChannel(`exosphere turns ${location.host}`);
    setInterval(() => [0, 1, 2, 3, 4].forEach((id) => channel.postMessage({ id, isListening: id > 0, since: 0 })), 100);
    // A tab reports once that it waits even if its turn begins at once, and again only if it really waits.
    let waits = 0;
    await new Promise((resolve) => {
      channel.onmessage = ({ data }) => {
        waits = data.isListening ? 0 : waits + 1;
        if (waits === 2) resolve(null);
      };
    });
    let hadTurn = false;
    channel.onmessage = ({ data }) => (hadTurn ||= data.isListening);
    await client.push("without a turn");
    return hadTurn;
  });
  check(!hadTurn, "a push waited until its tab had a turn");
  await page.close();
}

/** Pushes a text, and returns how many milliseconds that took. Runs in a page. */
async function push(text) {
  const began = performance.now();
  await client.push(text);
  return performance.now() - began;
}

function hears(page, text) {
  return page.waitForFunction((text) => window.heard.includes(text), text);
}

/** Checks that a page received each text once, and stayed "connected" while the tabs took turns on the connections. */
async function checkHeard(page, texts) {
  await page.waitForFunction((count) => window.heard.length >= count, texts.length);
  const { heard, states } = await page.evaluate(() => ({ heard: window.heard, states: window.states }));
  check(heard.length === texts.length && texts.every((text) => heard.includes(text)), `it heard ${heard}`);
  check(states.join() === "connected", `it was ${states}`);
}
