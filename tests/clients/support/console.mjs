// Helpers that open Tower Control's console in Chromium, and a client that observes the effects of its actions.

import fs from "node:fs/promises";
import { createRequire } from "node:module";
import { chromium } from "playwright-core";
import { WebSocket } from "ws";
import { check, TIMEOUT, sleep } from "./clients.mjs";

const axe = await fs.readFile(createRequire(import.meta.url).resolve("axe-core/axe.min.js"), "utf8");

/** Launches Chromium from `path`, or from its default location. */
export function launch(path) {
  return chromium.launch({
    executablePath: path ?? process.env.CHROMIUM ?? "/usr/bin/chromium",
    args: ["--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"],
  });
}

/**
 * Opens the console at the link `control`, and waits until it is live. Adds the browser's errors and warnings to
 * `complaints`.
 */
export async function openConsole(browser, control, complaints, options) {
  // Without a GPU, an animation keeps Chromium busy all the time.
  const context = await browser.newContext({ reducedMotion: "reduce", ...options });
  const page = await context.newPage();
  page.setDefaultTimeout(TIMEOUT);
  await page.addInitScript(() => {
    window.violations = [];
    document.addEventListener("securitypolicyviolation", (event) => window.violations.push(event.violatedDirective));
  });
  // On a busy machine, a node may answer another one too late. The console then asks again.
  const isComplaint = (message) => ["error", "warning"].includes(message.type()) && !message.text().includes("status of 504");
  page.on("console", (message) => isComplaint(message) && complaints.push(`${message.text()} ${message.location().url}`));
  page.on("pageerror", (error) => complaints.push(error.message));
  page.on("request", (request) => {
    const { host, protocol } = new URL(request.url());
    if (protocol.startsWith("http") && host !== new URL(control).host) complaints.push(`asked ${host}`);
  });
  await page.goto(control);
  await page.waitForSelector("#pulse[data-state=live]");
  return page;
}

/** Goes to a page, and waits for the selector `ready` in that page. A match in the previous page does not count. */
export async function visit(page, hash, ready) {
  await page.evaluate((hash) => {
    if (location.hash !== hash) document.querySelector("#main").firstElementChild?.setAttribute("data-left", "");
    location.hash = hash;
  }, hash);
  await page.waitForSelector(`#main > :not([data-left]) ${ready}`, { state: "attached" });
}

/** Adds the page's serious faults of accessibility to `findings`. */
export async function examine(page, where, findings) {
  // Wait for animations to end, because an element has other colours while it fades in.
  await page.evaluate(() => {
    const ends = document.getAnimations().filter((it) => Number(it.effect.getComputedTiming().endTime) < Infinity);
    return Promise.allSettled(ends.map((it) => it.finished)).then(() => null);
  });
  await page.evaluate(axe);
  const { violations } = await page.evaluate(() => window.axe.run(document, { resultTypes: ["violations"] }));
  for (const { id, impact, nodes } of violations) {
    if (["serious", "critical"].includes(impact)) findings.push(`${where}: ${id} at ${nodes[0].target}`);
  }
}

/** Runs `work`, and waits until the console has redrawn the field at `selector`. */
export async function redraws(page, selector, work) {
  const id = await page.getAttribute(selector, "id");
  await work();
  await page.waitForSelector(`${selector}:not([id="${id}"])`);
}

/** Sends a GET request to the API behind the console's link `control`. Returns the JSON, or `null` for an error status. */
export async function ask(control, where) {
  const { origin, pathname, searchParams } = new URL(control);
  const answer = await fetch(`${origin}${pathname.replace(/\/$/, "")}/api/v1/${where}`, { headers: { Authorization: `Bearer ${searchParams.get("token")}` } });
  return answer.ok ? answer.json() : null;
}

/** Repeats an API request until `isSo` accepts the response, and returns that response. */
export async function askUntil(control, where, isSo) {
  const end = performance.now() + TIMEOUT;
  for (;;) {
    const answer = await ask(control, where);
    if (answer !== null && isSo(answer)) return answer;
    check(performance.now() < end, `${where} is still ${JSON.stringify(answer)}`);
    await sleep(50);
  }
}

/** Waits until a list of the API has an item, and returns the first. */
export async function first(control, where) {
  const page = await askUntil(control, where, (page) => page.items.length > 0);
  return page.items[0];
}

/** Connects a WebSocket client, which collects its messages in `received`. */
export function client(url) {
  const socket = new WebSocket(url.replace(/^http/, "ws"));
  const received = [];
  Object.assign(socket, { received });
  socket.on("message", (data) => received.push(data.toString()));
  return new Promise((resolve, reject) => {
    socket.once("open", () => resolve(socket));
    socket.once("error", reject);
  });
}
