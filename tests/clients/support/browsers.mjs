// One interface for Chromium, Firefox and WebKit, as Debian ships them.
//
// Playwright drives Chromium. It needs its own builds of the other two, so Firefox is driven by WebDriver BiDi, and WebKit by
// classic WebDriver, on a virtual display.

import { once } from "node:events";
import fs from "node:fs";
import { join } from "node:path";
import { WebSocket } from "ws";
import { TIMEOUT, within } from "./clients.mjs";
import { eventually, home, reservedPort, start } from "./processes.mjs";
import { launch } from "./proxied-site.mjs";

/**
 * @typedef {object} Tab
 * @property {(script: string) => Promise<any>} evaluate Returns the value of an expression, if that is a primitive.
 * @property {(url: string) => Promise<unknown>} goto
 * @property {() => Promise<unknown>} reload
 * @property {() => Promise<unknown>} close
 *
 * @typedef {object} Browser All its tabs share their cookies and their storage.
 * @property {string} version
 * @property {() => Promise<Tab>} newTab
 * @property {() => Promise<unknown>} close
 */

/** @type {Record<string, (program: string) => Promise<Browser>>} */
export const BROWSERS = {
  chromium: startChromium,
  firefox: (program) => Firefox.start(program),
  webkit: (program) => WebKit.start(program),
};

const FIREFOX_PREFERENCES = {
  // This is the default for users. Tools for tests like to turn it off.
  "network.websocket.delay-failed-reconnects": true,
  // Firefox then cannot look for its maker's services.
  "network.dns.disabled": true,
};

/** @type {(program: string) => Promise<Browser>} */
async function startChromium(program) {
  const browser = await launch({ chromium: program });
  const context = await browser.newContext();
  context.setDefaultTimeout(TIMEOUT);
  return { version: browser.version(), newTab: () => context.newPage(), close: () => browser.close() };
}

class Firefox {
  version = "";
  /** @type {import("node:child_process").ChildProcess} */
  #child;
  /** @type {WebSocket} */
  #socket;
  /** @type {((answer: any) => void)[]} Takes the answer to the command with that id. */
  #answers = [];

  /** @param {string} program */
  static async start(program) {
    const firefox = new Firefox();
    const profile = fs.mkdtempSync(join(home, "firefox-"));
    const preferences = Object.entries(FIREFOX_PREFERENCES).map(([name, value]) => `user_pref("${name}", ${value});\n`);
    fs.writeFileSync(join(profile, "user.js"), preferences.join(""));
    firefox.#child = start(program, ["--headless", "--no-remote", "--profile", profile, "--remote-debugging-port", "0", "about:blank"], { log: "firefox.log" });
    const address = () => /BiDi listening on (\S+)\n/.exec(fs.readFileSync(join(home, "firefox.log"), "utf8"))?.[1];
    await eventually("Firefox listens", address);
    firefox.#socket = new WebSocket(`${address()}/session`).on("message", (text) => {
      const answer = JSON.parse(String(text));
      firefox.#answers[answer.id]?.(answer);
    });
    await once(firefox.#socket, "open");
    firefox.version = (await firefox.#send("session.new", { capabilities: {} })).capabilities.browserVersion;
    return firefox;
  }

  /** @returns {Promise<Tab>} */
  async newTab() {
    const { context } = await this.#send("browsingContext.create", { type: "tab" });
    return {
      evaluate: async (expression) => {
        const { result, exceptionDetails } = await this.#send("script.evaluate", { expression, target: { context }, awaitPromise: false });
        if (exceptionDetails !== undefined) throw new Error(exceptionDetails.text);
        return result.value;
      },
      goto: (url) => this.#send("browsingContext.navigate", { context, url, wait: "complete" }),
      reload: () => this.#send("browsingContext.reload", { context, wait: "complete" }),
      close: () => this.#send("browsingContext.close", { context }),
    };
  }

  async close() {
    await Promise.all([once(this.#child, "exit"), this.#send("browser.close", {})]);
  }

  /** @type {(method: string, params: object) => Promise<any>} */
  async #send(method, params) {
    this.#socket.send(JSON.stringify({ id: this.#answers.length, method, params }));
    const { result, error, message } = await within(TIMEOUT, method, new Promise((resolve) => this.#answers.push(resolve)));
    if (error !== undefined) throw new Error(`${method}: ${error}: ${message}`);
    return result;
  }
}

class WebKit {
  version = "";
  #url = "";
  /** @type {import("node:child_process").ChildProcess} */
  #display;
  /** The first tab stays empty. The session would end with its last one. */
  #first = "";
  /** @type {Promise<unknown>} Commands go to the current tab, so they must not overlap. */
  #last = Promise.resolve();

  /** @param {string} program */
  static async start(program) {
    const driver = new WebKit();
    driver.#display = start("Xvfb", ["-displayfd", "1", "-nolisten", "tcp", "-screen", "0", "800x600x24"]);
    const [display] = await once(driver.#display.stdout, "data");
    const port = await reservedPort();
    const variables = { DISPLAY: `:${String(display).trim()}`, XDG_CACHE_HOME: home, NO_AT_BRIDGE: "1", WEBKIT_DISABLE_COMPOSITING_MODE: "1" };
    start(program, [`--port=${port}`], { variables, log: "webkit.log" });
    driver.#url = `http://127.0.0.1:${port}`;
    await eventually("WebKitWebDriver listens", () => driver.#send("GET", "/status").then(() => true, () => false));
    const { sessionId, capabilities } = await driver.#send("POST", "/session", { capabilities: {} });
    driver.#url += `/session/${sessionId}`;
    driver.version = capabilities.browserVersion;
    driver.#first = await driver.#send("GET", "/window");
    return driver;
  }

  /** @returns {Promise<Tab>} */
  async newTab() {
    const { handle } = await this.#sendTo(this.#first, "POST", "/window/new", { type: "tab" });
    return {
      evaluate: (script) => this.#sendTo(handle, "POST", "/execute/sync", { script: `return (${script})`, args: [] }),
      goto: (url) => this.#sendTo(handle, "POST", "/url", { url }),
      reload: () => this.#sendTo(handle, "POST", "/refresh", {}),
      close: () => this.#sendTo(handle, "DELETE", "/window"),
    };
  }

  async close() {
    await this.#send("DELETE", "").finally(() => this.#display.kill());
  }

  /** @type {(handle: string, method: string, path: string, body?: object) => Promise<any>} Sends a command to a tab. */
  #sendTo(handle, method, path, body) {
    const answer = this.#last.then(() => this.#send("POST", "/window", { handle })).then(() => this.#send(method, path, body));
    this.#last = answer.catch(() => {});
    return answer;
  }

  /** @type {(method: string, path: string, body?: object) => Promise<any>} */
  async #send(method, path, body) {
    const answer = await fetch(this.#url + path, { method, body: JSON.stringify(body), signal: AbortSignal.timeout(TIMEOUT) });
    const { value } = await answer.json();
    if (!answer.ok) throw new Error(`${method} ${path}: ${value.error}: ${value.message}`);
    return value;
  }
}
