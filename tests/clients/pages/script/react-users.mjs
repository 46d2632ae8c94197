// No render of a React page shows one user's data to the next, and the next user's push on mount is sent as that user.
//
//   node pages/script/react-users.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { bundle, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { alone: [program], named } = readArguments("PROGRAM", 1);

const PAGE = `
  import { startTransition, StrictMode, useEffect, useSyncExternalStore } from "react";
  import { flushSync } from "react-dom";
  import { createRoot } from "react-dom/client";
  import { connect } from "exosphere";
  import { ExosphereProvider, useChannel, useClient, usePresence, useSharedState } from "exosphere/react";

  const way = decodeURIComponent(location.hash.slice(1));
  const root = createRoot(document.body.appendChild(document.createElement("main")));
  const [owners, watchers] = [new Map(), new Set()];
  let [current, own] = [null, undefined];
  Object.assign(window, { faults: [], served: new Set() });

  function Hooks({ user }) {
    const client = (window.client = useClient());
    const inbox = useChannel("@me", { history: 5 }).messages[0];
    const data = { inbox, presence: usePresence("/project/b"), state: useSharedState("/list/a").state, session: client?.session };
    // Each object belongs to the user who was shown it first.
    for (const [name, value] of Object.entries(data)) {
      if (value && !owners.has(value)) owners.set(value, user);
      if (value && owners.get(value) !== user) faults.push(user + " is shown the " + name + " of " + owners.get(value));
    }
    if (inbox && !inbox.topic.endsWith(user) && inbox.topic !== "@me") faults.push(user + " is shown " + inbox.topic);
    if (Object.values(data).every(Boolean)) served.add(user);
    return user && <Greeting key={user} />;
  }
  function Greeting() {
    const { push } = useChannel("/project/b");
    useEffect(() => void push("to me").catch((error) => faults.push(error.message)), []);
    return null;
  }
  function FromStore() {
    return <Hooks user={useSyncExternalStore((changed) => (watchers.add(changed), () => watchers.delete(changed)), () => current)} />;
  }

  const options = (user) => ({ json: true, persist: "page", parameters: () => ({ user: user() }), onError() {} });
  const show = (user, props) => root.render(<StrictMode><ExosphereProvider {...props} key={props.id} user={user}><Hooks user={user} /></ExosphereProvider></StrictMode>);
  const byUrl = (user) => show(user, { url: "/rt/live", options: options(() => user) });
  const ownClient = () => (own ??= connect("/rt/live", options(() => current)));
  const WAYS = {
    "the prop": byUrl,
    "a transition": (user) => startTransition(() => byUrl(user)),
    "an own client": (user) => show(user, { client: ownClient() }),
    "a new provider": (user) => show(user, { client: ownClient(), id: user }),
    "renew and a store": () => {
      if (own === undefined) return root.render(<ExosphereProvider client={ownClient()}><FromStore /></ExosphereProvider>);
      startTransition(() => void own.renew({ forget: true }));
      flushSync(() => watchers.forEach((changed) => changed()));
    },
  };
  window.become = (user) => WAYS[way]((current = user));
`;

await run(400_000, async () => {
  const node = await startNode(program);
  const browser = await launch(named);
  const failed = [];
  for (const version of [18, 19]) {
    const content = await bundle(PAGE, { format: "iife", alias: version === 19 ? { react: "react-19", "react-dom": "react-dom-19" } : {} });
    for (const [at, way] of ["the prop", "a transition", "an own client", "a new provider", "renew and a store"].entries()) {
      const page = await browser.newPage();
      page.setDefaultTimeout(TIMEOUT);
      page.on("pageerror", ({ message }) => failed.push(message));
      await page.goto(`${node.url}/#${way}`);
      await page.addScriptTag({ content });
      for (const name of ["ana", "bob", null, "cem"]) {
        const user = JSON.stringify(name && `${name}-${version}-${at}`);
        await page.evaluate(`become(${user})`);
        await page.waitForFunction(`faults.length > 0 || (${user} ? served.has(${user}) : client?.state === "unauthorized")`);
      }
      const fault = await page.evaluate("faults[0]");
      if (fault) failed.push(`React ${version}, ${way}: ${fault}`);
      await page.close();
    }
  }
  await browser.close();
  assert.deepEqual(failed, []);
});
