// Provides what the official test suites of Engine.IO and Socket.IO expect to be global, except `fetch`, which Node has.

import * as chai from "chai";
import { WebSocket } from "ws";

chai.use(({ Assertion }) => {
  Assertion.addMethod("startsWith", function (start) {
    this.assert(this._obj.startsWith(start), "expected #{this} to start with #{exp}", "expected #{this} not to start with #{exp}", start);
  });
});

Object.assign(globalThis, { WebSocket, chai });
