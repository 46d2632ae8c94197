// exosphere.js: a client for exosphere nodes that loses no message and delivers none twice.
//
//   const client = exosphere.connect("/chat/lobby", { onMessage: (message) => show(message) });
//   await client.push("hello");
//
// Load it as a classic script, which makes the global `exosphere`, or import `exosphere.mjs`.
// `exosphere.d.ts` declares all functions and options. `proto/wire/postman.rs` describes the frames.

(() => {
  "use strict";

  // The parts go here.
})();
