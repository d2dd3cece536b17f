// Runs made-up modules from a pack, and compares them with the same modules under Node.js.
//
// Usage: node lazy.test.mjs INSTALLATION (which lends its parser)
import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import fs from "node:fs";
import { tmpdir } from "node:os";
import { dirname, resolve } from "node:path";
import { after, test } from "node:test";

const WORK = fs.realpathSync(fs.mkdtempSync(`${tmpdir()}/lazy-`));
const DIST = "node_modules/openclaw/dist";
const FILES = {
  "../package.json": '{ "version": "2026.9.6", "type": "module" }',
  "../openclaw.mjs": "// OPENCLAW_PACKAGED_COMPILE_CACHE_RESPAWNED",
  "counter.js": "export let count = 0; export const add = () => count++; export default class {}",
  "barrel.js": 'export * from "./counter.js"; export * as all from "./counter.js";',
  "unused.js": 'import "./first.js"; export const unused = (globalThis.ranUnused = true);',
  "first.js": 'globalThis.effects = ["first"];',
  "second.js": 'effects.push("second");',
  "context.js": "export const context = globalThis.storage?.getStore() ?? null;",
  "cycle.js": 'import { hoisted } from "./main.js"; export const cycled = hoisted();',
  "broken.js": 'throw new Error("broken");',
  "waits.js": "export const waited = await 5;",
  "above-waits.js": 'export { waited } from "./waits.js";',
  "common.cjs": "exports.named = 6;",
  "run-edited.js": `const readSystemdStopTimeout = () => 90;
    export const timeout = async () => await readSystemdStopTimeout();`,
  "main.js": `import { unused } from "./unused.js"; import "./second.js";
    import { count, add, all } from "./barrel.js"; import Default from "./counter.js";
    import { context } from "./context.js"; import { cycled } from "./cycle.js";
    import common, { named } from "./common.cjs"; import { basename } from "node:path";
    export { timeout } from "./run-edited.js";
    export function hoisted() { return 4; }
    const hides = ({ add, [add]: count = add }) => [add, count];
    export async function look() {
      const before = count
      add()
      const fail = () => import("./broken.js").catch((error) => error.message);
      return {
        before, count, context, cycled, common, named, effects, names: Object.keys(all),
        hidden: String(hides({ add: Symbol("own") })[1]), sent: (0, eval)(\`\${hides}\`)({ add: 1 }),
        isSame: new Default() instanceof all.default, failures: [await fail(), await fail()],
        ...await import("./above-waits.js"), file: basename(import.meta.url),
        line: /file:.*js:\\d+/.exec(new Error().stack)[0],
      };
    }`,
};
// This file lies outside the pack, as a plugin in HOME does.
const PLUGIN = `import { AsyncLocalStorage } from "node:async_hooks";
  import { createRequire } from "node:module";
  import { look, timeout } from "./${DIST}/main.js";
  import { add, count } from "./${DIST}/barrel.js";
  add();
  const seen = await (globalThis.storage = new AsyncLocalStorage()).run("a turn", look);
  const shared = [count, createRequire(import.meta.url)("./${DIST}/counter.js").count];
  const isLazy = !globalThis.ranUnused;
  console.log(JSON.stringify({ seen, shared, isLazy, timeout: await timeout() }));`;
let place = `${WORK}/built`;

/** @type {(file: string, text: string) => void} */
function write(file, text) {
  fs.mkdirSync(dirname(resolve(place, file)), { recursive: true });
  fs.writeFileSync(resolve(place, file), text);
}

/** @returns {boolean} Whether the script had to compile. */
function buildCache() {
  const { status, stderr } = spawnSync(`${place}/tuning/build-cache`, { encoding: "utf8" });
  assert.equal(status, 0, stderr);
  return stderr.includes("compiling");
}

/** @type {(parts: string, variables?: object) => any} */
function run(parts, variables) {
  const report = `${WORK}/report`;
  const env = { GATEWAY_TUNING: parts, FLEET_TUNING_REPORT: report, TMPDIR: WORK, ...variables };
  const words = ["--require", `${place}/tuning/preload.cjs`, `${place}/plugin.mjs`];
  const { status, stdout, stderr } = spawnSync(process.execPath, words, { env, encoding: "utf8" });
  assert.equal(status, 0, stderr);
  return { ...JSON.parse(stdout), parts: fs.readFileSync(report, "utf8").trim() };
}

after(() => fs.rmSync(WORK, { recursive: true }));
for (const [file, text] of Object.entries(FILES)) write(`${DIST}/${file}`, text);
write("plugin.mjs", PLUGIN);
write("tuning/fitting", "cache,imports");
fs.mkdirSync(`${place}/${DIST}/extensions`);
const tuning = `${import.meta.dirname}/../../../gateways/openclaw/tuning`;
fs.cpSync(tuning, `${place}/tuning`, { recursive: true });
for (const lent of ["node", "node_modules/acorn", "node_modules/import-meta-resolve"]) {
  fs.symlinkSync(resolve(process.argv[2], lent), `${place}/${lent}`);
}

test("without a pack, Node.js loads the modules, and the report says so", () => {
  assert.deepEqual(run("cache,imports"), run("off"));
});

test("one pack serves under any path", () => {
  assert.ok(buildCache());
  fs.renameSync(place, `${WORK}/moved`);
  place = `${WORK}/moved`;
  assert.ok(!buildCache());
});

test("modules behave as under Node.js and exist once, but unused ones do not run", () => {
  const usual = run("off");
  assert.deepEqual(usual.shared, [2, 2]);
  for (const parts of ["cache,imports", "imports"]) {
    assert.deepEqual(run(parts), { ...usual, parts, isLazy: true });
  }
});

test("one setting leaves the modules to Node.js, and keeps the other parts", () => {
  const said = run("cache,imports,drain", { GATEWAY_LAZY_MODULES: "off" });
  assert.partialDeepStrictEqual(said, { isLazy: false, timeout: null });
});

test("edits apply, also those that are newer than the pack", () => {
  assert.partialDeepStrictEqual(run("cache,imports,drain"), { isLazy: true, timeout: null });
  fs.appendFileSync(`${place}/tuning/parts.cjs`, 'PARTS.drain.edits[0].to = "7";');
  assert.partialDeepStrictEqual(run("cache,imports,drain"), { isLazy: true, timeout: 7 });
});

test("another version gets the compile cache of Node.js", () => {
  write(`${DIST}/../package.json`, '{ "version": "2099.1.1", "type": "module" }');
  assert.ok(buildCache());
  assert.partialDeepStrictEqual(run("cache,imports"), { isLazy: false, parts: "cache" });
  assert.ok(fs.globSync(`${place}/tuning/cache/v*/*`).length > 0);
});
