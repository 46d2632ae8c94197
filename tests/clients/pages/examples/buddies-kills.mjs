// Four windows of the example `buddies` in Chromium, on three nodes. Two people talk in the lobby, and both windows of
// a third person count the unread messages.
//
// For each line of stdin, the two send 20 messages. The driver prints "talking" halfway, so that the test can kill a
// node while messages are in flight.

import readline from "node:readline";
import { check, TIMEOUT, readArguments, run } from "../../support/clients.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/examples/buddies-kills.mjs URL_A URL_B URL_C [--chromium /usr/bin/chromium]", 3);
const [a, b, c] = alone;
const EACH = 10;
const LOBBY = "#rooms a[data-conversation=\"#lobby\"]";
const ELSEWHERE = "#rooms a:not([data-conversation=\"#lobby\"])";

await run(1_800_000, async () => {
  const browser = await launch(named);
  try {
    return await drive(await browser.newContext());
  } finally {
    await browser.close();
  }
});

async function drive(context) {
  const polls = "/?transport=long-polling";
  const talkers = [await enter(context, a, "ana", LOBBY), await enter(context, b + polls, "bob", LOBBY)];
  const counters = [await enter(context, c, "cem", ELSEWHERE), await enter(context, c + polls, "cem", ELSEWHERE)];
  let said = 0;
  for await (const order of readline.createInterface({ input: process.stdin })) {
    check(order === "talk", `unknown order: ${order}`);
    for (let turn = 0; turn < EACH; turn++) {
      for (const page of talkers) {
        await page.fill("#text", `Line ${++said}`);
        await page.press("#text", "Enter");
      }
      if (turn === 2) process.stdout.write("talking\n");
    }
    for (const page of talkers) await showsAll(page, said);
    for (const page of counters) await page.waitForSelector(`${LOBBY} .badge:text-is("${2 * EACH}")`);
    const [reader] = counters.reverse();
    await reader.click(LOBBY);
    await showsAll(reader, said);
    for (const page of counters) await page.waitForSelector(`${LOBBY} .badge`, { state: "detached" });
    await choose(reader, ELSEWHERE);
  }
  return { said };
}

async function enter(context, url, name, room) {
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT);
  await page.goto(url);
  await page.fill("#name", name);
  await page.press("#name", "Enter");
  await choose(page, room);
  return page;
}

async function choose(page, room) {
  await page.click(room);
  await page.waitForSelector(`${room}[aria-current]`);
}

/** Waits until a page shows the messages up to number `last` without a hole, and checks that none is there twice. */
async function showsAll(page, last) {
  await page.waitForFunction((last) => {
    const lines = [...document.querySelectorAll("#lines > li")].reverse();
    return lines.length >= 20 && lines.every((line, back) => Number(line.getAttribute("data-number")) === last - back);
  }, last);
  const texts = await page.locator("#lines .text").allTextContents();
  check(new Set(texts).size === texts.length, `a message is shown twice: ${texts}`);
}
