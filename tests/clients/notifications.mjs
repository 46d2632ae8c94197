// The page of the example `notifications`, for two users.
//
//   node notifications.mjs PROGRAM [--chromium PATH] [--pictures FOLDER]

import assert from "node:assert/strict";
import { readArguments, run, TIMEOUT } from "./clients.mjs";
import { startNode } from "./processes.mjs";
import { launch } from "./site.mjs";

const { named } = readArguments("PROGRAM", 1);

await run(300_000, async () => {
  const { url } = await startNode(process.argv[2]);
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
  if (named.pictures !== undefined) await bob.screenshot({ path: `${named.pictures}/notifications.png` });
  await browser.close();
});
