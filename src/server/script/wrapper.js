// exosphere.js: a client for exosphere nodes that loses no message and delivers none twice.
//
//   const lobby = exosphere.connect("/live").subscribe("/chat/lobby");
//   lobby.on("said", (text) => show(text));
//   await lobby.call("say", "hello");
//
// Load it as a classic script, which makes the global `exosphere`, or import `exosphere.mjs`.
// `exosphere.d.ts` declares all functions and options. `proto/wire/postman.rs` describes the frames.

(() => {
  "use strict";

  // The parts go here.
})();
