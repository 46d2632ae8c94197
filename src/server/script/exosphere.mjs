// exosphere.js as a module.

import "./parts/api.js";

export const { connect, plug, version, ConnectionError, Refusal, TimeoutError } = globalThis.exosphere;
export default globalThis.exosphere;
