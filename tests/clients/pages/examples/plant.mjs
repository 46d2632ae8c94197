// The example `plant`: a machine gets hot, the page stops it, and the alarm outlives a kill of all nodes. React's
// hook follows the alarms too.
//
//   node pages/examples/plant.mjs PROGRAM [--chromium PATH]

import assert from "node:assert/strict";
import { once } from "node:events";
import { readArguments, run } from "../../support/clients.mjs";
import { bundle, home, reservedPort, start, startNode } from "../../support/processes.mjs";
import { launch } from "../../support/proxied-site.mjs";

const { named } = readArguments("PROGRAM", 1);
const program = process.argv[2];

const REACT_PAGE = `
  import { createRoot } from "react-dom/client";
  import { ExosphereProvider, useSharedState } from "exosphere/react";

  const reducers = {};
  function Alarms() {
    const { state = {} } = useSharedState("/alarms", reducers);
    return Object.keys(state).map((machine) => <p key={machine}>Hook: {machine}</p>);
  }
  const root = createRoot(document.querySelector("main").appendChild(document.createElement("aside")));
  root.render(<ExosphereProvider url="/live?user=react"><Alarms /></ExosphereProvider>);
`;

// The nodes keep their stores there.
process.env.TMPDIR = home;

await run(180_000, async () => {
  const addrs = [`127.0.0.1:${await reservedPort()}`, `127.0.0.1:${await reservedPort()}`];
  const startNodes = () => Promise.all(addrs.map((addr) => startNode(program, [addr])));
  let nodes = await startNodes();
  const browser = await launch(named);
  const page = await browser.newPage({ viewport: { width: 375, height: 667 }, isMobile: true });
  page.setDefaultTimeout(60_000);
  await page.goto(nodes[0].url);
  await page.getByText("No machine has reported yet.").waitFor();

  const machine = start(program, ["machine", "press-7", addrs[1]]);
  const alarm = page.getByText(/^Alarm: reached \d+ \u00b0C$/);
  await alarm.waitFor();
  const raised = await alarm.textContent();
  const stop = page.getByRole("button", { name: "Stop" });
  await stop.click();
  await page.getByText("press-7 has stopped.").waitFor();
  await page.getByText("20 \u00b0C").waitFor();
  assert.equal(await page.evaluate("document.documentElement.scrollWidth"), 375);

  const [status] = await once(start(program, [`127.0.0.1:${await reservedPort()}`], { log: "third" }), "exit");
  assert.equal(status, 1, "a third node needs a licence");

  machine.kill("SIGKILL");
  await Promise.all(nodes.map((node) => node.kill()));
  nodes = await startNodes();
  await page.goto(nodes[1].url);
  await page.getByText("20 \u00b0C").waitFor();
  assert.equal(await alarm.textContent(), raised);
  await stop.click();
  await page.getByText("The machine is offline, and will not stop.").waitFor();
  await page.getByRole("button", { name: "Clear" }).click();
  await alarm.waitFor({ state: "hidden" });

  start(program, ["machine", "saw-2", addrs[0]]);
  await page.addScriptTag({ content: await bundle(REACT_PAGE, { format: "iife" }) });
  await page.getByText("Hook: saw-2").waitFor();
  await browser.close();
  return {};
});
