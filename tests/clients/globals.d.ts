// Types for the globals of the test pages, and for properties that the drivers read from elements without a
// cast.

declare const client: import("../../src/server/script/exosphere.js").Client;

interface Window {
  [name: string]: any;
}

interface Element {
  value: any;
}
