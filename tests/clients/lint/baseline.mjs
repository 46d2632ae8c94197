// A rule for ESLint: a page uses nothing that the oldest supported browsers lack.
//
// The compatibility data of MDN says which version of a browser brought each function. ESLint knows no
// types, so `something.name()` is an error only if every object with a method of that name is too new.

import { createRequire } from "node:module";

const { api, javascript } = createRequire(import.meta.url)("@mdn/browser-compat-data");

/** The oldest versions that are supported. docs/clients.md names them, too. */
export const OLDEST = { chrome: 92, edge: 92, firefox: 90, safari: 15.4, safari_ios: 15.4 };

const INTERFACE_OF = { crypto: "Crypto", document: "Document", navigator: "Navigator", performance: "Performance" };

/** MDN's compatibility data by name, for globals and for members of objects. */
const globals = new Map();
const members = new Map();

const { builtins } = javascript;
for (const [owner, parts] of [api, builtins, builtins.Intl].flatMap(Object.entries)) {
  if (parts.__compat !== undefined) globals.set(owner, parts.__compat);
  for (const [name, { __compat: compat }] of Object.entries(parts)) {
    if (name === "__compat" || compat === undefined) continue;
    const member = name.replace(/_static$/, "");
    if (!members.has(member)) members.set(member, new Map());
    members.get(member).set(owner, compat);
  }
}

/** Returns the browsers in `oldest` that lack a feature. */
function lacking({ support }, oldest) {
  const has = (version) => ({ version_added: added, version_removed: removed, flags, prefix }) => {
    const isThere = typeof added === "string" && Number.parseFloat(added.replace("\u2264", "")) <= version;
    return isThere && removed === undefined && flags === undefined && prefix === undefined;
  };
  const browsers = Object.entries(oldest);
  return browsers.filter(([browser, version]) => ![support[browser] ?? []].flat().some(has(version)));
}

/** Returns the owner and name of each feature that at least one of the oldest browsers lacks. */
export function missing() {
  const isMissing = ([, compat]) => lacking(compat, OLDEST).length > 0;
  const globally = [...globals].filter(isMissing).map(([name]) => ({ owner: "globalThis", name }));
  const owned = [...members].flatMap(([name, owners]) => [...owners].filter(isMissing).map(([owner]) => ({ owner, name })));
  return [...globally, ...owned];
}

const functions = {
  meta: {
    schema: [{
      type: "object",
      properties: {
        oldest: { type: "object" },
        // Features that the page uses only if the browser has them.
        optional: { type: "array", items: { type: "string" } },
      },
    }],
  },
  create(context) {
    const { oldest, optional = [] } = context.options[0];
    const own = new Set(optional);
    const used = [];
    const check = (node, name, found) => {
      const lacks = found.map((compat) => lacking(compat, oldest));
      if (lacks.length === 0 || lacks.some((browsers) => browsers.length === 0)) return;
      const browsers = lacks[0].map(([browser, version]) => `${browser} ${version}`);
      context.report({ node, message: `${name} is missing in ${browsers.join(", ")}` });
    };
    const define = ({ key }) => key.type === "Identifier" && own.add(key.name);
    return {
      MethodDefinition: define,
      PropertyDefinition: define,
      Property: define,
      MemberExpression(node) {
        if (!node.computed && node.property.type === "Identifier") used.push(node);
      },
      "Program:exit"(program) {
        for (const { identifier } of context.sourceCode.getScope(program).through) {
          const { name } = identifier;
          if (globals.has(name) && !own.has(name)) check(identifier, name, [globals.get(name)]);
        }
        for (const node of used) {
          const { object, property, parent } = node;
          const { name } = property;
          if (own.has(name)) continue;
          const owners = members.get(name) ?? new Map();
          const owner = INTERFACE_OF[object.name] ?? object.name;
          const isCalled = parent.type === "CallExpression" && parent.callee === node;
          if (object.name === "globalThis" && globals.has(name)) check(property, name, [globals.get(name)]);
          else if (owners.has(owner)) check(property, `${object.name}.${name}`, [owners.get(owner)]);
          else if (isCalled) check(property, `${name}()`, [...owners.values()]);
        }
      },
    };
  },
};

export default { rules: { functions } };
