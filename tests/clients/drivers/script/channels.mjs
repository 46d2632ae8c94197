// The script's channels, typed messages, listeners and errors, against one node.
//
//   node drivers/script/channels.mjs PROGRAM

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import WebSocket from "ws";
import { run, TIMEOUT, until } from "../../support/clients.mjs";
import { bundle, startNode } from "../../support/processes.mjs";

await run(300_000, async () => {
  Object.assign(globalThis, { WebSocket });
  const node = await startNode(process.argv[2]);
  const served = await fetch(`${node.url}/rt/exosphere.js`);
  assert.equal(served.headers.get("content-encoding"), "gzip");
  (0, eval)(await served.text());
  const { connect, ConnectionError, Refusal } = /** @type {any} */ (globalThis).exosphere;
  assert.equal(await node.get("/elsewhere"), "the application's own");
  const sees = (list, wanted) => until(() => list.length >= wanted.length, TIMEOUT, () => JSON.stringify(list)).then(() => assert.deepEqual(list, wanted));
  const open = (user, more) => connect(`${node.url}/rt/live`, { json: true, parameters: () => ({ user }), ...more });
  const follow = (client, topic, more) => {
    const heard = [];
    return Object.assign(client.subscribe(topic, { onMessage: (message) => void heard.push(message), ...more }), { heard });
  };

  for (const transport of ["websocket", "sse", "long-polling"]) {
    const topic = `/project/${transport}`;
    const [own, fleeting, errors] = [[], [], []];
    const ana = open("ana", { transports: [transport] });
    const stop = ana.on("message", (message) => void own.push(message));
    const project = follow(ana, topic, { onFleeting: (message) => fleeting.push(message), onPresence() {} });
    // Pushes before the answer keep their order.
    const messages = [{ n: 1 }, "two", Uint8Array.of(3), null, 5];
    await Promise.all([ana.push("own"), ...messages.map((message) => project.push(message))]);
    await sees(project.heard, messages);
    await sees(own, ["own"]);
    stop();
    await ana.push("unheard");
    assert.equal(await project.ask("where?"), topic);
    assert.ok(project.pushFleeting("typing"));
    await sees(fleeting, ["typing"]);

    // A second listener gets its own history, and a slow one holds the live messages back.
    const slow = [];
    const second = ana.subscribe(topic, { history: 2, onMessage: (message, { history }) => new Promise((resolve) => setTimeout(() => resolve(slow.push([message, history])), 20)) });
    await second.ready;
    project.push(6);
    await sees(slow, [[null, true], [5, true], [6, false]]);
    await sees(project.heard, [...messages, 6]);
    for (const [older, wanted] of [["kept", messages.slice(1, 3)], ["none", messages.slice(0, 1)]]) {
      const page = await second.history({ limit: 2 });
      assert.deepEqual([page.older, page.messages.map(({ message }) => message)], [older, wanted]);
    }

    const guest = open("guest", { transports: [transport], onError: (error) => errors.push(error) });
    const [watched, me] = [follow(guest, topic), follow(ana, "@me")];
    await assert.rejects(watched.push("no"), { name: "Refusal", message: "guests may only read" });
    await until(() => project.presence?.count === 2, TIMEOUT, () => JSON.stringify(project.presence));
    const refused = follow(guest, "/elsewhere");
    await assert.rejects(refused.ready, /no such channel/);
    assert.deepEqual([refused.state, watched.state, guest.state], ["refused", "subscribed", "connected"]);
    watched.unsubscribe();
    await until(() => project.presence?.count === 1, TIMEOUT, () => JSON.stringify(project.presence));
    await me.ready;
    await ana.push("to me");
    await sees(me.heard, ["to me"]);
    assert.deepEqual([own, watched.heard, errors.every((error) => error instanceof Refusal)], [["own"], [], true]);
    ana.close();
    guest.close();
    assert.equal(project.state, "closed");
  }

  // Histories that do not fit into one answer.
  const writer = open("ana");
  const large = ["a", "b", "c"].map((name) => `/project/large-${name}`);
  for (const topic of large) for (const letter of "xy") await follow(writer, topic).ask(letter.repeat(200_000));
  const reader = open("bob");
  for (const channel of large.map((topic) => follow(reader, topic, { history: 2 }))) {
    await channel.ready;
    assert.deepEqual(channel.heard.map((text) => text[0]), ["x", "y"]);
  }

  // A page that changes all of its many channels at once.
  for (const prefix of ["one", "two"]) {
    const many = Array.from({ length: 100 }, (_, at) => reader.subscribe(`/project/${prefix}-${at}`));
    await Promise.all(many.map(({ ready }) => ready));
    for (const channel of many) channel.unsubscribe();
  }

  // A client whose user must sign in.
  let query = {};
  const states = [];
  const anonymous = connect(`${node.url}/rt/live`, { parameters: () => query, onError() {} });
  anonymous.on("state", (state, why) => states.push([state, why instanceof ConnectionError && why.status]));
  await sees(states, [["unauthorized", 401]]);
  query = { user: "ana" };
  anonymous.renew();
  await sees(states, [["unauthorized", 401], ["connected", false]]);
  anonymous.close();

  // A 401 of another origin may be for the lack of a cookie, and the error says so.
  for (const [origin, credentials, isHinted] of [["http://page.example", undefined, true], ["http://page.example", "include", false], [node.url, undefined, false]]) {
    Object.assign(globalThis, { location: new URL(origin) });
    const refused = connect(`${node.url}/rt/live`, { credentials, onError() {} });
    const { message } = await new Promise((resolve) => refused.on("state", (_, why) => resolve(why)));
    assert.equal(message.includes('credentials: "include"'), isHinted, message);
    refused.close();
    delete globalThis.location;
  }

  // So does the error of `history`, whose request may lack the cookie that the WebSocket had.
  const realFetch = fetch;
  const refuse = async () => new Response("", { status: 401, headers: { "Retry-After": "60" } });
  Object.assign(globalThis, { location: new URL("http://page.example"), fetch: refuse });
  await assert.rejects(reader.history(), /status 401 .*credentials: "include"/);
  Object.assign(globalThis, { location: undefined, fetch: realFetch });

  for (const client of [writer, reader]) client.close();

  // On a server, the hooks connect nothing.
  const rendered = await bundle(`
    import { renderToString } from "react-dom/server";
    import { ExosphereProvider, useChannel, useConnection, usePresence } from "exosphere/react";
    const Page = () => [useConnection(), useChannel("/a").state, String(usePresence("/a"))].join();
    export const text = renderToString(<ExosphereProvider url="/live"><Page /></ExosphereProvider>);
  `, { platform: "node", format: "cjs" });
  const module = { exports: { text: "" } };
  new Function("module", "require", rendered)(module, createRequire(import.meta.url));
  assert.equal(module.exports.text, "connecting,subscribing,null");

  // The scripts of the manual's recipes compile, and import only what exists.
  for (const page of ["channels", "presence", "streams", "react", "access"]) {
    const blocks = [...readFileSync(new URL(`../../../../docs/${page}.md`, import.meta.url), "utf8").matchAll(/```jsx?\n([^]*?)```/g)];
    assert.ok(blocks.length > 0, page);
    for (const [, code] of blocks) await bundle(code.replace("/exosphere.mjs", "exosphere"), { format: "esm", external: ["@ai-sdk/react"] });
  }
  return {};
});
