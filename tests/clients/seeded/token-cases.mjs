// Known cases for the option `token`.

import assert from "node:assert/strict";
import { tokenOf } from "./line.mjs";

const ANA = tokenOf({ user: "ana" });

export const TOKENS_ON_EACH_TRANSPORT = {
  async "a token is asked for at its expiry and at `renew`, but not for a request or a broken connection"(world) {
    const { clock, cluster, line } = world;
    let asked = 0;
    cluster.knowsExpiry = true;
    const token = async () => ((asked += 1), tokenOf({ user: "bob", until: clock.now + 60_000 }));
    const { client, errors } = await world.open({ token });
    const counts = [];
    for (const act of [() => line.setHost("site", null), () => clock.pass(55_000), () => void client.renew()]) {
      await act();
      client.push("a");
      await clock.pass(2000);
      counts.push(asked);
    }
    assert.deepEqual([counts, world.handled(), errors], [[1, 2, 3], Array(3).fill("bob: a"), []]);
  },

  async "a valid token keeps a page online while its function fails or hangs, and is replaced later"(world) {
    const { clock, cluster, line } = world;
    const outage = async () => (line.set("down"), await clock.pass(3000), line.set(null));
    const drain = () => cluster.sendAway(1001, "draining");
    cluster.knowsExpiry = true;
    for (const fail of [() => Promise.reject(new Error("down")), () => new Promise(() => {})]) {
      let [isDown, given] = [false, 0];
      const token = () => (isDown ? fail() : ((given += 1), tokenOf({ user: "bob", until: clock.now + 900_000 })));
      const { client } = await world.open({ token });
      isDown = true;
      for (const interrupt of [outage, drain, () => cluster.recheck("bob")]) {
        await interrupt();
        client.push("a");
        await clock.pass(5000);
        assert.deepEqual([client.state, cluster.handled.splice(0).length], ["connected", 1]);
      }
      isDown = false;
      await clock.pass(120_000);
      assert.equal(given, 2);
      client.close();
    }
  },

  async "a page connects soon after a silent token service is repaired, and also with one that is only slow"({ clock, load, browser }) {
    const token = () => tokenOf({ user: "bob", until: clock.now + 900_000 });
    for (const silentMs of [25_000, 60_000, 100_000]) {
      const until = clock.now + silentMs;
      const client = load(browser.openTab()).loaded.connect("/live", { token: () => (clock.now < until ? new Promise(() => {}) : token()), onError() {} });
      await clock.pass(silentMs + 11_000);
      assert.equal(client.state, "connected");
      client.close();
    }
    const slowToken = () => new Promise((resolve) => clock.after(15_000, () => resolve(token())));
    const client = load(browser.openTab()).loaded.connect("/live", { token: slowToken, onError() {} });
    await clock.pass(40_000);
    assert.equal(client.state, "connected");
  },

  async "a token's function is asked sparingly while the page is offline"({ open, clock, line }) {
    for (const works of [true, false]) {
      let asked = 0;
      const { client } = await open({ token: () => (asked++ === 0 || works ? ANA : Promise.reject(new Error("down"))) });
      line.set("down");
      await clock.pass(3000);
      assert.ok(asked <= 4, `${asked} times`);
      await clock.pass(147_000);
      assert.ok(asked <= 12, `${asked} times`);
      line.set(null);
      await clock.pass(10_000);
      assert.equal(client.state, "connected");
      client.close();
    }
  },

  async "a renewal that fails is repeated before the token expires"({ open, clock, cluster }) {
    const states = [];
    let asked = 0;
    cluster.knowsExpiry = true;
    const token = () => (++asked === 2 ? Promise.reject(new Error("down")) : tokenOf({ user: "bob", until: clock.now + 60_000 }));
    const { errors } = await open({ token, onState: (state) => states.push(state) });
    await clock.pass(70_000);
    assert.deepEqual([states, errors, asked], [["connected"], ["down"], 3]);
  },

  async "a page does not return to its last token after `renew`"({ open, clock, handled }) {
    let asked = 0;
    const { client } = await open({ token: () => (asked++ === 0 ? ANA : Promise.reject(new Error("down"))) });
    client.renew();
    client.push("of the next user").catch(() => {});
    await clock.pass(20_000);
    assert.deepEqual([client.state, handled()], ["reconnecting", []]);
  },

  async "a kept token that is refused is replaced unnoticed"({ open, clock, cluster, line }) {
    const states = [];
    cluster.knowsExpiry = false;
    const token = () => tokenOf({ user: "bob", until: clock.now + 4000 });
    const { errors } = await open({ token, onState: (state) => states.push(state) });
    await clock.pass(4000);
    line.setHost("site", null);
    await clock.pass(2000);
    assert.deepEqual([states, errors], [["connected", "reconnecting", "connected"], []]);
  },

  async "a page that is left sends its last push and its close with its token"({ open, clock, cluster, handled }) {
    const token = tokenOf({ user: "bob" });
    const [closed, left] = [await open({ token }), await open({ token })];
    const sessions = [closed, left].map(({ client }) => client.session);
    for (const text of ["a", "b"]) closed.client.push(text).catch(() => {});
    closed.client.close();
    left.unload();
    await clock.pass(2000);
    assert.deepEqual([handled(), sessions.filter((id) => cluster.isOpen(id))], [["bob: a", "bob: b"], []]);
  },
};

