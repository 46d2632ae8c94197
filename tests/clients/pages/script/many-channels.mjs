// A React page with 20 channels, in front of nginx and three nodes that are killed in turn.
//
//   node pages/script/many-channels.mjs PROGRAM TRANSPORT KILLS [--chromium PATH]

import assert from "node:assert/strict";
import fs from "node:fs";
import { join } from "node:path";
import WebSocket from "ws";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle, eventually, gateway, home, nginx, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM TRANSPORT KILLS", 3);
const [program, transport, kills] = process.argv.slice(2);
const IDS = [...Array.from({ length: 20 }, (_, at) => String(at + 1)), "secret"];

const PAGE = `
  import { StrictMode } from "react";
  import { createRoot } from "react-dom/client";
  import { ExosphereProvider, useChannel, useClient, useConnection, usePresence } from "exosphere/react";

  Object.assign(window, { heard: {}, troubles: [], states: [] });
  function Project({ id }) {
    const onMessage = (message) => void (heard[id] ??= []).push(message);
    const { state, messages } = useChannel(\`/project/\${id}\`, { history: 1000, keep: 1, onMessage, onGap: (gap) => troubles.push(gap) });
    return <li id={id} data-state={state}>{JSON.stringify(messages[0]?.message)}</li>;
  }
  function Page() {
    window.client = useClient();
    useChannel("@me", { onMessage: (message) => void (heard.me ??= []).push(message) });
    return <ul data-state={useConnection()} data-people={usePresence("/project/1")?.count}>{${JSON.stringify(IDS)}.map((id) => <Project key={id} id={id} />)}</ul>;
  }
  const options = { json: true, persist: "page", transports: ["${transport}"], onState: (state) => states.push(state), onError: (error) => troubles.push(String(error)) };
  createRoot(document.querySelector("main")).render(<StrictMode><ExosphereProvider url="/rt/live?user=page" options={options}><Page /></ExosphereProvider></StrictMode>);
`;

/** Pushes numbers to all channels in turn, until it is stopped. */
async function publisher(url, user) {
  const { connect } = /** @type {any} */ (globalThis).exosphere;
  const client = connect(`${url}/rt/live?user=${user}`, { json: true });
  const channels = IDS.map((id) => client.subscribe(`/project/${id}`));
  await Promise.all(channels.map(({ ready }) => ready));
  const pushes = [];
  const timer = setInterval(() => client.pending < 50 && pushes.push(channels[pushes.length % IDS.length].push([user, pushes.length])), 40);
  const stop = () => (clearInterval(timer), Promise.all(pushes));
  return { user, client, stop, of: (id) => pushes.map((_, number) => number).filter((number) => IDS[number % IDS.length] === id) };
}

await run(400_000 + 20_000 * Number(kills), async () => {
  const nodes = [await startNode(program), await startNode(program), await startNode(program)];
  const whole = async () => {
    for (const node of nodes) {
      let said;
      await eventually("the cluster is whole", async () => (said = await node.get("/linked")) === "3 of 3").catch((error) => {
        throw new Error(`${error.message}; a node has ${said}`);
      });
    }
  };
  await whole();
  fs.writeFileSync(join(home, "index.html"), '<!doctype html><link rel="icon" href="data:,"><main></main><script src="/page.js"></script>');
  fs.writeFileSync(join(home, "page.js"), await bundle(PAGE));
  const proxy = await nginx([0, 1, 2].map((node) => () => nodes[node]?.port ?? null), "/rt/");
  let isAsleep = false;
  const [direct, front] = [await gateway(() => proxy), await gateway(() => (isAsleep ? null : proxy))];
  Object.assign(globalThis, { WebSocket });
  await import("../../../../src/server/script/exosphere.mjs");
  const publishers = [await publisher(direct.url, "ana"), await publisher(direct.url, "bob")];

  const browser = await launch(named);
  const page = await browser.newPage();
  page.setDefaultTimeout(TIMEOUT);
  const read = (expression) => /** @type {Promise<any>} */ (page.evaluate(expression));
  const sessions = new Set();
  let sockets = 0;
  page.on("websocket", () => (sockets += 1));
  page.on("request", (request) => request.url().includes("/rt/") && sessions.add(new URL(request.url()).searchParams.get("X-Atmosphere-tracking-id")));
  const answers = [];
  page.on("response", (answer) => answer.text().then((text) => answers.push(`${answer.status()} ${text.replace(/\s+/g, " ").slice(0, 400)}`), () => {}));
  await page.goto(front.url);
  const settled = () => page.waitForFunction('document.querySelectorAll("li[data-state=subscribed]").length === 20 && document.querySelector("#secret[data-state=refused]")');
  await settled();
  await page.waitForSelector('ul[data-people="3"]');
  assert.deepEqual([sockets, [...sessions].filter((id) => id !== "0").length], transport === "websocket" ? [1, 0] : [0, 1], "one connection");
  // The session and its channels outlast the page.
  await page.reload();
  await settled();

  const stuck = async () => {
    const own = await read('JSON.stringify([client.state, client.pending, states, troubles, heard.me, [...document.querySelectorAll("li")].map((item) => item.dataset.state)])');
    const others = publishers.map(({ client, of }) => [client.state, client.pending, of("1").length]);
    throw new Error(`nothing comes: the page has ${own}, the publishers ${others}, the last answers ${answers.slice(-6).join("\n")}`);
  };
  const goesOn = async () => page.waitForFunction(`heard[1]?.length > ${await read("heard[1]?.length ?? 0")} + 1`).catch(stuck);
  for (let round = 0; round < Number(kills); round += 1) {
    await goesOn();
    const dying = nodes[round % 3];
    nodes[round % 3] = undefined;
    await dying.kill();
    await goesOn();
    nodes[round % 3] = await startNode(program);
    await whole();
  }

  const session = await read("client.session");
  isAsleep = true;
  front.cut();
  await eventually("the session has expired", async () => (await Promise.all(nodes.map((node) => node.get(`/has/${session}`)))).every((has) => has === "false"));
  const phone = /** @type {any} */ (globalThis).exosphere.connect(`${direct.url}/rt/live?user=page`, { json: true });
  await phone.ask("to me");
  isAsleep = false;
  await page.waitForFunction('states.includes("expired") && heard.me?.length > 0').catch(stuck);
  await settled();

  fs.writeFileSync(join(home, "banned"), "");
  await nodes[0].get("/remove");
  await page.waitForSelector('[id="20"][data-state=refused]', { state: "attached" });
  const before = await read("heard[20].length");
  await goesOn();
  await Promise.all(publishers.map(({ stop }) => stop()));
  const count = (id) => publishers.reduce((sum, { of }) => sum + of(id).length, 0);
  await page.waitForFunction(`${JSON.stringify(IDS.slice(0, 19).map((id) => [id, count(id)]))}.every(([id, count]) => heard[id].length >= count)`).catch(() => {});
  const heard = await read("heard");
  for (const id of IDS.slice(0, 20)) {
    for (const { user, of } of publishers) {
      const got = heard[id].filter(([from]) => from === user).map(([, number]) => number);
      assert.deepEqual(got, id === "20" ? of(id).slice(0, got.length) : of(id), `${user} in project ${id}`);
    }
  }
  // The page is told of the time in which it was cut off.
  const troubles = (await read("troubles")).filter((trouble) => !/^ConnectionError: .*; trying again$/.test(trouble));
  assert.deepEqual([heard.secret, heard[20].length, heard.me, troubles], [undefined, before, ["to me"], []]);
  await browser.close();
  return { transport, kills, messages: Object.values(heard).flat().length };
});
