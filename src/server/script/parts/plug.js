// The acknowledged protocol for a page that uses atmosphere.js.
//
// That library's WebSocket carries the frames. Its other transports cannot: they do not say which answers have
// arrived. And it ends its session when the page is left. So for a fallback, and with `persist`, a `Client` makes the
// connections, and calls the callbacks of the request.

import { Client } from "./client.js";
import { ConnectionError } from "./errors.js";
import { Postman, VERSION, viewed } from "./postman.js";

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
  /** @type {Client | null} */
  let client = null;
  let [socket, hasOpened, isClosed] = [null, false, false];

  const takeOver = (/** @type {string[]} */ ...names) => {
    const transports = [...new Set(names.flatMap((name) => LIKE[name] ?? "long-polling"))];
    const parameters = () => Object.fromEntries(Object.entries(request.headers ?? {}).map(([name, value]) => [name, typeof value === "function" ? value() : value]));
    postman.lost();
    postman.listen("onState", (/** @type {string} */ state) => {
      const response = { transport: client.transport, request };
      if (state === "connected") call(hasOpened ? "reopen" : "open", ...(hasOpened && legacy ? [request, response] : [response]));
      else if (state === "reconnecting" || state === "offline") call("reconnect", request, response);
      else if (state === "closed") call("close", response);
      hasOpened ||= state === "connected";
    });
    client = new Client(request.url, { transports, parameters, persist: options.persist, discover: options.discover, credentials: request.withCredentials ? "include" : undefined }, postman);
  };

  const subscribe = () => {
    const early = [];
    const receive = (/** @type {string} */ text) => {
      if (socket === null) early.push(text);
      else if (client === null && text.startsWith("{")) postman.receive(text);
    };
    const losing = (/** @type {string} */ event) => (/** @type {any[]} */ ...args) => client === null && (postman.lost(), call(event, ...args));
    const fallBack = (/** @type {string} */ reason, /** @type {any} */ its) => {
      // This keeps versions 2 and 3 from trying their own fallback.
      its.reconnect = false;
      if (client !== null || isClosed) return;
      call("transportFailure", reason, request);
      hasOpened = postman.session !== null;
      takeOver(fallbackTransport);
    };
    const hasFallback = !["websocket", "none"].includes(fallbackTransport);
    const close = (/** @type {any} */ response) => {
      // Version 5 would reconnect even after its own `close`.
      if (isClosed && !legacy) response.request.reconnect = false;
      losing("close")(response);
    };
    const events = { message: (/** @type {any} */ { responseBody }) => receive(responseBody), reconnect: losing("reconnect"), close };
    if (hasFallback) Object.assign(events, { error: (/** @type {any} */ error) => client === null && (legacy || socket !== null) && call("error", error) }, legacy && { transportFailure: fallBack });
    const callbacks = Object.fromEntries(Object.entries(events).map(([event, callback]) => [nameOf(event), callback]));
    const presence = options.onPresence === undefined ? "" : `&X-Exosphere-Presence=${encodeURIComponent(viewed(options.watch))}`;
    const asked = { ...request, url: `${request.url}${request.url.includes("?") ? "&" : "?"}X-Exosphere-Postman=${VERSION}${presence}` };
    // Version 5 reads this object later, too. It must not go on by itself once a client has taken over.
    const modern = { ...asked, fallbackTransport: "websocket", ...(hasFallback && { reconnect: request.reconnect }) };
    postman.wire = { send: (text) => send(socket, text) };
    return Promise.resolve(legacy ? atmosphere.subscribe({ ...asked, ...callbacks }) : atmosphere.subscribe(modern, { ...handlers, ...callbacks })).then((opened) => {
      socket = opened;
      for (const text of early.splice(0)) receive(text);
    }, (error) => (hasFallback ? fallBack(error.message, {}) : postman.fail(error)));
  };

  const ready = options.persist !== undefined || transport !== "websocket" ? takeOver(transport, fallbackTransport) : subscribe();
  return {
    push: (message) => postman.push(message),
    ask: (message, how) => postman.ask(message, how),
    pushFleeting: (message) => postman.pushFleeting(message),
    close: async () => {
      isClosed = true;
      if (client !== null) return client.close();
      postman.close(new ConnectionError("the client was closed"));
      await ready;
      return socket?.close();
    },
    get pending() {
      return postman.outbox.pending;
    },
  };
}

/** @type {(socket: any, text: string) => boolean} */
function send(socket, text) {
  try {
    // Version 5 may also report later that the connection was lost. The next one sends again what is not acknowledged.
    Promise.resolve(socket.push(text)).catch(() => {});
    return true;
  } catch {
    return false;
  }
}
