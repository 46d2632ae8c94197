// What the script needs of a real node to follow its user and to recover, and the runtimes that it runs in.
//
//   node drivers/script/user-changes.mjs PROGRAM

import assert from "node:assert/strict";
import http from "node:http";
import net from "node:net";
import { atmosphere, fresh, listen, run, TIMEOUT, until, WebSocket } from "../../support/clients.mjs";
import { bundle, eventually, startNode } from "../../support/processes.mjs";

const { connect, plug } = await import("../../../../src/server/script/exosphere.mjs");
const sees = (list, wanted) => until(() => list.length >= wanted.length, TIMEOUT, () => JSON.stringify(list)).then(() => assert.deepEqual(list, wanted));

await run(400_000, async () => {
  const nodes = [await startNode(process.argv[2]), await startNode(process.argv[2])];
  for (const node of nodes) await eventually("the nodes have met", async () => (await node.get("/linked")) === "2 of 2");
  const [url, other] = nodes.map((node) => `${node.url}/rt/live`);
  for (const transport of ["websocket", "sse", "long-polling"]) await followsItsUser(url, transport);
  await isThrownOutBetweenPolls(url);
  await namesSenders(url, other);
  await runsInReactNative(url);
  const door = await httpProxy(nodes[0].port);
  await returnsToWebSockets(door);
  for (const generation of [2, 3, 5]) await fallsBackWhenPlugged(door, generation);
  return {};
});

async function followsItsUser(url, transport) {
  let user = `ana-${transport}`;
  const [heard, users, states] = [[], [], []];
  const client = connect(url, { json: true, transports: [transport], parameters: () => ({ user }), onUser: (key) => users.push(key), onState: (state) => states.push(state) });
  const me = client.subscribe("@me", { history: 5, onMessage: (text) => void heard.push(text) });
  await client.ask("to me");
  await sees(heard, ["to me"]);
  const ana = client.user;
  assert.match(ana, /^[\w-]{16}$/);
  const rejected = assert.rejects(client.subscribe("/project/owned").push("by ana"), /another user/);
  user = `bob-${transport}`;
  await client.renew();
  await rejected;
  await me.ready;
  assert.deepEqual([users, heard, states], [[client.user], ["to me"], ["connected"]]);
  client.push("sign out").catch(() => {});
  await until(() => client.state === "closed", TIMEOUT, "the node ends the session");
  user = `ana-${transport}`;
  await client.renew();
  await sees(heard, ["to me", "to me"]);
  assert.deepEqual([client.user, client.state], [ana, "connected"]);
  client.close();
  await client.renew();
  assert.equal(client.state, "closed");
}

async function isThrownOutBetweenPolls(url) {
  const poll = async (more) => (await fetch(`${url}?user=between&X-Exosphere-Postman=1&X-Atmosphere-Transport=long-polling${more}`)).text();
  const { session, series } = JSON.parse((await poll("")).match(/{.*}/)[0]);
  const other = connect(`${url}?user=between`, { json: true, onState() {} });
  other.push("sign out");
  await until(() => other.state === "closed", TIMEOUT, "the node ends the sessions");
  assert.match(await poll(`&X-Atmosphere-tracking-id=${session}&X-Exosphere-Series=${series}.1`), /signed out/);
}

async function namesSenders(...urls) {
  const from = [];
  const [ana, bob] = urls.map((url, at) => connect(`${url}?user=${["ana", "bob"][at]}`, { json: true, onFleeting: (_, info) => (from[0] = info) }));
  const channels = [ana, bob].map((client) => client.subscribe("/project/cursors", { onFleeting: (_, info) => (from[1] = info) }));
  await eventually("the cursors come", () => (ana.pushFleeting("cursor"), channels[0].pushFleeting("cursor"), from[0] && from[1]));
  // Only a topic that shares its presence shows names.
  assert.deepEqual(from, [{ topic: "/live" }, { topic: "/project/cursors", from: { principal: "ana" } }]);
  for (const client of [ana, bob]) client.close();
}

