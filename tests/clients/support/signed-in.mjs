// Node.js keeps no cookies, but the example `notifications` signs its users in by one.

import { WebSocket } from "ws";

/** From now on, each WebSocket and each `fetch` signs in as the user that the parameter `user` of its URL names. */
export function signInByQuery() {
  const { fetch } = globalThis;
  Object.assign(globalThis, {
    fetch: (url, init = {}) => fetch(url, { ...init, headers: { ...init.headers, ...cookieOf(url) } }),
    WebSocket: class extends WebSocket {
      /** @param {string} url */
      constructor(url) {
        super(url, { headers: cookieOf(url) });
      }
    },
  });
}

/** @type {(url: string) => Record<string, string>} */
function cookieOf(url) {
  const user = new URL(url).searchParams.get("user");
  return user === null ? {} : { Cookie: `user=${user}` };
}
