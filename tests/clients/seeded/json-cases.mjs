// Known cases for integers beyond 2^53 in JSON. `cases.mjs` runs them.

import assert from "node:assert/strict";
import { parseJson, writeJson } from "../../../src/server/script/parts/json.js";
import { Dice } from "./clock.mjs";

const ID = 1541815603606036481n;

export const JSON_CASES = {
  async "only an integer beyond 2^53 is read as a BigInt, wherever it stands"(_world) {
    for (const [text, value] of [
      ["9007199254740991", 9007199254740991],
      ["-9007199254740991", -9007199254740991],
      ["9007199254740992", 9007199254740992n],
      ["-9007199254740993", -9007199254740993n],
      ["18446744073709551615", 18446744073709551615n],
      ["9007199254740992.0", 2 ** 53],
      ["10000000000000000000e2", 1e21],
      ["0.12345678901234568", 0.12345678901234568],
      ["1e-1000000000000000000", 0],
      [`"${ID}"`, `${ID}`],
      [`"a \\" ${ID} \\\\"`, `a " ${ID} \\`],
    ]) {
      for (let spaces = 0; spaces < 40; spaces += 1) {
        const before = " ".repeat(spaces);
        assert.equal(parseJson(before + text), value);
        assert.deepEqual(parseJson(`${before}{"${ID}":${text},"list":[${text},\n${ID}]}`), { [`${ID}`]: value, list: [value, ID] });
      }
    }
    for (const invalid of [`{${ID}:1}`, `0${ID}`, `[${ID}`]) assert.throws(() => parseJson(invalid), SyntaxError);
    assert.deepEqual(Object.entries(parseJson(`{"__proto__":${ID}}`)), [["__proto__", ID]]);
  },

  async "a BigInt is written exactly, and all else as JSON.stringify does it"(_world) {
    const value = { id: -ID, small: 7n, text: `${ID}`, at: new Date(0), none: undefined, own: { toJSON: () => ID } };
    assert.equal(writeJson(value), `{"id":-${ID},"small":7,"text":"${ID}","at":"1970-01-01T00:00:00.000Z","own":${ID}}`);
    assert.equal(writeJson(undefined), undefined);
    assert.throws(() => writeJson(Object.assign(value, { value })), TypeError);
  },

  async "random values with large integers come back as they were"(_world) {
    const dice = new Dice(1);
    const digits = () => Array.from({ length: 1 + dice.below(24) }, () => dice.below(10)).join("");
    const integer = (value) => (Number.isSafeInteger(Number(value)) ? Number(value) : value);
    const text = () => Array.from({ length: dice.below(5) }, () => ['"', "\\", ":", " ", "-", digits()][dice.below(6)]).join("");
    const list = (depth) => Array.from({ length: dice.below(4) }, () => any(depth - 1));
    const kinds = [() => integer(BigInt(digits())), () => integer(-BigInt(digits())), () => dice.roll(), text, list, (depth) => ({ [text()]: list(depth) })];
    const any = (depth) => kinds[dice.below(depth > 0 ? 6 : 4)](depth);
    for (let round = 0; round < 5000; round += 1) {
      const value = any(3);
      assert.deepEqual(parseJson(writeJson(value)), value);
    }
  },

  async "a query's hook sends a large integer exactly, and runs again only for another one"({ mount, cluster }) {
    cluster.isApp = true;
    const [serve, bodies] = [cluster.request.bind(cluster), []];
    cluster.request = (request, to) => (request.query.has("X-Exosphere-Query") && bodies.push(request.body), serve(request, to));
    const page = mount(({ useChannel, useQuery }, { id }) => useQuery(useChannel("/project/a"), "search", { id }));
    for (const id of [ID, ID, ID + 1n]) await page.render({ id });
    assert.deepEqual(bodies, [`["search",{"id":${ID}}]`, `["search",{"id":${ID + 1n}}]`]);
  },
};
