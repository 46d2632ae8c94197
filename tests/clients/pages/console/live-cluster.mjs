// The console of Tower Control in Chromium, on a live cluster of three nodes with many clients. Saves screenshots, and
// checks that:
// - no page causes a browser error or an accessibility finding (axe), light and narrow or dark and wide
// - a client of another node sees the effects of an operator's actions
// - HTML from clients is shown as plain text
// - the console notices when a node is killed

import assert from "node:assert/strict";
import fs from "node:fs/promises";
import path from "node:path";
import { WebSocket } from "ws";
import { check, TIMEOUT, readArguments, run, until } from "../../support/clients.mjs";
import { ask, client, examine, first, launch, openConsole, visit } from "../../support/console.mjs";
import { Crowd, HOSTILE, HOSTILE_ROOM } from "../../support/crowd.mjs";

const { alone, named } = readArguments(
  "pages/console/live-cluster.mjs URL_A URL_B URL_C CONTROL_A CONTROL_C PID_B PID_C SCREENSHOT_DIR [--clients 60] [--chromium /usr/bin/chromium] [--seconds 900]",
  8,
);
const [urlA, urlB, urlC, controlA, controlC, pidB, pidC, shots] = alone;
const CLIENTS = Number(named.clients ?? 60);
/** The time within which the console must show a killed node as gone. */
const LOST_MS = 3_000;
const ROOM = "/chat/console";
const SIZES = { desktop: { width: 1440, height: 900 }, phone: { width: 390, height: 844 } };
/** For each page, a selector that matches once the page has loaded its data. */
const READY = {
  overview: ".planet-node", nodes: "tbody tr", topics: "tbody tr", sessions: "tbody tr", messages: "form", statistics: ".chart-line[d*=L]",
  configuration: ".facts", licence: ".verdict-word", audit: ".table", node: ".masonry .panel", topic: "tbody tr", session: ".facts", explain: ".verdict",
};

await run(Number(named.seconds ?? 900) * 1000, async () => {
  await fs.mkdir(shots, { recursive: true });
  const browser = await launch(named.chromium);
  const crowd = new Crowd([urlA, urlB, urlC]);
  try {
    await crowd.gather(CLIENTS);
    return await drive(browser, crowd);
  } finally {
    crowd.stop();
    await browser.close();
  }
});

