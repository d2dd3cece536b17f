// Reaches into the bundled modules of OpenClaw.
import { globSync, readFileSync, realpathSync } from "node:fs";
import { registerHooks } from "node:module";
import { pathToFileURL } from "node:url";

/**
 * Imports a function of OpenClaw, even if its module does not export the function.
 * @param {string} pattern
 * @param {string} name
 * @returns {Promise<Function>}
 */
export async function loadFunction(pattern, name) {
  const files = globSync(pattern);
  const file = files.find((it) => readFileSync(it, "utf8").match(`(function|const) ${name}\\b`));
  const addition = `\nexport { ${name} as forScene };`;
  // A module that runs at first use takes changes only from the tuning.
  const edits = globalThis[Symbol.for("gateway-tuning")]?.edits;
  const fileUrl = pathToFileURL(realpathSync(file)).href;
  const others = edits?.get(fileUrl) ?? [];
  edits?.set(fileUrl, [...others, { to: `$&${addition}` }]);
  const hook = registerHooks({
    load(url, context, next) {
      const loaded = next(url, context);
      if (edits || url !== fileUrl) return loaded;
      return { ...loaded, source: `${loaded.source}${addition}` };
    },
  });
  const exported = await import(file);
  hook.deregister();
  return Object.values(exported).find((it) => it.name === name);
}