/** React Native's `URL` has no setters. It has no `crypto`, no `TextDecoder` and no `localStorage`. */
async function runsInReactNative(url) {
  const script = await bundle('export * from "exosphere";', { format: "iife", globalName: "loaded" });
  const FrozenURL = function (text) {
    return Object.freeze({ href: `${text}/` });
  };
  for (const transport of ["websocket", "long-polling"]) {
    const errors = [];
    const loaded = new Function("globalThis", "URL", "crypto", "TextDecoder", `${script}; return loaded;`)({ WebSocket, fetch }, FrozenURL);
    const client = loaded.connect(`${url}?user=ana`, { json: true, persist: "app", transports: [transport], onError: ({ message }) => errors.push(message) });
    assert.equal(await client.subscribe("/project/native").ask("where?"), "/project/native");
    assert.deepEqual(errors, ["`persist` is for pages: there is no localStorage here"]);
    client.close();
  }
}

async function returnsToWebSockets(door) {
  const states = [];
  const client = connect(`${door.url}/rt/live?user=ana`, { json: true, onState: (state) => states.push(state), onError() {} });
  await client.ask("where?");
  const { session, transport } = client;
  door.upgrades = true;
  await until(() => client.transport === "websocket", TIMEOUT, "the client climbs");
  await client.ask("where?");
  assert.deepEqual([transport, client.transport, client.session, states], ["sse", "websocket", session, ["connected"]]);
  // A proxy that closes with 1000 ends no session.
  for (const socket of door.sockets) socket.end(Buffer.of(0x88, 2, 0x03, 0xe8));
  await sees(states, ["connected", "reconnecting", "connected"]);
  client.close();
  door.upgrades = false;
}

async function fallsBackWhenPlugged(door, generation) {
  for (const fallbackTransport of ["long-polling", "sse"]) {
    const [heard, events] = [[], []];
    const onMessage = ({ responseBody }) => heard.push(responseBody);
    const [onOpen, onError] = ["open", "error"].map((event) => () => events.push(event));
    const request = { url: `${door.url}/rt/live`, headers: { user: "ana" }, transport: "websocket", fallbackTransport, logLevel: "error", handleOnlineOffline: false, onMessage, onOpen, onError };
    const client = plug(generation === 5 ? atmosphere : fresh(generation), request, { handlers: { message: onMessage, open: onOpen, error: onError } });
    for (const text of ["one", "two"]) await client.push(text);
    await sees(heard, ["one", "two"]);
    assert.deepEqual(events, ["open"], `version ${generation}`);
    await client.close();
  }
}

/** Starts a proxy that passes upgrades on only while `upgrades` is set. */
async function httpProxy(port) {
  const door = { url: "", upgrades: false, sockets: [] };
  const server = http.createServer((request, response) => {
    const far = http.request({ host: "127.0.0.1", port, method: request.method, path: request.url, headers: request.headers, agent: false }, (answer) => {
      response.writeHead(answer.statusCode, answer.headers).flushHeaders();
      answer.on("error", () => response.destroy()).pipe(response);
    });
    response.on("close", () => far.destroy());
    request.pipe(far.on("error", () => response.destroy()));
  });
  server.on("upgrade", ({ url, headers }, near) => {
    if (!door.upgrades) return void near.end("HTTP/1.1 403 Forbidden\r\n\r\n");
    const far = net.connect(port, "127.0.0.1");
    far.write(`GET ${url} HTTP/1.1\r\n${Object.entries(headers).map((pair) => `${pair.join(": ")}\r\n`).join("")}\r\n`);
    far.on("error", () => {}).on("data", (data) => near.writable && near.write(data));
    near.on("error", () => {}).on("data", (data) => near.writable && far.write(data)).on("close", () => far.destroy());
    door.sockets = [near];
  });
  door.url = `http://127.0.0.1:${await listen(server)}`;
  return door;
}
