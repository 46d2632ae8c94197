// The example `tills`: two pages on two nodes order the last soup, and only one gets it. A tab is paid after one of the
// three nodes was killed, and the day's report outlives a kill of all.
//
//   node pages/examples/tills.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { readArguments, run } from "../../support/clients.mjs";
import { eventually, home, reservedPort, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);
const program = process.argv[2];

// The nodes keep their stores there.
process.env.TMPDIR = home;

/** @type {(page: import("playwright-core").Page, name: string) => Promise<void>} */
const press = (page, name) => page.getByRole("button", { name }).click();

/**
 * Waits until the day's report has one paid bill of two soups, and no unpaid one.
 * @param {import("playwright-core").Page} page
 */
async function awaitReport(page) {
  await eventually("the bill is collected", async () => {
    await press(page, "Report the day");
    await page.getByText(/^Today: /).waitFor();
    return page.getByText("Today: \u20ac13.00. Paid bills: 1. Unpaid: 0.").isVisible();
  });
}

await run(180_000, async () => {
  const addrs = [await reservedPort(), await reservedPort(), await reservedPort()].map((port) => `127.0.0.1:${port}`);
  const startNodes = () => Promise.all(addrs.map((addr) => startNode(program, [addr])));
  let nodes = await startNodes();
  const browser = await launch(named);
  const pages = [];
  for (const node of nodes.slice(1)) {
    const page = await browser.newPage({ viewport: { width: 375, height: 667 }, isMobile: true });
    page.setDefaultTimeout(60_000);
    await page.goto(node.url);
    pages.push(page);
  }
  const [ana, bob] = pages;
  const bothShow = (/** @type {string} */ text) => Promise.all(pages.map((page) => page.getByText(text).waitFor()));

  await press(ana, "Take a delivery");
  await bothShow("soup: 3 left");
  await press(ana, "Order soup");
  await bothShow("soup: 2 left");
  await press(bob, "Order soup");
  await bothShow("soup: 1 left");
  await bothShow("Seat 1: soup, soup");

  await Promise.all(pages.map((page) => page.getByLabel("Seat").selectOption("2")));
  await Promise.all(pages.map((page) => press(page, "Order soup")));
  const answers = await Promise.all(pages.map((page) => page.getByText(/^(That is order [3-9]|Sold out)\.$/).textContent()));
  assert.deepEqual(answers.sort(), ["Sold out.", "That is order 3."]);
  await bothShow("soup: 0 left");
  await bothShow("No. 3: soup for seat 2");
  await bothShow("Pay \u20ac6.50");
  assert.equal(await bob.locator("#kitchen li").count(), 3);
  assert.equal(await ana.evaluate("document.documentElement.scrollWidth"), 375);

  await nodes[0].kill();
  await press(ana, "Pay \u20ac13.00");
  await bob.getByText("Seat 1: soup, soup").waitFor({ state: "hidden" });
  await awaitReport(bob);

  await Promise.all(nodes.slice(1).map((node) => node.kill()));
  nodes = await startNodes();
  await ana.goto(nodes[0].url);
  await ana.getByText("Seat 2: soup").waitFor();
  await awaitReport(ana);
  await press(ana, "Order cake");
  await ana.getByText("That is order 4.").waitFor();
  await browser.close();
  return {};
});
