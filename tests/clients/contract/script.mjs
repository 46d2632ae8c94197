// The script, as the table sees a client. `rust.mjs` has the same interface.

import fs from "node:fs";
import "../support/clients.mjs";

const { connect } = await import("../../../src/server/script/exosphere.mjs");

const EVENT_OF_STATE = { connected: "connected", reconnecting: "interrupted", expired: "loss", superseded: "loss" };

const add = (list, item) => [...list, item];
const describe = (error) => `${error.name} ${error.status ?? ""}: ${error.message}`;
const toResult = (call) => call.then(
  (answer) => ({ answer }),
  ({ name, code, data = null, temporary }) => (name === "TimeoutError" ? { isLate: true } : { code, data, temporary }),
);
const toPage = ({ messages, start, older }) => ({ texts: messages.map(({ message }) => message), start, hasOlder: older === "kept" });

/**
 * @param {any} options
 * @param {(event: string, text?: string) => void} report Gets `connected`, `interrupted`, `user`, `loss` and `error`.
 */
export function openScript({ urls, transport, tokenFile, ...more }, report) {
  const heard = [];
  const onGap = ({ topic }) => report("loss", topic);
  const client = connect(urls, {
    ...more,
    transports: [transport],
    parameters: () => ({ token: fs.readFileSync(tokenFile, "utf8") }),
    onMessage: (text) => void heard.push(text),
    onState: (state, why) => report(EVENT_OF_STATE[state] ?? "error", `${state} ${why ? describe(why) : ""}`),
    onUser: () => report("user"),
    onError: (error) => report("error", describe(error)),
    onGap,
  });
  return {
    heard: () => heard,
    push: (text) => client.push(text),
    history: (limit, before) => client.history({ limit, before }).then(toPage),
    renew: () => client.renew(),
    forget: () => client.renew({ forget: true }),
    facts: async () => ({ node: client.node, nodes: client.nodes, session: client.session, user: client.user, isConnected: client.state === "connected" }),
    close: () => client.close(),
    async subscribe(topic, history = 0) {
      const heard = [];
      const channel = client.subscribe(topic, { history, onGap, onMessage: (text) => void heard.push(text) });
      await channel.ready;
      return {
        heard: () => heard,
        push: (text) => channel.push(text),
        history: (limit, before) => channel.history({ limit, before }).then(toPage),
        end: async () => channel.unsubscribe(),
      };
    },
    /** @returns {Promise<any>} The channel, or the code of its refusal. */
    async join(topic, history = 0) {
      const said = [];
      const onState = (state, why) => void (state === "refused" && said.push(`ended: ${why.code}`));
      const channel = client.subscribe(topic, { history, onGap, onState });
      channel.on("said", (text) => void said.push(text));
      const chat = {
        said: () => said,
        call: (name, data, timeout) => toResult(channel.call(name, data, { timeout })),
        query: (name, data) => toResult(channel.query(name, data)),
        callEphemeral: async (name, data) => channel.callEphemeral(name, data),
      };
      return channel.ready.then(() => chat, ({ code }) => ({ code }));
    },
    async board(topic) {
      const board = client.follow(topic, { added: add });
      await board.ready;
      return { items: async () => board.state, change: (name, data) => board.change(name, data) };
    },
    async map(topic) {
      const map = client.follow(topic, { set: (entries, [key]) => ({ ...entries, [key]: "pending" }) });
      await map.ready;
      return { entries: async () => map.state, set: (key, text) => map.change("set", [key, text]) };
    },
    answer() {
      const me = client.subscribe("@me");
      me.answer("shout", (text) => {
        report("asked", text);
        if (text === "rude") throw new Error("not that");
        return text.toUpperCase();
      });
      return me.ready;
    },
    async follow(topic) {
      const list = client.follow(topic, { add, added: add });
      await list.ready;
      return {
        items: async () => list.state ?? null,
        change: (item, timeout) => list.change("add", item, { timeout }),
        end: async () => list.close(),
      };
    },
  };
}
