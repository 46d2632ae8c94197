// The example `answers`: with `useChat` of the AI SDK, and with its own page.
//
//   node answers.mjs PROGRAM [--chromium PATH] [--pictures FOLDER]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "./clients.mjs";
import { bundle, eventually, gateway, startNode } from "./processes.mjs";
import { launch } from "./site.mjs";

const { named } = readArguments("PROGRAM", 1);

const CHAT = `
  import { useChat } from "@ai-sdk/react";
  import { useEffect } from "react";
  import { createRoot } from "react-dom/client";

  function Chat() {
    const { messages, sendMessage, resumeStream, status } = useChat({ id: "long", resume: true, throttle: 100 });
    useEffect(() => {
      const timer = status === "error" ? setTimeout(resumeStream, 200) : undefined;
      return () => clearTimeout(timer);
    }, [status]);
    const answers = messages.filter(({ role }) => role === "assistant");
    window.chat = { sendMessage, status, answers: answers.map(({ parts }) => parts.map(({ text }) => text).join("")) };
    return null;
  }
  createRoot(document.querySelector("main")).render(<Chat />);
`;

await run(400_000, async () => {
  const start = () => startNode(process.argv[2]);
  const nodes = [await start(), await start(), await start()];
  const [writer, doomed, last] = nodes;
  await fetch(`${writer.url}/api/chat`, { method: "POST", headers: { "Content-Type": "application/json" }, body: '{"id": "meet", "messages": [{"parts": [{"text": "1"}]}]}' });
  for (const node of nodes) await eventually("the nodes have met", async () => (await node.get("/api/chat/meet/stream")).includes('"finish"'));

  let target = writer;
  const front = await gateway(() => target.port);
  const browser = await launch(named);
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  const script = await bundle(CHAT, { minify: true });
  await page.route("**/sdk", (route) => route.fulfill({ contentType: "text/html", body: '<main></main><script src="/sdk.js"></script>' }));
  await page.route("**/sdk.js", (route) => route.fulfill({ contentType: "text/javascript", body: script }));
  await Promise.all([page.waitForResponse("**/stream"), page.goto(`${front.url}/sdk`)]);
  await page.waitForFunction('window.chat?.status === "ready"');
  await page.evaluate('void chat.sendMessage({ text: "count to 5000" })');
  await page.waitForFunction("chat.answers[0]?.length > 100");
  target = doomed;
  front.cut();
  await page.reload();
  await page.waitForFunction("window.chat?.answers[0]?.length > 100");
  target = last;
  await doomed.kill();
  const atKill = await page.evaluate("chat.answers[0].length");
  const whole = Array.from({ length: 5000 }, (_, at) => `${at + 1} `).join("");
  await page.waitForFunction('chat.status === "ready" && chat.answers.at(-1).endsWith("5000 ")');
  assert.deepEqual(await page.evaluate("chat.answers"), [whole]);

  // The example's page, on the writer's node and on another one.
  const other = await browser.newPage();
  other.setDefaultTimeout(TIMEOUT);
  const text = (of) => of.locator("#answer").textContent();
  const ask = async (question) => {
    await page.fill("#question", question);
    await page.click("text=Ask");
    await page.waitForFunction('document.body.dataset.state === "writing" && answer.textContent.length > 60');
    await other.goto("about:blank");
    await other.goto(`${front.url}/#own`);
    await other.waitForFunction('document.body.dataset.state === "writing" && answer.textContent.length > 60');
  };
  await page.goto(`${writer.url}/#own`);
  await ask("count to 60000");
  front.cut();
  await other.waitForFunction(`answer.textContent.length > ${(await text(other)).length} + 1000`);
  await other.click("#stop");
  for (const each of [page, other]) {
    await each.waitForSelector("[data-state=stopped]");
    assert.ok((await text(each)).trim().split(" ").every((word, at) => word === String(at + 1)), "each number comes once");
  }
  await ask("what is this?");
  if (named.pictures !== undefined) await other.screenshot({ path: `${named.pictures}/answers.png` });
  await page.fill("#question", "");
  const killed = performance.now();
  await writer.kill();
  await other.waitForSelector("[data-state=failed]");
  const failedAfterMs = Math.round(performance.now() - killed);
  assert.match(await text(other), /^This answer is a stream/);
  await browser.close();
  return { atKill, of: whole.length, failedAfterMs };
});
