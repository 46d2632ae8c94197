// The chat page in Chromium, without the APIs that any of the oldest supported browsers lacks. It runs with and without
// Web Locks. The page must send messages, resume after a reload, and move to the other node when its own drains.

import { missing } from "../../lint/baseline.mjs";
import { check, TIMEOUT, post, proxy, readArguments, run, through } from "../../support/clients.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/script/old-browsers.mjs URL_A PID_A URL_B [--chromium /usr/bin/chromium] [--seconds 300]", 3);
const [first, pid, other] = alone;
/** A proxy that stands in for a load balancer in front of the nodes. */
const door = await proxy(Number(new URL(first).port));
const url = through(door, first).replace(/\/$/, "");

await run(Number(named.seconds ?? 300) * 1000, async () => {
  const browser = await launch(named);
  try {
    const pages = [await open(browser, ["locks"]), await open(browser, [])];
    for (const page of pages) await reloads(page);
    const { id } = await (await fetch(`${other}/node`)).json();
    door.target(Number(new URL(other).port));
    process.kill(Number(pid), "SIGTERM");
    for (const { page, room } of pages) {
      await page.waitForSelector(`body[data-state=connected][data-node="${id}"]`);
      await post(`${other}/chat/${room}`, "after the move");
      await hears(page, "after the move");
    }
    return { missing: missing().length };
  } finally {
    await browser.close();
  }
});

async function open(browser, kept) {
  const context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT);
  await context.addInitScript(remove, missing().filter(({ name }) => !kept.includes(name)));
  const page = await context.newPage();
  const complaints = [];
  page.on("console", (message) => message.type() === "error" && complaints.push(message.text()));
  page.on("pageerror", (error) => complaints.push(error.message));
  const room = `older-${kept.join("") || "bare"}-${process.pid}`;
  await page.goto(`${url}/#${room}`);
  return { page, room, complaints };
}

/** Deletes the `missing` APIs. Runs in a page, before all of its scripts. */
function remove(missing) {
  for (const { owner, name } of missing) {
    for (const place of [window[owner], window[owner]?.prototype]) {
      try {
        if (place) delete place[name];
      } catch {
        // This property cannot be deleted.
      }
    }
  }
}

async function reloads({ page, room, complaints }) {
  await page.waitForSelector("body[data-state=connected]");
  check(!(await page.evaluate(() => "canParse" in URL || "timeout" in AbortSignal)), "nothing is missing");
  await page.fill("#text", "by the page");
  await page.press("#text", "Enter");
  await hears(page, "by the page");
  const item = await page.evaluate((room) => `exosphere.at.chat ${room} ${sessionStorage[`exosphere.slot.chat ${room}`]}`, room);
  const session = () => page.evaluate((item) => JSON.parse(localStorage[item]), item);
  const before = await session();
  await page.reload();
  await page.waitForSelector("body[data-state=connected]");
  await post(`${url}/chat/${room}`, "after the reload");
  await hears(page, "after the reload");
  await page.waitForFunction(([item, before]) => JSON.parse(localStorage[item]).position !== before, [item, before.position]);
  check((await session()).session === before.session, "the session changed with the reload");
  check(complaints.length === 0, `the console says: ${complaints.join("; ")}`);
}

function hears(page, text) {
  return page.waitForFunction((text) => [...document.querySelectorAll(".message .text")].some((line) => line.textContent === text), text);
}
