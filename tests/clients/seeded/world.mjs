// What a known case acts on: a clock, a cluster, a line and a browser.

import { Browser } from "./browser.mjs";
import { Clock, Dice } from "./clock.mjs";
import { Cluster } from "./cluster.mjs";
import { Line } from "./line.mjs";

/** @param {Function} script What `compile` has returned. */
export function newWorld(script) {
  const [clock, dice] = [new Clock(), new Dice(1)];
  const cluster = new Cluster(clock, dice);
  const line = new Line(clock, cluster);
  const browser = Object.assign(new Browser({ clock, dice, line, script }), { cookie: "ana" });
  const load = (tab, hasReact) => {
    const attempts = [];
    const probes = [];
    const hellos = [];
    const onFrames = (text) => text.includes('{"hello"') && hellos.push(clock.now);
    const onAttempt = (transport, query) => (query.get("X-Exosphere-Postman") === "probe" ? probes : attempts).push(transport);
    return { ...browser.load(tab, { onAttempt, onStatus() {}, onFrames, onConsole() {} }, hasReact), tab, attempts, probes, hellos };
  };
  const open = async (options = {}, tab = browser.openTab()) => {
    const page = { ...load(tab, false), heard: [], errors: [], users: [] };
    const callbacks = { onMessage: (text) => void page.heard.push(text), onError: ({ message }) => page.errors.push(message), onUser: (user) => page.users.push(user) };
    const client = page.loaded.connect(options.path ?? "/live", { ...callbacks, ...options });
    await clock.pass(1000);
    return { ...page, client };
  };
  /** Mounts a component that calls `use`. */
  const mount = (use, optionsOf = (_props) => ({})) => {
    const page = load(browser.openTab(), true);
    const { React, createRoot, flushSync, ExosphereProvider } = page.loaded;
    const [root, h] = [createRoot(page.element), React.createElement];
    const Part = (props) => (use(page.loaded, props), null);
    const render = (props) => {
      const part = h(React.Activity, { mode: props.isHidden ? "hidden" : "visible" }, h(Part, props));
      flushSync(() => root.render(h(ExosphereProvider, { url: "/live", options: optionsOf(props) }, part)));
      return clock.pass(1000);
    };
    return { ...page, render };
  };
  return { clock, cluster, line, browser, load, open, mount, handled: () => cluster.handled.map(({ user, text }) => `${user}: ${text}`) };
}
