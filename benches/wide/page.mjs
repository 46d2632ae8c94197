// The page of the rows in Chromium. Each case prepares itself, and returns one operation.

import { createElement, useEffect, useLayoutEffect, useState } from "react";
import { flushSync } from "react-dom";
import { createRoot } from "react-dom/client";
import { connect } from "../../src/server/script/exosphere.mjs";
import { ExosphereProvider, useChannel, useSharedState, useStream } from "../../src/server/script/react.mjs";

/**
 * @typedef {import("../../src/server/script/exosphere.js").Client} Client
 * @typedef {(client: Client, size: number) => Promise<() => Promise<unknown>>} Case
 */

const REDUCERS = {};
// The root is outside the document, because painting would hide what the hooks cost.
const root = createRoot(document.createElement("div"));
let shown = "";
let onShown = () => {};

/** @type {(props: { useText: () => unknown }) => any} Renders what a hook returns, and does nothing else. */
function View({ useText }) {
  const text = String(useText());
  useLayoutEffect(() => {
    shown = text;
    onShown();
  });
  return createElement("p", null, text);
}

/** @type {(client: Client, useText: () => unknown, views?: number) => void} */
function render(client, useText, views = 1) {
  const children = Array.from({ length: views }, (_, key) => createElement(View, { key, useText }));
  flushSync(() => root.render(createElement(ExosphereProvider, { client }, children)));
}

/** @type {(value: unknown) => Promise<void>} */
const untilShown = (value) => new Promise((resolve) => {
  onShown = () => shown === String(value) && resolve();
  onShown();
});

/** @type {(listen: (set: (value: any) => void) => void) => any} What an application would write without our hooks. */
function useByHand(listen) {
  const [value, setValue] = useState(null);
  useEffect(() => void listen(setValue), []);
  return value;
}

/** @type {(topic: string, useText: (channel: any, size: number) => unknown, views?: (size: number) => number) => Case} */
const showingEvents = (topic, useText, views = () => 1) => async (client, size) => {
  const channel = client.subscribe(topic);
  await channel.ready;
  render(client, () => useText(channel, size), views(size));
  let number = 0;
  return () => Promise.all([channel.call("say", String(++number)), untilShown(number)]);
};

/** @type {(useText: (client: Client) => unknown) => Case} */
const showingMap = (useText) => async (client) => {
  render(client, () => useText(client));
  await untilShown(0);
  const channel = client.subscribe("/map/1");
  let number = 0;
  return () => Promise.all([channel.call("set", { number: ++number, text: "changed" }), untilShown(number)]);
};

/** @type {(useStatus: (client: Client) => unknown) => Case} The harness writes the stream. */
const showingStream = (useStatus) => async (client) => {
  render(client, () => useStatus(client));
  await untilShown("idle");
  return () => untilShown("finished");
};

/** @type {(details: (size: number) => { bytes: number, count: number }) => Case} */
const calling = (details) => async (client, size) => {
  const { bytes, count } = details(size);
  const room = client.subscribe("/room/1");
  const said = "x".repeat(bytes);
  return () => Promise.all(Array.from({ length: count }, () => room.call("ignore", said)));
};

const useSaidByHand = (/** @type {any} */ channel) => useByHand((set) => channel.on("said", set));

/** @type {Record<string, Case>} */
const CASES = {
  list: showingEvents("/history/1", ({ topic }, size) => useChannel(topic, { history: size }).events.at(-1)?.data),
  listByHand: showingEvents("/history/1", useSaidByHand),
  views: showingEvents("/room/1", ({ topic }) => useChannel(topic).events.at(-1)?.data, (size) => size),
  viewsByHand: showingEvents("/room/1", useSaidByHand, (size) => size),
  map: showingMap(() => /** @type {any} */ (useSharedState("/map/1", REDUCERS).state)?.["key-0"].number),
  mapByHand: showingMap((client) => useByHand((onChange) => client.follow("/map/1", {}, { onChange }))?.state?.["key-0"].number),
  stream: showingStream(() => useStream("/stream/1", "text").status),
  streamByHand: showingStream((client) => useByHand((onChange) => client.stream("/stream/1", "text", { onChange }))?.status),
  call: calling((bytes) => ({ bytes, count: 1 })),
  burst: calling((count) => ({ bytes: 120, count })),
};

/** @type {(name: string, size: number, options: object) => Promise<(times: number) => Promise<void>>} */
export async function prepare(name, size, options) {
  const operation = await CASES[name](connect("/live", { token: "ana", ...options }), size);
  return async (times) => {
    for (let done = 0; done < times; done += 1) await operation();
  };
}
