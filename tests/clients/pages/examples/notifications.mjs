// The page of the example `notifications`, for two users.
//
//   node pages/examples/notifications.mjs PROGRAM [--chromium PATH] [--pictures FOLDER]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "../../support/clients.mjs";
import { gateway, nginx, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);

await run(300_000, async () => {
  const node = await startNode(process.argv[2]);
  const proxy = await nginx([() => node.port], "/");
  let isOnline = true;
  const front = await gateway(() => (isOnline ? proxy : null));
  const { url } = await gateway(() => proxy);
  const browser = await launch(named);
  const signIn = async (name) => {
    const page = await browser.newPage();
    page.setDefaultTimeout(TIMEOUT);
    await page.goto(url);
    await page.fill("#name", name);
    await page.click("#sign-in button");
    await page.waitForSelector(`text=Sign out ${name}`);
    return page;
  };
  const post = async (page, project, text) => {
    await page.fill(`#${project} input`, text);
    await page.click(`#${project} button`);
    await page.waitForFunction(([project, text]) => document.querySelector(`#${project} ol`).textContent.includes(text), [project, text]);
  };
  const ana = await signIn("ana");
  await post(ana, "payroll", "Not for @bob");
  await post(ana, "apollo", "The <b>draft</b> is ready, @bob.");
  const bob = await signIn("bob");
  await post(ana, "borealis", "@bob, can you look at the budget?");
  await post(bob, "apollo", "Thanks! Reading it now.");
  const inbox = ["ana in apolloThe <b>draft</b> is ready, @bob.", "ana in borealis@bob, can you look at the budget?"];
  for (const isReloaded of [false, true]) {
    if (isReloaded) await bob.reload();
    await bob.waitForSelector("#inbox li:nth-child(2)");
    await bob.waitForSelector("#apollo :text('Here: ana, bob')");
    await bob.waitForSelector("#payroll form", { state: "hidden" });
    assert.deepEqual([await bob.locator("#inbox li").allTextContents(), await bob.locator("#payroll li").count()], [inbox, 0]);
  }
  await bob.waitForSelector("#apollo input:focus");
  if (named.pictures !== undefined) await bob.screenshot({ path: `${named.pictures}/notifications.png` });

  // Ana works offline in two tabs, and signs out in one. Only the requests for that get through. Then bob signs in.
  const shared = await browser.newContext();
  shared.setDefaultTimeout(TIMEOUT);
  await shared.route("**/sign-*{,/*}", async (route) => route.fulfill({ response: await route.fetch({ url: route.request().url().replace(front.url, url) }) }));
  const tabs = [await shared.newPage(), await shared.newPage()];
  const enter = async (tab, name) => (await tab.fill("#name", name), tab.click("#sign-in button"));
  for (const tab of tabs) await tab.goto(front.url);
  await enter(tabs[0], "ana");
  await post(bob, "apollo", "A secret for @ana");
  for (const tab of tabs) await tab.waitForSelector("#inbox :text('A secret')");
  const writeOffline = async (pages) => {
    isOnline = false;
    front.cut();
    for (const tab of pages) {
      await tab.waitForSelector("#state[data-state=reconnecting]");
      await tab.fill("#borealis input", "written offline");
      await tab.click("#borealis button");
    }
  };
  // A third tab is closed with a text in the browser's storage.
  const closed = await shared.newPage();
  await closed.goto(front.url);
  await closed.waitForSelector("#inbox :text('A secret')");
  await writeOffline([...tabs, closed]);
  await closed.close();
  await tabs[0].click("#sign-out");
  for (const tab of tabs) await tab.waitForFunction('!document.querySelector("#sign-in").hidden && document.querySelector("li") === null');
  await enter(tabs[1], "bob");
  isOnline = true;
  tabs.push(await shared.newPage());
  await tabs[1].waitForSelector("text=Sign out bob");
  await tabs[2].goto(front.url);
  for (const tab of tabs) await post(tab, "borealis", `from tab ${tabs.indexOf(tab)}`);
  await post(await signIn("cem"), "apollo", "Welcome, @bob");
  for (const tab of tabs) {
    await tab.waitForSelector("#inbox :text('Welcome')");
    await tab.waitForSelector("#payroll form", { state: "hidden" });
    assert.deepEqual(await tab.locator("#inbox li, #payroll li").allTextContents(), [...inbox, "cem in apolloWelcome, @bob"]);
    assert.ok(!(await tab.textContent("#borealis ol")).includes("offline"));
  }
  await browser.close();
});
