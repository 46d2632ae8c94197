// The stock packages of atmosphere.js 5.0.45 for React, Vue and Svelte, and AtmosphereRooms itself, in one room:
// in Chromium, on two nodes. They join, see each other, type, talk to all and to one, and read what they missed.

import fs from "node:fs/promises";
import { check, TIMEOUT, readArguments, run } from "../../support/clients.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone, named } = readArguments("pages/stock/atmosphere-frameworks.mjs URL_A URL_B [--chromium /usr/bin/chromium]", 2);
const [a, b] = alone;

const REACT = "export const { createContext, createElement, useCallback, useContext, useEffect, useMemo, useRef, useState } = React;";
const IMPORTS = { react: `data:text/javascript,${REACT}`, vue: "/packages/vue/dist/vue.runtime.esm-browser.prod.js" };

/** The programs of the pages. Each shows `describe(room)`, and leaves its room in `window.room`. */
const PROGRAMS = {
  react: `
    const { AtmosphereProvider, useRoom } = await load("react");
    const Room = () => describe(window.room = useRoom({ request, room: "lobby", member }));
    ReactDOM.createRoot(main).render(React.createElement(AtmosphereProvider, {}, React.createElement(Room)));`,
  vue: `
    const [{ useRoom }, { createApp, reactive }] = [await load("vue"), await import("vue")];
    createApp({ setup() {
      window.room = reactive(useRoom(request, "lobby", member));
      return () => describe(room);
    } }).mount(main);`,
  svelte: `
    window.room = (await load("svelte")).createRoomStore(request, "lobby", member);
    room.store.subscribe((state) => (main.textContent = describe(state)));`,
  plain: `
    const [{ atmosphere }, { AtmosphereRooms }] = [await load("index"), await load("room")];
    const messages = [];
    const show = () => (main.textContent = describe({ members: [...room.members.values()], messages }));
    window.room = await new AtmosphereRooms(atmosphere, { ...request, enableProtocol: true }).join("lobby", member, {
      joined: show, join: show, leave: show,
      typing: ({ memberId }) => (document.title = memberId + " types"),
      message: (data, member) => show(messages.push({ data, member })),
    });`,
};

const page = (kind, id) => `<!doctype html><main></main>
<script src="/packages/react/umd/react.production.min.js"></script>
<script src="/packages/react-dom/umd/react-dom.production.min.js"></script>
<script type="importmap">${JSON.stringify({ imports: IMPORTS })}</script>
<script type="module">
  // The test can cut the connection, and keep the page from making another one.
  window.WebSocket = class extends WebSocket {
    constructor(url) {
      super(window.isCut ? String(url).replace("/rooms", "/nowhere") : url);
      window.socket = this;
    }
  };
  const load = (name) => import("/packages/atmosphere.js/dist/" + name + ".js");
  const request = { url: location.origin + "/rooms", transport: "websocket", reconnect: true, reconnectInterval: 100, maxReconnectOnClose: 1000 };
  const [member, main] = [{ id: "${id}" }, document.querySelector("main")];
  const describe = ({ members, messages }) => members.map((it) => it.id).sort() + ": " + messages.map((it) => it.member.id + " " + it.data);
  ${PROGRAMS[kind]}
</script>`;

await run(300_000, async () => {
  const browser = await launch(named);
  try {
    await drive(await browser.newContext());
  } finally {
    await browser.close();
  }
});

async function drive(context) {
  const pages = {};
  const here = () => Object.keys(pages).sort();
  const heard = { ana: [], bob: [], cem: [], dan: [], eve: [] };
  const agree = (ids = here()) => Promise.all(ids.map((id) => shows(pages[id], `${here()}: ${heard[id]}`)));
  const say = async (id, text) => {
    await pages[id].evaluate(`room.broadcast("${text}")`);
    for (const other in heard) if (other !== id) heard[other].push(`${id} ${text}`);
  };

  for (const [id, kind, url] of [["ana", "react", a], ["bob", "vue", b], ["cem", "svelte", a], ["dan", "plain", b]]) {
    pages[id] = await open(context, url, page(kind, id));
    await agree();
  }
  for (const [id, to] of [["ana", "bob"], ["bob", "cem"], ["cem", "dan"], ["dan", "ana"]]) {
    await say(id, "hello");
    await agree();
    await pages[id].evaluate(`room.sendTo("${to}", "psst")`);
    heard[to].push(`${id} psst`);
    await agree();
  }

  // A newcomer reads the history, which leaves out private messages.
  pages.eve = await open(context, a, page("plain", "eve"));
  await agree();
  await pages.eve.evaluate("room.setTyping(true)");
  await pages.dan.waitForFunction(() => document.title === "eve types");

  // A stock client may get its last messages again, so only the new one is counted.
  await pages.dan.evaluate("isCut = true; new Promise((closed) => { socket.addEventListener('close', closed); socket.close(4000); })");
  await say("ana", "missed");
  await agree(["bob", "cem", "eve"]);
  check(!(await pages.dan.textContent("main")).includes("missed"), "dan is still connected");
  await pages.dan.evaluate("isCut = false");
  await pages.dan.waitForFunction(() => document.querySelector("main").textContent.split("ana missed").length === 2);

  await pages.dan.evaluate("room.leave()");
  delete pages.dan;
  await agree();
}

/** Opens a page at the origin of a node. */
async function open(context, url, html) {
  const tab = await context.newPage();
  tab.setDefaultTimeout(TIMEOUT);
  tab.on("pageerror", (error) => process.stderr.write(`${error.message}\n`));
  await tab.route("**/packages/**", async (route) => {
    const file = new URL(route.request().url()).pathname.replace("/packages", "../../node_modules");
    await route.fulfill({ contentType: "text/javascript", body: await fs.readFile(new URL(file, import.meta.url)) });
  });
  await tab.goto(`${url}/node`);
  await tab.setContent(html);
  return tab;
}

async function shows(tab, text) {
  await tab.waitForFunction((text) => document.querySelector("main").textContent === text, text).catch(async () => {
    throw new Error(`a page shows "${await tab.textContent("main")}" instead of "${text}"`);
  });
}
