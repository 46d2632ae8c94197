// exosphere.js as a module.

import "./exosphere.js";

export const { connect, plug, version, ConnectionError, Refusal, TimeoutError } = globalThis.exosphere;
export default globalThis.exosphere;