async function drive(browser, crowd) {
  const complaints = [];
  const findings = [];
  const steps = [];
  let page;
  const step = async (name, work) => {
    try {
      await work();
    } catch (error) {
      await shot(page, "failed");
      throw new Error(`${name}: ${error.message.split("\n")[0]}; at ${page?.url()}; console: ${complaints.slice(0, 5)}`);
    }
    steps.push(name);
  };
  const open = (control, options) => openConsole(browser, control, complaints, options);

  let known;
  await step("the token leaves the address, and the whole cluster is shown", async () => {
    page = await open(controlA, { viewport: SIZES.desktop, colorScheme: "light" });
    check(!page.url().includes("token"), `the address is ${page.url()}`);
    await page.waitForFunction(() => document.querySelectorAll(".planet-node[data-state=active]").length === 3);
    const sessions = await page.waitForFunction((least) => {
      const shown = Number(document.querySelector(".figures .figure:nth-child(2) .figure-value").textContent.replace(",", ""));
      return shown >= least && shown;
    }, CLIENTS * 0.9);
    check((await sessions.jsonValue()) <= CLIENTS + 5, `${await sessions.jsonValue()} sessions of ${CLIENTS} clients`);
    known = await learn();
    await page.context().close();
  });

  for (const [theme, size] of [["dark", "desktop"], ["light", "phone"]]) {
    await step(`every page is fit to be seen: ${theme}, ${size}`, async () => {
      page = await open(controlA, { viewport: SIZES[size], colorScheme: theme });
      for (const [name, hash] of Object.entries(known.pages)) {
        await visit(page, hash, READY[name]);
        const wide = await page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
        check(wide <= 0, `${name} is ${wide} px too wide`);
        await examine(page, `${name} ${theme} ${size}`, findings);
        await page.screenshot({ path: path.join(shots, `${name}-${theme}-${size}.png`) });
      }
      await unharmed(page, complaints);
      await page.context().close();
    });
  }

  page = await open(controlA, { viewport: SIZES.desktop, colorScheme: "dark" });
  await step("a message that an operator publishes is at a client of another node", async () => {
    const socket = await client(`${urlB}${ROOM}`);
    await first(controlA, `sessions?topic=${encodeURIComponent(ROOM)}`);
    await visit(page, `#/topics/${encodeURIComponent(ROOM)}`, "textarea[name=message]");
    const text = `${HOSTILE} from the tower`;
    await page.fill("textarea[name=message]", text);
    await page.click("form[aria-label=Publish] button[type=submit]");
    await page.waitForSelector("form[aria-label=Publish] .outcome.good");
    await until(() => socket.received.includes(text), TIMEOUT, () => `the client got ${socket.received}`);
    await page.waitForFunction((text) => [...document.querySelectorAll(".payload")].some((it) => it.textContent === text), text);
    await page.waitForSelector("section:has(h2:text-is('People')) th:text-is('guest')");
    // Leave the topic's page first. The node forgets a topic without readers, even while the console shows it.
    await visit(page, "#/overview", ".planet-node");
    socket.close();
  });

  await step("what hurts is asked for first, named, and then done and written down", async () => {
    // Use a separate room, because the session of an earlier client may still be listed as attached.
    const room = `${ROOM}-asked`;
    const socket = await client(`${urlB}${room}`);
    const { id: session } = await first(controlA, `sessions?topic=${encodeURIComponent(room)}&state=attached`);
    await visit(page, `#/sessions/${session}`, ".facts");
    await page.click(".page-tools button:has-text(\"Close\")");
    await page.waitForSelector(`dialog.confirm:has-text("${session}")`);
    await examine(page, "a question", findings);
    await page.screenshot({ path: path.join(shots, "question.png") });
    await page.keyboard.press("Escape");
    await page.waitForSelector("dialog", { state: "detached" });
    check(socket.readyState === WebSocket.OPEN, "what was called off was done");
    await page.click(".page-tools button:has-text(\"Close\")");
    await page.click("dialog.confirm button.danger");
    await until(() => socket.readyState === WebSocket.CLOSED, TIMEOUT, () => "the client is still connected");
    await page.waitForSelector("h1:text-is('Sessions')");
    await visit(page, "#/audit", ".table");
    await page.waitForSelector(`td:has-text("${session}")`);
    // The page may have requested the session again while it was closed. Chromium logs that failed request.
    const others = complaints.filter((it) => !it.endsWith(`/sessions/${session}`));
    complaints.splice(0, complaints.length, ...others);
  });

  await step("keys lead everywhere", async () => {
    // A separate room with a client, so that the topic exists while the console shows it, and no other topic matches
    // the search.
    const room = `${ROOM}-by-keys`;
    const socket = await client(`${urlB}${room}`);
    await first(controlA, `sessions?topic=${encodeURIComponent(room)}`);
    // In one task, because the console forgets the first key after 1.2 s.
    await page.evaluate(() => {
      for (const key of "gn") document.activeElement.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true }));
    });
    await page.waitForSelector("main[data-page=nodes]");
    await page.keyboard.press("/");
    await page.waitForSelector("dialog.palette");
    // A pause in typing shows the matches of a shorter text first.
    const prefix = room.slice(0, -1);
    const searched = page.waitForRequest((request) => new URL(request.url()).searchParams.get("prefix") === prefix);
    await Promise.all([searched, page.keyboard.type(prefix)]);
    await page.waitForSelector(`[role=option]:has-text("${room}")`);
    await examine(page, "the search", findings);
    await page.screenshot({ path: path.join(shots, "search.png") });
    await page.keyboard.press("Enter");
    await page.waitForSelector(`h1:has-text("${room}")`);
    await page.keyboard.press("?");
    await page.waitForSelector("dialog.help");
    await examine(page, "the help", findings);
    await page.keyboard.press("Escape");
    await visit(page, "#/overview", ".planet-node");
    socket.close();
  });
  await unharmed(page, complaints);
  check(complaints.length === 0, `the browser says: ${[...new Set(complaints)].slice(0, 5).join("; ")}`);
  check(findings.length === 0, `axe says: ${[...new Set(findings)].slice(0, 5).join("; ")}`);

  let lostMs;
  await step("a node that is killed is shown as gone within 3 s", async () => {
    await visit(page, "#/overview", ".planet-node");
    await page.waitForFunction(() => document.querySelectorAll(".planet-node[data-state=active]").length === 3);
    const began = performance.now();
    process.kill(Number(pidB), "SIGKILL");
    await page.waitForFunction(() => document.querySelectorAll(".planet-node:is([data-state=gone], [data-state=silent])").length === 1, null, { polling: 20 });
    lostMs = Math.round(performance.now() - began);
    check(lostMs <= LOST_MS, `it took ${lostMs} ms`);
    await page.screenshot({ path: path.join(shots, "lost.png") });
  });
  check(complaints.length === 0, `the browser says: ${[...new Set(complaints)].slice(0, 5).join("; ")}`);

  // From here on requests fail on purpose, which Chromium itself writes to the console.
  const survivor = page;
  await step("who watches a node that is gone itself is told so, and it goes on trying", async () => {
    page = await open(controlC, { viewport: SIZES.desktop, colorScheme: "light" });
    process.kill(Number(pidC), "SIGKILL");
    await page.waitForSelector("#banner:not([hidden])");
    check(/does not answer/.test(await page.textContent("#banner")), await page.textContent("#banner"));
    const tries = [];
    page.on("request", (request) => request.url().endsWith("/cluster") && tries.push(request.url()));
    await until(() => tries.length >= 2, TIMEOUT, () => `it tried ${tries.length} times`);
    await page.screenshot({ path: path.join(shots, "cut-off.png") });
  });
  await step("the last node keeps its name, and labels say only what applies", () => checkLabels((page = survivor)));
  await step("a page that is opened later shows the missing nodes, and dismisses one", async () => {
    page = await open(controlA, { viewport: SIZES.desktop, colorScheme: "light" });
    await page.getByText("2 missing").waitFor();
    await page.screenshot({ path: path.join(shots, "missing.png") });
    const [{ id }] = (await ask(controlA, "cluster")).missing;
    await page.evaluate((id) => (location.hash = `#/nodes/${id}`), id);
    await page.getByRole("button", { name: "Dismiss", exact: true }).click();
    await page.getByRole("button", { name: "Dismiss this node" }).click();
    await page.waitForURL(/#\/nodes$/);
    await page.screenshot({ path: path.join(shots, "dismissed.png") });
    assert.equal((await ask(controlA, "cluster")).missing.length, 1);
  });
  return { steps, clients: CLIENTS, heard: crowd.heard, lostMs };
}

