// A minimal fake page that can load scripts, for JSONP.

/** Installs a fake `document`, whose head loads and runs the scripts that clients add to it. */
export function fakePage() {
  let open = true;
  const load = async (script) => {
    try {
      const answer = await fetch(script.src);
      const text = await answer.text();
      if (!open) return;
      if (!answer.ok) throw new Error(`${answer.status} ${text}`);
      new Function("window", `with (window) { ${text} }`)(globalThis.window);
      script.onload?.();
    } catch {
      if (open) script.onerror?.();
    }
  };
  Object.assign(globalThis.document, {
    createElement: (kind) => (kind === "script" ? {} : new Link()),
    head: { firstChild: null, insertBefore: (script) => void load(script) },
  });
  // The document stays: some clients ask for a script a moment after they were closed.
  return { close: () => (open = false) };
}

/**
 * A fake element with which the clients make a URL absolute. Ours already are, so it returns them
 * unchanged.
 */
class Link {
  innerHTML = "";

  get firstChild() {
    return { href: /href="([^"]*)"/.exec(this.innerHTML)[1] };
  }
}
