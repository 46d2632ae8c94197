// Known cases of how a page finds a node. `cases.mjs` runs them on each transport.

import assert from "node:assert/strict";
import { Dice } from "./clock.mjs";
import { Cluster } from "./cluster.mjs";

const hosts = (count) => Array.from({ length: count }, (_, at) => `site:${at + 1}`);
const urls = (names) => names.map((host) => `http://${host}`);

export const FINDING_A_NODE = {
  async "a page whose own node was scaled away comes back at once, each time"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["site", "site:2"]));
    const { client } = await open();
    line.setHost("site", "down");
    await clock.pass(5000);
    line.setHost("site", "dead");
    for (let cut = 0; cut < 5; cut += 1) {
      line.setHost("site:2", null);
      await clock.pass(300);
      assert.deepEqual([cut, client.state, client.url], [cut, "connected", "http://site:2/live?"]);
      await clock.pass(10_000);
    }
  },

  async "a page leaves a frozen node although a middleware refuses its probes"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["site", "site:2"]));
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => {
      if (request.query.get("X-Exosphere-Postman") !== "probe") return serve(request, to);
      to.head(401, {});
      to.end();
      return () => {};
    };
    const { client } = await open();
    line.setHost("site", "down");
    line.setHost("site", "dead");
    await clock.pass(20_000);
    assert.deepEqual([client.state, client.url], ["connected", "http://site:2/live?"]);
  },

  async "the one ready node among sixteen silent ones is found within 5 s"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(hosts(16)));
    for (const ready of ["site", "site:1", "site:9", "site:16"]) {
      line.hosts = {};
      const { client, unload } = await open();
      line.setHost("site", "down");
      for (const host of ["site", ...hosts(16)]) line.hosts[host] = host === ready ? null : "dead";
      await clock.pass(5000);
      assert.deepEqual([ready, client.state], [ready, "connected"]);
      unload();
    }
  },

  async "a client whose attempts are answered or refused at once sends no probe, and few requests"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["site", "site:2", "site:3"]));
    const { attempts, probes, client } = await open();
    for (const fault of [null, "down"]) {
      await clock.pass(5000);
      line.setHost("site", fault);
    }
    await clock.pass(5000);
    const requests = { websocket: 5, sse: 4, "long-polling": 7 }[client.transport];
    assert.deepEqual([client.state, attempts.length, probes], ["connected", requests, []]);
  },

  async "a drain to a URL that is silent or not wanted costs little"({ open, clock, cluster, line }) {
    line.hosts.hidden = "dead";
    for (const discover of [false, true]) {
      const { client, unload } = await open({ discover });
      cluster.sendAway(1001, "go to http://hidden");
      await clock.pass(discover ? 2500 : 300);
      assert.deepEqual([client.state, line.sent.hosts.has("hidden")], ["connected", discover]);
      unload();
    }
  },

  async "the target of a drain is tried again, although no node has listed it"({ open, clock, cluster, line }) {
    const { client } = await open();
    line.hosts = { site: "down", target: "down" };
    cluster.sendAway(1001, "go to http://target");
    await clock.pass(20_000);
    line.hosts.target = null;
    await clock.pass(5000);
    assert.equal(client.state, "connected");
  },

  async "a guest joins no other cluster"({ open, clock, cluster, line, browser }) {
    browser.cookie = undefined;
    cluster.admitsGuests = true;
    cluster.setNodes(urls(["site:2"]));
    line.stranger = Object.assign(new Cluster(clock, new Dice(2), "another"), { admitsGuests: true });
    const { client, heard } = await open();
    line.setHost("site:2", "stranger");
    line.setHost("site", "down");
    client.push("ours");
    await clock.pass(200_000);
    line.setHost("site", null);
    await clock.pass(5000);
    assert.deepEqual([line.stranger.handled, heard], [[], ["ours"]]);
  },

  async "a user with a token gets a new session on another host at once"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["other"]));
    const { client } = await open({ parameters: () => ({ user: "ana" }) });
    line.setHost("site", "down");
    cluster.forgetSessions();
    await clock.pass(1000);
    assert.equal(client.state, "connected");
  },

  async "a cookie that does not reach another host is named at once"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["other"]));
    for (const isBound of [false, true]) {
      line.hosts = { other: "no cookies" };
      cluster.bindsSessions = isBound;
      const { client, errors, unload } = await open({ parameters: () => (isBound ? { user: "ana" } : {}) });
      line.setHost("site", "down");
      await clock.pass(1000);
      assert.match(String(errors), /other does not recognize the client.*Domain/);
      await clock.pass(4000);
      assert.equal(client.state, isBound ? "connected" : "reconnecting");
      unload();
    }
  },

  async "each dead line is noticed within 10 s of a push or a look"({ open, clock, cluster, line }) {
    const { client, heard, fire } = await open();
    const reasons = [() => client.push("m"), () => fire("visibilitychange"), () => fire("offline")];
    for (const kill of [() => line.killConnections(), () => line.deafen()]) {
      for (const [at, doubt] of [...reasons, ...reasons].entries()) {
        kill();
        cluster.publish("/live", `missed ${clock.now}`);
        const { message } = cluster.log("/live").at(-1);
        doubt();
        await clock.pass(10_000);
        assert.ok(heard.includes(message), `doubt ${at}`);
      }
    }
  },

  async "a page that sends only fleeting messages notices a dead line within 10 s"({ open, clock, cluster, line }) {
    const { client, heard } = await open();
    for (const kill of [() => line.killConnections(), () => line.deafen()]) {
      kill();
      cluster.publish("/live", `missed ${clock.now}`);
      const { message } = cluster.log("/live").at(-1);
      for (let moves = 0; moves < 50; moves += 1) {
        client.pushFleeting("moved");
        await clock.pass(200);
      }
      assert.ok(heard.includes(message));
    }
  },

  async "pushes get past a frozen node behind a balancer within 15 s, and stay past it"({ open, clock, line }) {
    const { client, heard } = await open();
    line.setHost("site", "one frozen");
    for (let count = 0; count < 75; count += 1) {
      client.push(String(count));
      await clock.pass(2000);
      assert.ok(heard.length >= count - 6, `${heard.length} of ${count} pushes are back`);
    }
  },

  async "probes do not keep a page on the frozen one of two nodes"({ open, clock, line }) {
    const { hellos } = await open();
    line.setHost("site", "every other frozen");
    await clock.pass(10_000);
    assert.ok(hellos.length > 1);
  },

  async "a channel that the next node does not know is joined again, and no other"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["site", "site:2"]));
    cluster.stored.level = "replicated";
    cluster.unkept.add("/project/safe");
    const { client } = await open();
    const got = [];
    const reading = { onMessage: (text) => void got.push(text), onGap: () => got.push("gap") };
    for (const topic of ["/project/safe", "/project/a"]) {
      client.subscribe(topic, reading);
      await clock.pass(500);
    }
    cluster.forgetMembers("/project/a");
    cluster.node = "b2";
    line.setHost("site", "down");
    cluster.publish("/project/a", "meanwhile");
    await clock.pass(2000);
    assert.deepEqual(got, ["meanwhile"]);
  },

  async "a channel that the page has left is left again at a node that does not know that"({ open, clock, cluster }) {
    const got = [];
    const { client } = await open({ onMessage: (text) => void got.push(text) });
    const channel = client.subscribe("/project/a", { onMessage: (text) => void got.push(text) });
    await clock.pass(500);
    channel.unsubscribe();
    await clock.pass(3000);
    cluster.sendAway(1001);
    cluster.node = "b2";
    cluster.forgetLeaves("/project/a");
    cluster.publish("/project/a", "meanwhile");
    await clock.pass(3000);
    cluster.publish("/project/a", "later");
    assert.equal(cluster.isRead("/project/a"), false);
    cluster.publish("/live", "path");
    await clock.pass(1000);
    assert.deepEqual(got, ["path"]);
  },

  async "a subscription that is answered is not posted again, where it would join a second time"({ open, clock, cluster, line }) {
    const { client } = await open();
    const bodies = [];
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => {
      bodies.push(request.body);
      return serve(request, to);
    };
    line.postMs = 6000;
    const channel = client.subscribe("/project/a", { onMessage() {} });
    await clock.pass(5000);
    assert.equal(channel.state, "subscribed");
    assert.ok(bodies.filter((body) => body.includes('"id":"ask:')).length <= 1);
  },

  async "a channel whose POST has failed after its answer gets no gap when its node is lost later"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(["site", "site:2"]));
    cluster.unkept.add("/project/a");
    cluster.stored.level = "replicated";
    const { client } = await open();
    const serve = cluster.request.bind(cluster);
    cluster.request = (request, to) => {
      if (!request.body?.includes('"id":"ask:')) return serve(request, to);
      cluster.request = serve;
      return serve(request, { ...to, head: (_, headers) => to.head(503, headers) });
    };
    const got = [];
    client.subscribe("/project/a", { onMessage: (text) => void got.push(text), onGap: () => got.push("gap") });
    await clock.pass(5000);
    cluster.node = "b2";
    line.setHost("site", "down");
    cluster.publish("/project/a", "meanwhile");
    await clock.pass(5000);
    assert.deepEqual(got, ["meanwhile"]);
  },

  async "a page whose POSTs a node refuses gets the node's reason, and none that has passed"({ open, clock, cluster, line }) {
    const serve = cluster.request.bind(cluster);
    const refuse = (to) => (to.head(503, { "X-Atmosphere-error": "the sign-in has failed" }), to.end(), () => {});
    for (const { refusingMs, reason } of [{ refusingMs: 20_000, reason: /the sign-in has failed/ }, { refusingMs: 200, reason: /the node is silent/ }]) {
      const losses = [];
      const { client, unload } = await open({ onState: (state, error) => state === "reconnecting" && losses.push(error.message) });
      if (client.transport === "websocket") return;
      cluster.request = (request, to) => (request.method === "POST" ? refuse(to) : serve(request, to));
      client.push("refused");
      await clock.pass(refusingMs);
      cluster.request = serve;
      await clock.pass(2000);
      line.set("dead");
      client.push("unanswered");
      await clock.pass(20_000);
      assert.match(losses[0], reason);
      line.set(null);
      unload();
    }
  },

  async "a line with long round trips is only slow"({ open, clock, cluster, line }) {
    cluster.setNodes(urls(hosts(3)));
    for (const latencyMs of [700, 2000, 4000]) {
      line.latencyMs = latencyMs;
      const { client, hellos, attempts, unload } = await open();
      await clock.pass(2 * latencyMs);
      assert.deepEqual([latencyMs, client.state, hellos.length, new Set(attempts).size], [latencyMs, "connected", 1, 1]);
      unload();
    }
  },

  async "a short Retry-After does not lengthen the longest wait between attempts"({ open, clock, line }) {
    line.set("starting");
    const { attempts } = await open();
    await clock.pass(30_000);
    for (let round = 0; round < 20; round += 1) {
      const [before, since] = [attempts.length, clock.now];
      while (attempts.length === before) {
        assert.ok(clock.now - since <= 4300, `no attempt for ${clock.now - since} ms`);
        await clock.pass(100);
      }
    }
  },

  async "a page whose node is down follows another tab's sign-in at a learned node"({ open, clock, cluster, line, browser }) {
    cluster.setNodes(urls(["site", "site:2"]));
    const { client, users } = await open();
    browser.cookie = "bob";
    line.setHost("site", "down");
    await clock.pass(10_000);
    assert.deepEqual([client.state, users.at(-1)], ["connected", "key of bob"]);
  },

  async "a dead line is noticed within 10 s of a push that waits for its channel"({ open, clock, cluster, line, handled }) {
    const { client } = await open();
    cluster.guardMs = 1000;
    const channel = client.subscribe("/project/a");
    await clock.pass(500);
    line.killConnections();
    channel.push("waits");
    await clock.pass(12_000);
    assert.deepEqual(handled(), ["ana: waits"]);
  },
};
