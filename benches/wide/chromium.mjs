// Opens `page.mjs` in Chromium. Playwright would record each frame of a WebSocket, which costs more than our client does.

import { spawn } from "node:child_process";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { require } from "./scene.mjs";

/** @type {ReturnType<typeof launch> | undefined} All rows share one browser, which ends with this process. */
let launched;

/**
 * Calls `prepare` of `page.mjs` in a new tab with its own storage, and returns a function that repeats its operation.
 * @type {(scene: import("./scene.mjs").Scene, site: import("./scene.mjs").Site, ...args: unknown[]) => Promise<(times: number) => Promise<unknown>>}
 */
export async function openPage(scene, site, ...args) {
  const { send, pid, script } = (launched ??= launch());
  const { browserContextId } = await send("Target.createBrowserContext", {});
  scene.defer(() => send("Target.disposeBrowserContext", { browserContextId }));
  scene.clients.push(pid);
  const { targetId } = await send("Target.createTarget", { url: "about:blank", browserContextId });
  const { sessionId } = await send("Target.attachToTarget", { targetId, flatten: true });
  const evaluate = async (/** @type {string} */ expression) => {
    const { exceptionDetails } = await send("Runtime.evaluate", { expression, awaitPromise: true }, sessionId);
    if (exceptionDetails !== undefined) throw new Error(exceptionDetails.exception.description);
  };
  await send("Page.setBypassCSP", { enabled: true }, sessionId);
  await send("Page.navigate", { url: `${site.url}/livez` }, sessionId);
  await evaluate(`${script}; wide.prepare(...${JSON.stringify(args)}).then((run) => (wide = { run }))`);
  // A new tab keeps the browser busy for a while. It is quiet once it takes under 5 % of a core.
  for (let tries = 0; tries < 6 && (await scene.once(() => sleep(150, 1))).client > 7500; tries += 1);
  return (times) => evaluate(`wide.run(${times})`);
}

/** @returns {{ pid: number, script: string, send: (method: string, params: object, sessionId?: string) => Promise<any> }} */
function launch() {
  const program = process.env.CHROMIUM ?? "/usr/bin/chromium";
  if (!existsSync(program)) throw new Error("Chromium is not installed, and CHROMIUM names none");
  const { outputFiles } = require("esbuild").buildSync({
    entryPoints: [join(import.meta.dirname, "page.mjs")],
    nodePaths: [join(import.meta.dirname, "../../tests/clients/node_modules")],
    define: { "process.env.NODE_ENV": '"production"' },
    globalName: "wide",
    bundle: true,
    write: false,
  });
  const profile = mkdtempSync(join(tmpdir(), "exosphere-wide-"));
  const browser = spawn(program, [...FLAGS, `--user-data-dir=${profile}`], { detached: true, stdio: ["ignore", "ignore", "ignore", "pipe", "pipe"] });
  process.on("exit", () => {
    if (browser.exitCode === null && browser.signalCode === null) process.kill(-browser.pid, "SIGKILL");
    rmSync(profile, { recursive: true, force: true, maxRetries: 5 });
  });

  const [commands, answers] = /** @type {import("node:net").Socket[]} */ (browser.stdio.slice(3));
  /** @type {((answer: any) => void)[]} Takes the answer to the command with that id. */
  const waiting = [];
  let unread = "";
  answers.setEncoding("utf8").on("data", (chunk) => {
    const messages = (unread + chunk).split("\0");
    unread = messages.pop();
    for (const answer of messages.map((message) => JSON.parse(message))) waiting[answer.id]?.(answer);
  });
  commands.on("error", () => {});
  const ended = new Promise((resolve) => browser.on("exit", () => resolve({ error: { message: "Chromium has ended" } })));
  const send = async (/** @type {string} */ method, /** @type {object} */ params, /** @type {string} */ sessionId) => {
    commands.write(`${JSON.stringify({ id: waiting.length, method, params, sessionId })}\0`);
    const { result, error } = await Promise.race([new Promise((resolve) => waiting.push(resolve)), ended]);
    if (error !== undefined) throw new Error(error.message);
    return result;
  };
  return { pid: browser.pid, script: outputFiles[0].text, send };
}

const FLAGS = [
  "--headless",
  "--no-sandbox",
  "--no-first-run",
  "--remote-debugging-pipe",
  "--disable-background-networking",
  "--disable-component-update",
  "--disable-extensions",
  "--disable-gpu",
  "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];
