// Compiles the ES modules of the installation beside this file into a cache, and runs none of them.
//
// Usage: node compile.cjs FOLDER
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");
const { pathToFileURL } = require("node:url");

process.env.GATEWAY_TUNING = "imports";
require("./preload.cjs");
modules.enableCompileCache(process.argv[2]);

const DIST = path.resolve(__dirname, "../node_modules/openclaw/dist");
const CODE = /\.m?js$/;
// These folders have code for browsers and for cloud workers, and libraries that other files import.
const SKIPPED = /^(control-ui|worker)\/|node_modules\//;

// Node.js compiles all imports of a module before it notices that a name is missing.
async function compile(file) {
  const source = `import { "no such name" as missing } from ${JSON.stringify(pathToFileURL(file))};`;
  await import(`data:text/javascript,${encodeURIComponent(source)}`).catch(() => {});
}

async function main() {
  const files = fs.readdirSync(DIST, { recursive: true }).filter((it) => CODE.test(it) && !SKIPPED.test(it));
  for (const file of files) await compile(path.join(DIST, file));
  modules.flushCompileCache();
}

main();
