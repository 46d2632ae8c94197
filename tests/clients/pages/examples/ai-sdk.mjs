// The example `ai_sdk`, with `useChat` of the AI SDK.
//
//   node pages/examples/ai-sdk.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle, eventually, gateway, nginx, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);

const COMPONENT = readFileSync(new URL("../../../../examples/ai_sdk/Chat.jsx", import.meta.url), "utf8");
const CHAT = `${COMPONENT}
  import { createRoot } from "react-dom/client";
  createRoot(document.querySelector("main")).render(<Chat id="long" />);
`;

await run(400_000, async () => {
  const start = () => startNode(process.argv[2]);
  const nodes = [await start(), await start(), await start()];
  const [writer, doomed, last] = nodes;
  await fetch(`${writer.url}/api/chat`, { method: "POST", headers: { "Content-Type": "application/json" }, body: '{"id": "meet", "messages": [{"parts": [{"text": "1"}]}]}' });
  for (const node of nodes) await eventually("the nodes have met", async () => (await node.get("/api/chat/meet/stream")).includes('"finish"'));
  for (const id of ["meet", "%2Fmeet", "guest%2Fmeet", "..%2Fguest%2Fmeet"]) {
    const answer = await fetch(`${writer.url}/api/chat/${id}/stream`, { headers: { Cookie: "user=eve" } });
    assert.notEqual(answer.status, 200, `another user reads ${id}`);
  }

  let target = writer;
  const proxy = await nginx([() => target?.port ?? null], "/", true);
  const front = await gateway(() => proxy);
  const browser = await launch(named);
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  const script = await bundle(CHAT, { minify: true });
  await page.route("**/sdk", (route) => route.fulfill({ contentType: "text/html", body: '<main></main><script src="/sdk.js"></script>' }));
  await page.route("**/sdk.js", (route) => route.fulfill({ contentType: "text/javascript", body: script }));
  await Promise.all([page.waitForResponse("**/stream"), page.goto(`${front.url}/sdk`)]);
  const answer = 'document.querySelector("p:last-of-type")?.textContent';
  const alerts = (text) => page.waitForFunction((text) => document.querySelector("[role=alert]").textContent.slice(0, text.length || 1) === text, text);
  await page.click("text=Ask");
  await page.waitForFunction(`${answer}?.length > 100`);
  target = doomed;
  front.cut();
  await page.reload();
  await page.waitForFunction(`${answer}?.length > 100`);
  // The proxy ends the body as if it were complete, and then answers with 502.
  target = null;
  await doomed.kill();
  const whole = Array.from({ length: 2000 }, (_, at) => `${at + 1} `).join("");
  const atKill = await page.evaluate(`${answer}.length`);
  // A slow page may have received the whole answer, and not yet show it.
  const isWhole = `${answer}.endsWith("2000 ")`;
  await page.waitForFunction(`${isWhole} || document.querySelector("[role=alert]").textContent.startsWith("The answer is cut off")`);
  if (!(await page.evaluate(isWhole))) await page.waitForResponse((response) => response.status() === 502);
  target = last;
  await page.waitForFunction(isWhole);
  await eventually("the answer has ended", async () => (await last.get("/api/chat/long/stream")).includes('"finish"'));
  await alerts("");
  assert.deepEqual(await page.locator("p").allTextContents(), [whole]);

  // A refused question, and a stream that has failed, keep their errors and cause no further request.
  let resumes = 0;
  page.on("request", (request) => (resumes += Number(request.url().endsWith("/stream"))));
  await page.route("**/api/chat", (route) => route.fulfill({ status: 429, body: "too many questions" }), { times: 1 });
  await page.click("text=Ask");
  await alerts("too many questions");
  // A draining node refuses the question, and the page asks again.
  await page.route("**/api/chat", (route) => route.fulfill({ status: 503, body: "draining" }), { times: 1 });
  await page.click("text=Ask");
  await page.waitForFunction(`document.querySelectorAll("p").length === 4 && ${answer}.length > 20`);
  await page.click("text=Stop");
  const stopped = async () => (await writer.get("/api/chat/long/stream")).includes('"stream":"stopped"');
  await eventually("the answer is stopped", stopped);
  const failing = await start();
  target = failing;
  await eventually("the new node has met the others", async () => (await failing.get("/api/chat/meet/stream")).includes('"finish"'));
  await page.click("text=Ask");
  await page.waitForFunction(`document.querySelectorAll("p").length === 6 && ${answer}.length > 20`);
  assert.equal(resumes, 0);
  target = last;
  await failing.kill();
  await alerts("the writer's node is gone");

  // The GET after a reload meets an error of the proxy, and then a node that never answers.
  await page.route("**/stream", () => {}, { times: 1 });
  await page.route("**/stream", (route) => route.fulfill({ status: 502 }), { times: 1 });
  await page.reload();
  await alerts("the writer's node is gone");
  await browser.close();
  return { atKill, of: whole.length };
});
