// Finds the fields that a page reads in the answers of Tower Control, although the API does not send them.

/**
 * Runs in the page, before its scripts. Wraps each answer and each event in proxies, which know their place in the
 * OpenAPI description. A read of a field that neither the answer nor the description has is added to
 * `window.watched.unknown`, with the script and the line. A copy of an object is not watched, but its fields are.
 * @param {any} api the OpenAPI description
 */
export function watchFields(api) {
  const watched = { unknown: new Set(), read: new Set(), pending: 0 };
  Object.assign(window, { watched });

  /** Returns the plain schemas that a schema stands for. */
  const variants = (schema) => {
    if (schema?.$ref) return variants(api.components.schemas[schema.$ref.split("/").at(-1)]);
    const parts = schema?.oneOf ?? schema?.anyOf ?? schema?.allOf;
    return parts ? parts.flatMap(variants) : [schema].filter(Boolean);
  };
  const schemasOf = (schemas, key, isList) => schemas.flatMap((schema) => variants(isList ? schema.items : schema.properties?.[key] ?? schema.additionalProperties));

  const proxies = new WeakMap();
  const wrap = (value, schemas, place) => {
    if (value === null || typeof value !== "object") return value;
    if (proxies.has(value)) return proxies.get(value);
    const isList = Array.isArray(value);
    const proxy = new Proxy(value, {
      get(target, key) {
        // `await` looks for `then`, and `JSON.stringify` for `toJSON`.
        if (typeof key === "symbol" || key === "then" || key === "toJSON") return target[key];
        const isItem = isList && /^\d+$/.test(key);
        const inner = isList && !isItem ? [] : schemasOf(schemas, key, isList);
        const name = isItem ? `${place}[]` : `${place}.${key}`;
        const where = () => new Error().stack.match(/\/console\/([^:]+:\d+)/)?.[1];
        if (!(key in target) && !isItem && inner.length === 0) watched.unknown.add(`${name} in ${where()}`);
        watched.read.add(name);
        return wrap(target[key], inner, name);
      },
    });
    proxies.set(value, proxy).set(proxy, proxy);
    return proxy;
  };

  /** Returns the name of a request's operation, and the schema of its answer. */
  const operationOf = (method, response) => {
    const path = new URL(response.url).pathname;
    const matches = (template) => new RegExp(`${template.replaceAll(/\{\w+\}/g, "[^/]+")}$`).test(path);
    const template = Object.keys(api.paths).find((one) => matches(one) && api.paths[one][method.toLowerCase()]);
    const responses = api.paths[template]?.[method.toLowerCase()].responses ?? {};
    const content = (responses[response.status] ?? responses.default)?.content ?? {};
    return { place: `${method} ${template ?? path} `, schema: Object.values(content)[0]?.schema };
  };

  const answers = new Map();
  const { fetch } = window;
  window.fetch = async (url, options) => {
    if (String(url).endsWith("/events")) return fetch(url, options);
    watched.pending += 1;
    try {
      const response = await fetch(url, options);
      const text = await response.text();
      response.text = async () => {
        answers.set(text, operationOf(options.method, response));
        return text;
      };
      return response;
    } finally {
      watched.pending -= 1;
    }
  };
  const { parse } = JSON;
  JSON.parse = (text, reviver) => {
    const value = parse(text, reviver);
    if (!new Error().stack.includes("/console/api.js")) return value;
    const { place, schema } = answers.get(text) ?? { place: "event ", schema: api.components.schemas.EventReport };
    answers.delete(text);
    return wrap(value, variants(schema), place);
  };
}