async function checkLabels(page) {
  await page.waitForFunction(() => document.querySelectorAll(".planet-node[data-state=gone]").length === 2);
  const { id } = (await ask(controlA, "cluster")).nodes.find((node) => node.self);
  assert.equal(await page.getByText("(this one)").textContent(), `${id.slice(0, 8)} (this one)`);
  assert.doesNotMatch(await page.textContent("#whoami"), /admin.*admin/);
  const legends = String(await page.locator(".legend").allTextContents());
  assert.deepEqual([/WebSocket/.test(legends), /gRPC/.test(legends)], [true, false]);
  // The chat has no shared state.
  await page.route("**/api/v1/topics/*", async (route) => route.fulfill({ json: { ...await (await route.fetch()).json(), version: 0 } }));
  await visit(page, `#/topics/${encodeURIComponent(HOSTILE_ROOM)}`, ":text-is('Shared state, version 0')");
  await page.unrouteAll({ behavior: "ignoreErrors" });
}

/** Returns the address of every page of the console. */
async function learn() {
  const { nodes } = await ask(controlA, "cluster");
  const room = encodeURIComponent(HOSTILE_ROOM);
  const session = await first(controlA, `sessions?topic=${room}`);
  const message = await first(controlA, `topics/${room}/messages?limit=1`);
  const lists = ["overview", "nodes", "topics", "sessions", "messages", "statistics", "configuration", "licence", "audit"];
  return { pages: {
    ...Object.fromEntries(lists.map((name) => [name, `#/${name}`])),
    node: `#/nodes/${nodes[0].id}`,
    topic: `#/topics/${room}`,
    session: `#/sessions/${session.id}`,
    explain: `#/messages/${message.id}?session=${session.id}`,
  } };
}

async function unharmed(page, complaints) {
  const harm = await page.evaluate(() => [window.harmed, document.querySelectorAll("main img, main script, #harm").length, window.violations]);
  check(harm[0] === undefined && harm[1] === 0, `a text became part of the page: ${harm}`);
  complaints.push(...harm[2].map((directive) => `violates ${directive}`));
}

async function shot(page, name) {
  await page?.screenshot({ path: path.join(shots, `${name}.png`) }).catch(() => {});
}
