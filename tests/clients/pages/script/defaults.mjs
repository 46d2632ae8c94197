// With default settings, a page in Chromium hides no gap, asks before it loses calls, and rounds no integer.
// `tests/external/page_defaults.rs` has the application.
//
//   node pages/script/defaults.mjs PORT [--chromium PATH]

import assert from "node:assert/strict";
import { proxy, readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone: [port], named } = readArguments("pages/script/defaults.mjs PORT [--chromium PATH]", 1);
const IDS = [-(2n ** 63n), 2n ** 64n - 1n, 1541815603606036481n];

const PAGE = `
  import { createRoot } from "react-dom/client";
  import { connect } from "exosphere";
  import { ExosphereProvider, useChannel } from "exosphere/react";

  // The oldest supported browsers lack both.
  const { parse } = JSON;
  JSON.parse = (text, revive) => parse(text, revive && ((key, value) => revive(key, value)));
  delete JSON.rawJSON;

  function Lines({ history }) {
    const { events, state, hasGap } = useChannel("/lines", { history });
    return <p id={"with" + history}>{[state, ...events.map(({ data }) => data), hasGap ? "gap" : "whole"].join(" ")}</p>;
  }
  window.showLines = () => createRoot(document.body.appendChild(document.createElement("main"))).render(
    <ExosphereProvider url="/live"><Lines history={0} /><Lines history={10} /></ExosphereProvider>,
  );
  window.connect = connect;
`;

await run(10 * TIMEOUT, async () => {
  const [content, door, browser] = await Promise.all([bundle(PAGE), proxy(Number(port)), launch(named)]);
  const open = async () => {
    const page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT);
    // Any document of the node's origin will do.
    const load = async () => (await page.goto(`http://127.0.0.1:${door.port}/exosphere.mjs`), page.addScriptTag({ content }));
    await load();
    return { page, load };
  };
  try {
    for (const transport of ["websocket", "sse", "long-polling"]) {
      const seen = await (await open()).page.evaluate(sendIntegers, { ids: IDS, transport });
      for (const [where, ids] of Object.entries(seen)) assert.deepEqual(ids, IDS, `${where}, by ${transport}`);
    }
    const windows = await (await open()).page.evaluate(pageThroughList);
    const rows = [0n, 1n, 2n, 3n, 4n].map((offset) => IDS[2] + offset);
    assert.deepEqual(windows, [rows.slice(3), rows.slice(1), rows, rows.slice(4)]);
    await checkGaps(await open());
    await checkUnload(await open(), door);
    await checkSavedCall(await open(), door);
  } finally {
    await browser.close();
    door.close();
  }
});

/** @param {any} options Runs in the page. Returns the integers as they come back on each way. */
async function sendIntegers({ ids, transport }) {
  const client = Reflect.get(window, "connect")("/live", { transports: [transport] });
  const topic = `/room/${transport}`;
  const next = (channel, name) => new Promise((resolve) => channel.on(name, resolve));
  const dataOf = (promise) => promise.catch(({ data }) => data);
  const seen = {};
  seen.presence = await new Promise((resolve) => client.subscribe(topic, { onPresence: ({ people }) => people[0]?.attributes && resolve(people[0].attributes.ids) }));
  const room = client.subscribe(topic);
  const events = Promise.all([next(room, "stored"), next(room, "ephemeral")]);
  seen.answer = await room.call("emit", ids);
  [seen.event, seen.ephemeralEvent] = await events;
  seen.history = await next(client.subscribe(topic, { history: 1 }), "stored");
  seen.olderPage = (await client.subscribe(topic).history()).events[0].data;
  const echo = next(room, "stored");
  room.callEphemeral("emit", ids);
  seen.ephemeralCall = await echo;
  seen.callWithOptions = await room.call("emit", ids, { key: transport, timeout: 20_000 });
  seen.push = await room.ask(["emit", ids]).then((text) => text.slice(1, -1).split(",").map(BigInt));
  seen.refusal = await dataOf(room.call("refuse", ids));
  seen.guardRefusal = await dataOf(client.subscribe("/closed").ready);
  seen.query = await room.query("echo", ids);
  seen.queryRefusal = await dataOf(room.query("deny", ids));
  const me = client.subscribe("@me");
  me.answer("echo", (data) => (seen.question = data));
  await me.ready;
  seen.reply = await room.call("ask", ids);
  const map = client.follow("/map", {});
  await map.ready;
  await map.change("set", [transport, ids]);
  seen.mapWrite = map.state[transport];
  const loaded = client.follow("/map", {});
  seen.mapLoad = await loaded.ready.then(() => loaded.state[transport]);
  const state = client.follow("/state", { add: (rows, row) => [...rows, (seen.pendingChange = row)], stored: (rows, row) => [...rows, row] });
  seen.stateLoad = await state.ready.then(() => state.state[0]);
  const changed = next(state, "stored");
  seen.changeAnswer = (await state.change("add", ids)).data;
  seen.change = await changed;
  client.close();
  return seen;
}

/** Runs in the page. Returns the ids in the window of a long list, while that grows and shrinks. */
async function pageThroughList() {
  const client = Reflect.get(window, "connect")("/live");
  const list = client.follow("/list", {}, { rows: 2 });
  const windows = [];
  for (const step of [() => list.ready, () => list.older(2), () => list.older(2), () => list.shrink(1)]) {
    await step();
    windows.push(list.state.map(({ id }) => id));
  }
  client.close();
  return windows;
}

async function checkGaps({ page }) {
  const shows = (id, text) => page.waitForFunction(([id, text]) => document.getElementById(id)?.textContent === text, [id, text]);
  await page.evaluate("showLines()");
  for (const id of ["with0", "with10"]) await shows(id, "subscribed whole");
  const logged = page.waitForEvent("console", (message) => message.text().includes("events of /lines may be lost"));
  await page.evaluate('connect("/live").subscribe("/lines").call("lose")');
  await logged;
  // This gap is in the history too.
  for (const id of ["with0", "with10"]) await shows(id, "subscribed 1 3 gap");
}

/** Makes a call that cannot leave the page. A browser asks only after the user has acted on the page. */
async function callOffline(page, door, topic, options) {
  await page.evaluate(`window.room = connect("/live", ${JSON.stringify(options)}).subscribe("${topic}"); room.ready`);
  await page.mouse.click(1, 1);
  door.refuse();
  door.cut();
  await page.evaluate(`void (window.calling = room.call("emit", [${IDS.map((id) => `${id}n`)}]))`);
}

async function checkUnload({ page, load }, door) {
  await callOffline(page, door, "/room/unsaved", {});
  const asking = page.waitForEvent("dialog");
  await page.evaluate("void setTimeout(() => location.reload())");
  const dialog = await asking;
  assert.equal(dialog.type(), "beforeunload");
  await dialog.dismiss();
  door.admit();
  assert.deepEqual(await page.evaluate("calling"), IDS);
  await leaveUnasked(page, load);
}

async function checkSavedCall({ page, load }, door) {
  await callOffline(page, door, "/room/saved", { persist: "saved" });
  await leaveUnasked(page, () => page.goto("about:blank"));
  door.admit();
  await load();
  const heard = 'new Promise((resolve) => connect("/live", { persist: "saved" }).subscribe("/room/saved", { history: 1 }).on("stored", resolve))';
  assert.deepEqual(await page.evaluate(heard), IDS);
}

async function leaveUnasked(page, leave) {
  let hasAsked = false;
  page.on("dialog", (dialog) => ((hasAsked = true), dialog.accept()));
  await leave();
  assert.equal(hasAsked, false);
}
