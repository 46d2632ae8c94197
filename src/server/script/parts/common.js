// Shared helpers: message encoding, random ids, events and time.

// The longest frame that a node accepts, in bytes.
const FRAME_LIMIT_BYTES = 1 << 20;

export function bodyOf(message) {
  if (message instanceof ArrayBuffer) return { binary: toBase64(new Uint8Array(message)) };
  if (ArrayBuffer.isView(message)) {
    return { binary: toBase64(new Uint8Array(message.buffer, message.byteOffset, message.byteLength)) };
  }
  const json = JSON.stringify(message);
  if (json === undefined) throw new TypeError("a message is text, bytes, or JSON");
  // A node takes the value null for a missing field.
  return { message: json === "null" ? json : message };
}

/**
 * Returns a message as the bytes that a handler receives.
 * @param {import("../exosphere.js").Outgoing} message
 * @returns {{ isText: boolean, bytes: Uint8Array }}
 */
export function bytesOf(message) {
  if (message instanceof ArrayBuffer) return { isText: false, bytes: new Uint8Array(message) };
  if (ArrayBuffer.isView(message)) return { isText: false, bytes: new Uint8Array(message.buffer, message.byteOffset, message.byteLength) };
  const said = bodyOf(message).message;
  const text = typeof said === "string" ? said : JSON.stringify(said);
  return { isText: true, bytes: new TextEncoder().encode(text) };
}

export function isTooLong(text) {
  return text.length > FRAME_LIMIT_BYTES || new TextEncoder().encode(text).length > FRAME_LIMIT_BYTES;
}

export function readMessage({ message, binary }) {
  return binary === undefined ? message : fromBase64(binary);
}

function toBase64(bytes) {
  let text = "";
  for (let at = 0; at < bytes.length; at += 8192) text += String.fromCharCode(...bytes.subarray(at, at + 8192));
  return btoa(text);
}

export function fromBase64(text) {
  return Uint8Array.from(atob(text), (letter) => letter.charCodeAt(0));
}

/** 64 random bits that identify one load of a page. */
export function randomEpoch() {
  const bytes = crypto.getRandomValues(new Uint8Array(8));
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

export function listen(target, listeners) {
  const pairs = Object.entries(listeners);
  for (const [name, listener] of pairs) target.addEventListener?.(name, listener);
  return () => pairs.forEach(([name, listener]) => target.removeEventListener?.(name, listener));
}

export function sleep(ms) {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export function now() {
  return performance.now();
}
