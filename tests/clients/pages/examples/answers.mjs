// The example `answers`, with its own page and with React's hooks: streams and questions through reloads and kills.
//
//   node pages/examples/answers.mjs PROGRAM [--chromium PATH] [--pictures FOLDER]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle, eventually, gateway, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone: [program], named } = readArguments("PROGRAM", 1);

const HOOKS = `
  import { StrictMode } from "react";
  import { createRoot } from "react-dom/client";
  import { ExosphereProvider, useChannel, useQuestion, useStream } from "exosphere/react";

  function Chat({ topic }) {
    Object.assign(window, { chat: useChannel(topic), answer: useStream(topic, "answer"), count: useQuestion("@me", "count") });
    window.wrong = useStream(topic, "anser");
    (window.shown ??= []).push([topic, answer.text]);
    return null;
  }
  const root = createRoot(document.querySelector("main"));
  const options = { transports: [location.search.slice(1)] };
  window.show = (topic) => root.render(<StrictMode><ExosphereProvider url="/live?user=react" options={options}><Chat topic={topic} /></ExosphereProvider></StrictMode>);
`;

const counted = (last) => Array.from({ length: last }, (_, at) => `${at + 1} `).join("");

await run(400_000, async () => {
  const nodes = [await startNode(program), await startNode(program), await startNode(program)];
  const [writer, doomed, last] = nodes;
  for (const node of nodes) await eventually("a node is ready", async () => (await fetch(`${node.url}/healthz`)).ok);
  let target = doomed;
  const front = await gateway(() => target.port);
  const browser = await launch(named);
  const open = async (url, options) => {
    const page = await browser.newPage(options);
    page.setDefaultTimeout(TIMEOUT);
    await page.goto(url);
    return page;
  };
  const text = (page) => page.locator("#answer").textContent();
  const ask = async (page, question) => {
    await page.fill("#question", question);
    await page.press("#question", "Enter");
  };
  /** Returns after how many ms a page has a state. */
  const reach = async (page, state) => {
    const began = performance.now();
    await page.waitForSelector(`[data-state=${state}]`);
    return Math.round(performance.now() - began);
  };
  const page = await open(`${writer.url}/#own`);
  const other = await open(`${front.url}/#own`, { viewport: { width: 375, height: 667 } });
  await reach(other, "idle");
  await ask(page, " ");
  await page.waitForSelector("text=Ask something.");

  // The other page learns of the start, and has each number once, through a reload and the death of its node.
  await ask(page, "count to 4000");
  await page.click("#approval >> text=Yes");
  await other.waitForFunction("answer.textContent.length > 100");
  await other.reload();
  await other.waitForFunction('answer.textContent.startsWith("1 2 3 ")');
  assert.equal(await other.evaluate("document.body.scrollWidth"), 375);
  target = last;
  await doomed.kill();
  await reach(other, "finished");
  assert.equal(await text(other), counted(4000));
  await other.reload();
  await reach(other, "finished");
  assert.equal(await text(other), counted(4000));

  // A stop withdraws the open question. A reload and a closed page end it, long before its minute.
  await ask(page, "count to 5");
  await page.waitForSelector("#approval >> text=count to 5");
  if (named.pictures !== undefined) await page.screenshot({ path: `${named.pictures}/answers-question.png` });
  await other.click("#stop");
  await page.waitForSelector("#approval", { state: "hidden" });
  await reach(page, "stopped");
  const endedAfterMs = [];
  const leaving = await open(`${writer.url}/#own`);
  // Without `pagehide`, this is as a reload after a crash.
  const crashing = await browser.newPage();
  await crashing.addInitScript(() => globalThis.addEventListener("pagehide", (event) => event.stopImmediatePropagation()));
  await crashing.goto(`${writer.url}/#own`);
  for (const asked of [page, crashing, leaving]) {
    await ask(asked, "count to 5");
    await asked.waitForSelector("#approval >> text=count to 5");
    await reach(other, "writing");
    await (asked === leaving ? asked.goto("about:blank") : asked.reload());
    endedAfterMs.push(await reach(other, "failed"));
  }
  assert.ok(Math.max(...endedAfterMs) < 30_000, `${endedAfterMs}`);

  // The hooks, without a WebSocket.
  const hooks = await bundle(HOOKS, { format: "iife" });
  const openHooks = async (node, transport, topic) => {
    const page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT);
    await page.route("**/hooks?*", (route) => route.fulfill({ contentType: "text/html", body: "<main></main>" }));
    await page.goto(`${node.url}/hooks?${transport}`);
    await page.addScriptTag({ content: hooks });
    await page.evaluate(`show("${topic}")`);
    await page.waitForFunction('window.answer?.status === "idle"');
    return page;
  };
  const react = await openHooks(last, "long-polling", "/chat/hooks");
  await react.waitForFunction('window.answer?.status === "idle" && wrong.status === "refused"');
  assert.equal(await react.evaluate("wrong.error.code"), "not_found");
  await react.evaluate('chat.call("ask", "count to 60000")');
  await react.waitForFunction("count?.data === 60000");
  await react.evaluate("count.answer(true)");
  await react.waitForFunction("count === null && answer.text.length > 500");
  assert.equal(await react.evaluate("answer.stop()"), true);
  await react.waitForFunction('answer.status === "stopped"');
  assert.ok(counted(60_000).startsWith(await react.evaluate("answer.text")));
  await react.evaluate('chat.call("ask", "count to 7")');
  await react.waitForFunction('count?.data === 7 && answer.status === "writing" && answer.text === ""');
  await react.evaluate("answer.stop()");
  await react.waitForFunction("count === null");
  await react.evaluate('chat.call("ask", "count to 8")');
  await react.waitForFunction("count?.data === 8");
  await react.evaluate('count.answer("x".repeat(1_200_000))');
  await react.waitForFunction('answer.status === "failed"', undefined, { timeout: 30_000 });
  await react.evaluate('show("/chat/empty")');
  await react.waitForFunction('answer.status === "idle"');
  assert.deepEqual(await react.evaluate('shown.filter(([topic, text]) => topic === "/chat/empty" && text !== "")'), []);

  // Of two tabs, the one that has called gets the question. Its reload ends that, although no next page resumes the session.
  for (const transport of ["sse", "long-polling"]) {
    const topic = `/chat/${transport}`;
    const calling = await openHooks(writer, transport, topic);
    await react.evaluate(`show("${topic}")`);
    await calling.evaluate('chat.call("ask", "count to 9")');
    await calling.waitForFunction("count?.data === 9");
    await calling.reload();
    await react.waitForFunction('answer.status === "failed"', undefined, { timeout: 30_000 });
    await calling.close();
  }

  // A question goes when the node that has asked it dies. The calling tab is hidden, so the other one has it.
  const asker = await startNode(program);
  await eventually("the asking node is ready", async () => (await fetch(`${asker.url}/healthz`)).ok);
  const caller = await openHooks(asker, "sse", "/chat/orphan");
  await caller.evaluate('Object.defineProperty(document, "hidden", { value: true }), chat.call("ask", "count to 10")');
  await react.waitForFunction("count?.data === 10");
  await caller.close();
  await asker.kill();
  await react.waitForFunction("count === null", undefined, { timeout: 45_000 });

  // The death of the writer's node. A further node keeps the majority.
  const further = await startNode(program);
  await eventually("the further node is ready", async () => (await fetch(`${further.url}/healthz`)).ok);
  await ask(page, "what is this?");
  await other.waitForFunction("answer.textContent.length > 60");
  if (named.pictures !== undefined) await other.screenshot({ path: `${named.pictures}/answers.png` });
  await writer.kill();
  const failedAfterMs = await reach(other, "failed");
  assert.match(await text(other), /^This answer is a stream/);
  await browser.close();
  return { endedAfterMs, failedAfterMs };
});
