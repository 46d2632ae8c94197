// The acknowledged protocol for a page that uses atmosphere.js.
//
// That library's connections cannot carry it: they do not say which answers have arrived, ignore close codes, and give up
// after a while. So a `Client` makes the connections, and calls the callbacks of the request.

import { Client } from "./client.js";
import { Postman } from "./postman.js";

// Our transports for each of atmosphere.js. All others become long polls.
const EQUIVALENT_TRANSPORTS = {
  websocket: ["websocket"],
  sse: ["sse", "long-polling"],
  streaming: ["sse", "long-polling"],
  none: [],
};

// The events of a page that is left.
const UNLOAD_EVENTS = ["beforeunload", "pagehide", "unload"];

/** @type {WeakMap<object, Set<() => void>>} The functions that close the plugged clients of each atmosphere.js. */
const closers = new WeakMap();

/** @type {typeof import("../exosphere.js").plug} */
export function plug(/** @type {any} */ atmosphere, /** @type {any} */ request, options = {}) {
  // Version 5 takes its handlers as a further argument, so a page may pass them as the options.
  const { handlers = /** @type {any} */ (options), ...rest } = options;
  const legacy = atmosphere.util !== undefined;
  const call = (/** @type {string} */ event, /** @type {any[]} */ ...args) => {
    if (!legacy && handlers[event] !== undefined) return handlers[event](...args);
    return request[`on${event[0].toUpperCase()}${event.slice(1)}`]?.(...args);
  };
  const onMessage = (/** @type {any} */ responseBody) =>
    call("message", { status: 200, state: "messageReceived", transport: client.transport, request, responseBody });
  const postman = new Postman({ ...rest, onMessage: options.onMessage ?? onMessage });
  const { transport = legacy ? "long-polling" : "websocket", fallbackTransport = legacy ? "streaming" : "none" } =
    request;
  const transports = [
    ...new Set([transport, fallbackTransport].flatMap((name) => EQUIVALENT_TRANSPORTS[name] ?? "long-polling")),
  ];
  const parameters = () => {
    const headers = { ...(request.authToken && { "X-Atmosphere-Auth": request.authToken }), ...request.headers };
    return Object.fromEntries(
      Object.entries(headers).map(([name, value]) => [name, typeof value === "function" ? value() : value]),
    );
  };

  let hasOpened = false;
  let isClosed = false;
  postman.listen("onState", (/** @type {string} */ state, /** @type {Error | undefined} */ why) => {
    const response = { transport: client.transport, request };
    if (state === "connected") Reflect.set(request, "uuid", postman.session);
    if (state === "connected" && hasOpened) call("reopen", ...(legacy ? [request, response] : [response]));
    else if (state === "connected") {
      if (client.transport !== transports[0]) call("transportFailure", `${transport} has failed`, request);
      call("open", response);
      hasOpened = true;
    } else if (state === "reconnecting" || state === "offline") call("reconnect", request, response);
    else if (state === "unauthorized")
      call("error", legacy ? { ...response, status: 401, reasonPhrase: why?.message } : why);
    else if (state === "closed") {
      open.delete(closeWithAll);
      if (!isClosed) call("error", legacy ? { ...response, reasonPhrase: why?.message } : why);
      call("close", response);
    }
  });
  const onHeaders = (/** @type {Headers} */ headers) => {
    const token = headers.get("X-Atmosphere-Auth-Refresh");
    if (token === null || token === request.authToken) return;
    Reflect.set(request, "authToken", token);
    queueMicrotask(() => call("authTokenRefresh", token));
  };
  const credentials = request.withCredentials ? "include" : undefined;
  const { persist, discover } = options;
  const client = new Client(
    request.url,
    { transports, parameters, persist, discover, credentials, onHeaders },
    postman,
  );
  const close = async () => {
    isClosed = true;
    return client.close();
  };
  // The library, and many pages, close all connections when the page is left. The next page continues a saved session.
  const closeWithAll = () => {
    const type = globalThis.event?.type;
    // The browser may yet ask about the pushes, and the user may stay.
    if (type === "beforeunload" && postman.outbox.pending > 0) return;
    if (!persist || !UNLOAD_EVENTS.includes(type)) close();
  };
  const open = closedWithAll(atmosphere, legacy ? "unsubscribe" : "closeAll").add(closeWithAll);

  return {
    push: (message) => postman.push(message),
    ask: (message, options) => postman.ask(message, options),
    pushFleeting: (message) => postman.pushFleeting(message),
    close,
    get pending() {
      return postman.outbox.pending;
    },
  };
}

/** @type {(atmosphere: any, name: string) => Set<() => void>} Returns what is called when the library's method `name` closes all its connections. */
function closedWithAll(atmosphere, name) {
  if (!closers.has(atmosphere)) {
    const [own, original] = [new Set(), atmosphere[name]];
    closers.set(atmosphere, own);
    Reflect.set(atmosphere, name, (/** @type {any[]} */ ...args) => {
      for (const close of [...own]) close();
      return original?.apply(atmosphere, args);
    });
  }
  return closers.get(atmosphere);
}
