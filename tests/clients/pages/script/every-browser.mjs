// The main scenarios of exosphere.js, in Chromium, Firefox or WebKit. NOTIFICATIONS is a build of that example.
// Only `failover` asserts a time. The driver runs all scenarios, or those that it is given, and reports each failure.
//
//   node pages/script/every-browser.mjs NOTIFICATIONS chromium|firefox|webkit PROGRAM [SCENARIO...] [--except SCENARIO] [--script FOLDER]

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { resolve } from "node:path";
import { BROWSERS } from "../../support/browsers.mjs";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { backAfter, Front, pageAt, push, seenIn } from "../../support/front.mjs";
import { eventually, reservedPort, start } from "../../support/processes.mjs";

const { alone: [program, kind, browserProgram, ...chosen], named } = readArguments("NOTIFICATIONS BROWSER PROGRAM [SCENARIO...]", 3);

const TRANSPORTS = ["websocket", "sse", "long-polling"];
const TOPIC = "/project/apollo";
const TABS = 10;
const SOON_MS = 5000;
const RELOADS = 3;
const TOKEN = "the-token-of-these-nodes";

/** A browser with a signed-in user, and a new cluster. */
class Stage {
  /** @type {{ id: string, port: number, control: number, child: import("node:child_process").ChildProcess }[]} The live nodes. */
  nodes = [];
  /** @type {Set<import("../../support/browsers.mjs").Tab>} */
  #tabs = new Set();
  #cluster = randomUUID();

  /**
   * @param {import("../../support/browsers.mjs").Browser} browser
   * @param {Front} front
   */
  constructor(browser, front) {
    this.browser = browser;
    this.front = front;
    this.origin = `http://127.0.0.1:${front.port}`;
  }

