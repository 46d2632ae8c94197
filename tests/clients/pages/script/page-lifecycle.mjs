// A page in Chromium in four situations: its path is wrong, a node refuses it, its machine sleeps, and the user leaves
// it.

import { check, TIMEOUT, post, proxy, readArguments, run, through, until } from "../../support/clients.mjs";
import { launch, pageAt, site } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/script/page-lifecycle.mjs URL [--script FILE] [--chromium /usr/bin/chromium] [--seconds 300]", 1);
const [url] = alone;
const SLEEP_MS = 600_000;

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const browser = await launch(named);
  const door = await proxy(Number(new URL(url).port));
  const home = await site(through(door, url), named.script);
  try {
    await isToldOfMistakes(browser, home);
    for (const by of ["sse", "long-polling"]) {
      const { page, room } = await open(browser, home, by);
      await wakes(page, room, door);
      await leaves(page, room);
    }
  } finally {
    await browser.close();
  }
});

async function open(browser, home, by) {
  const context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT);
  // Imitate Firefox before 133 with storage disabled: `keepalive` requests and `BroadcastChannel` fail.
  await context.addInitScript(() => {
    const { fetch } = window;
    window.fetch = (url, init) => (init?.keepalive ? Promise.reject(new Error("left")) : fetch(url, init));
    Object.assign(window, {
      BroadcastChannel: class {
        constructor() {
          throw new DOMException("The operation is insecure.", "SecurityError");
        }
      },
    });
  });
  const room = `/chat/visits-${by}-${process.pid}`;
  const page = await context.newPage();
  await page.goto(pageAt(home, room, { transports: [by] }));
  await page.waitForFunction(() => client.state === "connected");
  return { page, room };
}

/** Checks that the script logs each mistake of a developer once to the browser's console. */
async function isToldOfMistakes(browser, home) {
  const page = await browser.newPage();
  const told = [];
  page.on("console", (message) => message.text().startsWith("exosphere:") && told.push(message.text()));
  await page.goto(pageAt(home, "/nowhere"));
  await until(() => told.length > 0, TIMEOUT, "a wrong path is told");
  check(/\/nowhere is answered with 404 Not Found; trying again/.test(told[0]), told[0]);
  await page.waitForRequest((request) => request.url().includes("/nowhere"));
  await page.waitForRequest((request) => request.url().includes("/nowhere"));
  check(told.length === 1, `it is told again: ${told}`);

  await page.route("**/chat/closed?*", (route) => route.fulfill({ status: 403, headers: { "X-Atmosphere-error": "not for you" } }));
  await page.evaluate(() => void window.exosphere.connect("/chat/closed", { transports: ["sse"] }));
  await until(() => told.length > 1, TIMEOUT, "a page that does not follow the state is told why it is over");
  check(told[1].includes("not for you"), told[1]);
  await page.close();
}

/** Checks that the page reconnects after a sleep: its connection is silently dead, and only the wall clock has advanced. */
async function wakes(page, room, door) {
  door.stall();
  await page.evaluate((ms) => {
    const { now } = Date;
    let slept = ms;
    Date.now = () => now() + slept;
    // Data that had already passed the proxy may still arrive and end the silence. So the clock goes on jumping.
    const jumps = setInterval(() => {
      if (window.states.length > 1 || window.heard.length > 0) clearInterval(jumps);
      else slept += ms;
    }, 1000);
  }, SLEEP_MS);
  await post(url + room, "good morning");
  await page.waitForFunction(() => window.heard.includes("good morning"));
}

/** The node closes the session of a page that the user leaves. */
async function leaves(page, room) {
  const query = new URLSearchParams({ "X-Exosphere-Postman": "1", "X-Atmosphere-tracking-id": await page.evaluate(() => client.session) });
  const ask = async () => (await fetch(`${url}${room}?${query}`, { method: "POST" })).status;
  check((await ask()) === 200, "the session is there");
  await page.goto("about:blank");
  let status;
  const look = setInterval(async () => (status = await ask()), 50);
  await until(() => status === 410, TIMEOUT, () => `the session is over; it is answered with ${status}`);
  clearInterval(look);
}