export const TOKEN_CASES = {
  async "a token that fails, hangs or is invalid is reported without its text, and none means a guest"(world) {
    const invalid = "`token` must be a string without control characters, or a function that returns one";
    const answers = [
      () => Promise.reject(new Error("down")), () => new Promise(() => {}), () => "secret\nline", () => ({ ANA }),
      () => null, () => `Bearer ${ANA}\n`,
    ];
    world.browser.cookie = undefined;
    world.cluster.admitsGuests = true;
    const { client, errors } = await world.open({ token: () => answers.shift()() });
    await world.clock.pass(20_000);
    assert.deepEqual(errors, ["down", "the option `token` took longer than 10000 ms", invalid, invalid]);
    assert.deepEqual([client.state, client.user], ["connected", ""]);
    client.renew();
    await world.clock.pass(1000);
    assert.equal(client.user, "key of ana");
  },

  async "a page whose token is overlooked does not become a guest, and keeps its session and its pushes"(world) {
    const { clock, cluster, line } = world;
    world.browser.cookie = undefined;
    cluster.admitsGuests = true;
    const { client, users } = await world.open({ token: ANA, transports: ["long-polling"] });
    const { session } = client;
    line.tokens = "overlooked";
    // The close of the guest's session reaches a node that reads tokens.
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => {
      if (request.query.get("X-Atmosphere-Transport") === "close") request.query.set("user", "ana");
      return serve(request, to);
    };
    cluster.publish("/live", "ends the poll");
    await clock.pass(5000);
    client.push("a");
    assert.deepEqual([client.state, /does not recognize the token/.test(client.error.message)], ["unauthorized", true]);
    line.tokens = "read";
    await clock.pass(5000);
    assert.deepEqual([client.session, users, world.handled()], [session, [], ["ana: a"]]);
  },

  async "a provider keeps its client when the token changes, and connects with the new one"({ mount }) {
    const clients = new Set();
    const page = mount(({ useClient }) => clients.add(useClient()), ({ user }) => ({ token: tokenOf({ user }) }));
    for (const user of ["bob", "bob", "eve"]) await page.render({ user });
    clients.delete(null);
    assert.deepEqual([[...clients].map(({ user }) => user), page.hellos.length], [["key of eve"], 2]);
  },

  async "a frozen node does not hold the check of an earlier token until that has expired"(world) {
    const { clock, cluster, line } = world;
    let user = "ana";
    const { client } = await world.open({ token: () => tokenOf({ user, until: clock.now + 10_000 }) });
    line.set("down");
    for (user of ["bob", "ana"]) {
      client.renew();
      client.push(`of ${user}`).catch(() => {});
      await clock.pass(1000);
    }
    const serve = cluster.request.bind(cluster);
    let held = 0;
    cluster.request = (request, to) => (request.method === "POST" && held++ < 2 ? () => {} : serve(request, to));
    line.set(null);
    client.renew();
    await clock.pass(60_000);
    assert.deepEqual(world.handled(), ["ana: of ana"]);
  },
};