  async addNode() {
    const [port, control] = [await reservedPort(), await reservedPort()];
    const variables = { EXOSPHERE_CLUSTER: this.#cluster, EXOSPHERE_ORIGINS: this.origin, EXOSPHERE_CONTROL: `127.0.0.1:${control}`, EXOSPHERE_CONTROL_TOKEN: TOKEN };
    const child = start(resolve(program), [`127.0.0.1:${port}`], { variables, log: "nodes.log" });
    await eventually("a node is ready", () => fetch(`http://127.0.0.1:${port}/healthz`).then(({ ok }) => ok, () => false));
    const node = { id: "", port, control, child };
    const { nodes } = await (await this.api("/cluster", undefined, node)).json();
    node.id = nodes.find(({ self }) => self).id;
    this.nodes.push(node);
    this.front.target = this.nodes[0].port;
  }

  /** @type {(path: string, body?: object, node?: Stage["nodes"][0]) => Promise<Response>} Calls a node's control API. */
  api(path, body, { control } = this.nodes[0]) {
    const call = { method: body === undefined ? "GET" : "POST", headers: { Authorization: `Bearer ${TOKEN}` }, body: JSON.stringify(body) };
    return fetch(`http://127.0.0.1:${control}/api/v1${path}`, call);
  }

  /** @param {string} text */
  publish(text) {
    return eventually(`"${text}" is published`, async () => (await this.api("/publish", { topic: TOPIC, event: "posted", data: { text }, key: text })).ok);
  }

  /** @type {(options: object, url?: string) => string} Returns the URL of a page that stays behind the front, unless it has a `url`. */
  page(options, url) {
    return pageAt(this.origin, { url: url ?? "/live", topic: TOPIC, call: "post", options: { discover: url !== undefined, ...options } });
  }

  /** @param {string} page Opens it in a new tab, and waits until it has subscribed. */
  async open(page) {
    const tab = await this.browser.newTab();
    this.#tabs.add(tab);
    await tab.goto(page);
    await subscribed(tab);
    return tab;
  }

  /** @param {import("../../support/browsers.mjs").Tab} tab */
  async close(tab) {
    this.#tabs.delete(tab);
    await tab.close();
  }

  async end() {
    for (const tab of this.#tabs) await this.close(tab);
    for (const { child } of this.nodes) child.kill("SIGKILL");
    this.front.mend();
  }
}

/** @type {Record<string, (stage: Stage) => Promise<void>>} */
const SCENARIOS = {
  /** On each transport, a page pushes and receives. After a cut, it has the messages and sends the pushes of that time. */
  async transports(stage) {
    for (const transport of TRANSPORTS) {
      const tab = await stage.open(stage.page({ transports: [transport] }));
      const texts = ["pushed \u{1F680}", "published in the cut", "pushed in the cut"].map((text) => `${transport} ${text}`);
      await push(tab, texts[0]);
      const before = await has(tab, texts[0]);
      stage.front.cut();
      await stage.publish(texts[1]);
      await push(tab, texts[2]);
      stage.front.mend();
      const seen = await has(tab, texts[2]);
      assert.deepEqual([seen.messages, seen.gaps, seen.session, seen.transport], [texts, 0, before.session, transport]);
      await stage.close(tab);
    }
  },

  /** Ten tabs lose their node twice. Firefox delays a WebSocket to an address that has failed, longer with each failure. */
  async failover(stage) {
    await stage.addNode();
    await stage.addNode();
    const tabs = [];
    while (tabs.length < TABS) tabs.push(await stage.open(stage.page({ credentials: "include" }, `http://127.0.0.1:${stage.nodes[0].port}/live`)));
    const texts = [];
    while (stage.nodes.length > 1) {
      const places = [];
      for (const tab of tabs) places.push((await seenIn(tab, "the page knows the live nodes", ({ nodes }) => nodes === stage.nodes.length)).node);
      const tabsOf = ({ id }) => tabs.filter((_, at) => places[at] === id);
      const victim = stage.nodes.sort((one, other) => tabsOf(one).length - tabsOf(other).length).pop();
      assert.ok(tabsOf(victim).length >= TABS / 2, `the tabs are at ${places}`);
      const killedAt = Date.now();
      victim.child.kill("SIGKILL");
      texts.push(`after kill ${texts.length + 1}`);
      await stage.publish(texts.at(-1));
      const waits = [];
      for (const tab of tabsOf(victim)) waits.push(await backAfter(tab, killedAt));
      console.log(`  ${waits.length} tabs are back after ${Math.min(...waits)} to ${Math.max(...waits)} ms`);
      assert.ok(Math.max(...waits) <= SOON_MS, `the tabs are back after ${waits.join(", ")} ms`);
      for (const tab of tabs) {
        const { messages, gaps } = await has(tab, texts.at(-1));
        assert.deepEqual([messages, gaps], [texts, 0]);
      }
    }
  },

  /** With `persist`, a reloaded page resumes its session. It gets what it has missed, and sends what was left, each once. */
  async reload(stage) {
    for (const transport of TRANSPORTS) {
      const tab = await stage.open(stage.page({ persist: randomUUID(), transports: [transport] }));
      const { session } = await subscribed(tab);
      for (let round = 0; round < RELOADS; round += 1) {
        const texts = ["published", "pushed", "last"].map((text) => `${transport} ${round} ${text}`);
        stage.front.cut();
        await stage.publish(texts[0]);
        await push(tab, texts[1]);
        await tab.reload();
        stage.front.mend();
        await has(tab, texts[1]);
        await push(tab, texts[2]);
        const seen = await has(tab, texts[2]);
        assert.deepEqual([seen.messages, seen.gaps, seen.session], [texts, 0, session]);
      }
      await stage.close(tab);
    }
  },

  /** An open tab sends what a closed one has left. A tab that opens later does not inherit what the closed one has missed. */
  async "closed-tab"(stage) {
    const page = stage.page({ persist: randomUUID() });
    const [first, second] = [await stage.open(page), await stage.open(page)];
    stage.front.cut();
    await push(second, "left behind");
    await stage.close(second);
    stage.front.mend();
    await has(first, "left behind");

    const third = await stage.open(page);
    await push(third, "new");
    assert.deepEqual((await has(third, "new")).messages, ["new"]);
    assert.deepEqual((await has(first, "new")).messages, ["left behind", "new"]);
  },

  /** All tabs close with pushes that are not sent. The next visit has one tab, and sends them all. */
  async "next-visit"(stage) {
    const reader = await stage.open(stage.page({}));
    const page = stage.page({ persist: randomUUID() });
    const tabs = [await stage.open(page), await stage.open(page)];
    const texts = ["of the first tab", "of the second tab"];
    stage.front.cut();
    for (const [at, tab] of tabs.entries()) await push(tab, texts[at]);
    for (const tab of tabs) await stage.close(tab);
    stage.front.mend();
    const visit = await stage.open(page);
    for (const text of texts) await has(reader, text);
    await push(visit, "the last");
    assert.deepEqual((await has(reader, "the last")).messages.toSorted(), [...texts, "the last"]);
  },

  /** A page that the Back button restores gets what was published meanwhile, or a gap. One that loads again is as after a reload. */
  async back(stage) {
    for (const transport of TRANSPORTS) {
      const options = { persist: randomUUID(), transports: [transport] };
      const texts = [1, 2, 3].map((number) => `${transport} ${number}`);
      const tab = await stage.open(stage.page(options));
      await stage.publish(texts[0]);
      const first = await has(tab, texts[0]);
      await tab.evaluate(`void setTimeout(() => (location.href = ${JSON.stringify(stage.page({ ...options, page: 2 }))}))`);
      await seenIn(tab, "the second page has subscribed", ({ load, isSubscribed }) => load !== first.load && isSubscribed);
      await stage.publish(texts[1]);
      const second = await has(tab, texts[1]);
      await tab.evaluate("void setTimeout(() => history.back())");
      await seenIn(tab, "the first page is back", ({ load, state }) => load !== second.load && state === "connected");
      await push(tab, texts[2]);
      const { load, messages, gaps } = await has(tab, texts[2]);
      const isRestored = load === first.load;
      console.log(`  ${transport}: the page is ${isRestored ? "restored" : "loaded again"}`);
      if (!isRestored) assert.deepEqual(messages, [texts[2]]);
      else if (gaps === 0) assert.deepEqual(messages, texts);
      await stage.close(tab);
    }
  },

  /** Without `persist`, the session of a reloaded page ends. It would otherwise be kept for twice as long as this waits. */
  async "no-persist"(stage) {
    for (const transport of TRANSPORTS) {
      const tab = await stage.open(stage.page({ transports: [transport] }));
      for (let round = 0; round < RELOADS; round += 1) {
        const { session } = await subscribed(tab);
        const status = async () => (await stage.api(`/sessions/${session}`)).status;
        assert.equal(await status(), 200);
        await tab.reload();
        await eventually(`the session of a page on ${transport} ends`, async () => (await status()) === 404);
      }
      await stage.close(tab);
    }
  },
};

await run(20 * TIMEOUT, async () => {
  const front = await Front.start(named.script);
  const browser = await BROWSERS[kind](browserProgram);
  const failed = [];
  try {
    await signIn(browser, front);
    for (const name of chosen.length > 0 ? chosen : Object.keys(SCENARIOS)) {
      if (name !== named.except && !(await play(name, new Stage(browser, front)))) failed.push(name);
    }
  } finally {
    await browser.close();
  }
  assert.ok(failed.length === 0, `these have failed in ${kind} ${browser.version}: ${failed.join(", ")}`);
  return { browser: kind, version: browser.version };
});

/** @type {(browser: import("../../support/browsers.mjs").Browser, front: Front) => Promise<void>} */
async function signIn(browser, front) {
  const tab = await browser.newTab();
  await tab.goto(`http://127.0.0.1:${front.port}/empty`);
  await tab.evaluate('document.cookie = "user=ana; Path=/"');
  await tab.close();
}

/** @type {(name: string, stage: Stage) => Promise<boolean>} Returns whether a scenario has passed. */
async function play(name, stage) {
  const began = performance.now();
  try {
    await stage.addNode();
    await SCENARIOS[name](stage);
    console.log(`${name}: ${Math.round(performance.now() - began)} ms`);
    return true;
  } catch (error) {
    console.log(`${name} FAILED: ${error.stack}`);
    return false;
  } finally {
    await stage.end();
  }
}

/** @param {import("../../support/front.mjs").Tab} tab */
function subscribed(tab) {
  return seenIn(tab, "the page has subscribed", ({ isSubscribed }) => isSubscribed);
}

/** @type {(tab: import("../../support/front.mjs").Tab, text: string) => Promise<import("../../support/front.mjs").Seen>} */
function has(tab, text) {
  return seenIn(tab, `the page has "${text}"`, ({ messages }) => messages.includes(text));
}
