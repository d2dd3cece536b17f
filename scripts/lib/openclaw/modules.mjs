// Reaches into the bundled modules of OpenClaw.
import { globSync, readFileSync } from "node:fs";
import { registerHooks } from "node:module";

/**
 * Imports a function of OpenClaw, even if its module does not export the function.
 * @param {string} pattern
 * @param {string} name
 * @returns {Promise<Function>}
 */
export async function loadFunction(pattern, name) {
  const files = globSync(pattern);
  const file = files.find((it) => readFileSync(it, "utf8").match(`(function|const) ${name}\\b`));
  const hook = registerHooks({
    load(url, context, next) {
      const loaded = next(url, context);
      if (!url.endsWith(file)) return loaded;
      return { ...loaded, source: `${loaded.source}\nexport { ${name} as forScene };` };
    },
  });
  const exported = await import(file);
  hook.deregister();
  return Object.values(exported).find((it) => it.name === name);
}
