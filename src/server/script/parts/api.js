// The public API: `connect` and `plug`, in the global `exosphere`.

import { Client } from "./client.js";
import { ConnectionError, Refusal, TimeoutError } from "./errors.js";
import { Postman, VERSION, viewed } from "./postman.js";

/** Connects to one of these URLs, which have the same path. Reconnects until the client is closed. */
function connect(urls, options = {}) {
  return new Client(urls, options);
}

/**
 * Subscribes with a stock atmosphere.js of generation 2, 3 or 5 and the given `request`, and runs the
 * acknowledged protocol (postman) over its connection.
 */
function plug(atmosphere, request, options = {}) {
  const { handlers = {}, ...rest } = options;
  const onMessage = options.onMessage ?? ((message) => hear?.({ responseBody: message }));
  let socket = null;
  const early = [];
  const send = (text) => {
    try {
      // Generation 5 may also report later that the connection was lost. The next connection sends again
      // what is not acknowledged.
      Promise.resolve(socket.push(text)).catch(() => {});
      return true;
    } catch {
      return false;
    }
  };
  const postman = new Postman({ ...rest, onMessage }, { send });
  const receive = (text) => {
    if (socket === null) early.push(text);
    else if (text.startsWith("{")) postman.receive(text);
  };
  const message = (response) => receive(response.responseBody);
  const losing = (name, own) => (...args) => {
    postman.lost();
    return own?.[name]?.(...args);
  };
  const presence = options.onPresence === undefined ? "" : `&X-Exosphere-Presence=${encodeURIComponent(viewed(options.watch))}`;
  const url = `${request.url}${request.url.includes("?") ? "&" : "?"}X-Exosphere-Postman=${VERSION}${presence}`;
  const legacy = atmosphere.util !== undefined;
  const hear = legacy ? request.onMessage : handlers.message;
  const subscribed = legacy
    ? atmosphere.subscribe({ ...request, url, onMessage: message, onReconnect: losing("onReconnect", request), onClose: losing("onClose", request) })
    : atmosphere.subscribe({ ...request, url }, { ...handlers, message, reconnect: losing("reconnect", handlers), close: losing("close", handlers) });
  const ready = Promise.resolve(subscribed).then((opened) => {
    socket = opened;
    for (const text of early.splice(0)) receive(text);
    return opened;
  });
  ready.catch((error) => postman.fail(error));
  return {
    push: (message) => postman.push(message),
    ask: (message, options) => postman.ask(message, options),
    pushFleeting: (message) => postman.pushFleeting(message),
    close: () => {
      postman.close(new Error("the client was closed"));
      return ready.then((opened) => opened.close());
    },
    get pending() {
      return postman.outbox.pushes.length;
    },
  };
}

// The compiler compares this constant with `exosphere.d.ts`. It would not check an assignment to `page`.
/** @type {typeof import("../exosphere.js").default} */
const api = Object.freeze({ connect, plug, version: VERSION, ConnectionError, Refusal, TimeoutError });
/** @type {any} */
const page = globalThis;
page.exosphere = api;
