// The acknowledged protocol for a page that uses atmosphere.js.
//
// That library's connections cannot carry it: they do not say which answers have arrived, ignore close codes, and give up
// after a while. So a `Client` makes the connections, and calls the callbacks of the request.

import { Client } from "./client.js";
import { Postman } from "./postman.js";

// Our transports for each of atmosphere.js. All others become long polls.
const LIKE = { websocket: ["websocket"], sse: ["sse", "long-polling"], streaming: ["sse", "long-polling"], none: [] };

/** @type {typeof import("../exosphere.js").plug} */
export function plug(/** @type {any} */ atmosphere, /** @type {any} */ request, options = {}) {
  const { handlers = {}, ...rest } = options;
  const legacy = atmosphere.util !== undefined;
  const own = legacy ? request : handlers;
  const nameOf = (/** @type {string} */ event) => (legacy ? `on${event[0].toUpperCase()}${event.slice(1)}` : event);
  const call = (/** @type {string} */ event, /** @type {any[]} */ ...args) => own[nameOf(event)]?.(...args);
  const postman = new Postman({ ...rest, onMessage: options.onMessage ?? ((message) => call("message", { responseBody: message })) });
  const { transport = legacy ? "long-polling" : "websocket", fallbackTransport = legacy ? "streaming" : "none" } = request;
  const transports = [...new Set([transport, fallbackTransport].flatMap((name) => LIKE[name] ?? "long-polling"))];
  const parameters = () => {
    const headers = { ...(request.authToken && { "X-Atmosphere-Auth": request.authToken }), ...request.headers };
    return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name, typeof value === "function" ? value() : value]));
  };

  let hasOpened = false;
  let isClosed = false;
  postman.listen("onState", (/** @type {string} */ state, /** @type {Error | undefined} */ why) => {
    const response = { transport: client.transport, request };
    if (state === "connected" && hasOpened) call("reopen", ...(legacy ? [request, response] : [response]));
    else if (state === "connected") {
      if (client.transport !== transports[0]) call("transportFailure", `${transport} has failed`, request);
      call("open", response);
      hasOpened = true;
    } else if (state === "reconnecting" || state === "offline") call("reconnect", request, response);
    else if (state === "closed") {
      if (!isClosed) call("error", legacy ? { ...response, reasonPhrase: why?.message } : why);
      call("close", response);
    }
  });
  const credentials = request.withCredentials ? "include" : undefined;
  const { persist, discover } = options;
  const client = new Client(request.url, { transports, parameters, persist, discover, credentials }, postman);

  return {
    push: (message) => postman.push(message),
    ask: (message, how) => postman.ask(message, how),
    pushFleeting: (message) => postman.pushFleeting(message),
    close: async () => {
      isClosed = true;
      return client.close();
    },
    get pending() {
      return postman.outbox.pending;
    },
  };
}
