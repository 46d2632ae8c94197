// The reducers of a shared state, by the name of their call or event.

import { isObject } from "../common.js";
import { formsOf } from "../events.js";

/** No reducer fits a change, so a load must bring it. That is no error of the application. */
export class MissingReducer extends Error {}

/**
 * Returns one function that applies any change.
 * @param {any} reducers What the application has passed to `follow`.
 * @returns {import("../../exosphere.js").Reducer<any, any>}
 */
export function reducerOf(reducers) {
  const table = reducers || {};
  checkTable(table);
  return (state, change, info) => {
    // Otherwise an event named "toString" would have a reducer.
    const event = formsOf(change)
      .reverse()
      .find(({ name }) => Object.keys(table).includes(name));
    if (event === undefined) throw new MissingReducer();
    return table[event.name](state, event.data, info);
  };
}

/** @param {any} table */
function checkTable(table) {
  const hasFunctions =
    isObject(table) && !Array.isArray(table) && Object.values(table).every((reduce) => typeof reduce === "function");
  if (!hasFunctions || "onChange" in table || "onError" in table) {
    throw new TypeError("`follow` needs reducers, such as { added: (state, data) => ... }, and then its options");
  }
}
