// Compiles the ES modules of the installation beside this file, and runs none of them.
// A version that the part `imports` fits gets a pack, and any other the compile cache of Node.js.
//
// Usage: node compile.cjs FOLDER
"use strict";
const fs = require("node:fs");
const modules = require("node:module");
const path = require("node:path");
const { pathToFileURL } = require("node:url");
const { findFitting } = require("./parts.cjs");

const DIST = path.resolve(__dirname, "../node_modules/openclaw/dist");
const CODE = /\.m?js$/;
// These folders have code for browsers and for cloud workers, libraries that other files import,
// and our own plugins, which change with the tuning.
const SKIPPED =
  /^(worker\/|export-html|extensions\/fleet-)|(^|\/)(control-ui|node_modules|assets)\//;

/** @type {(urls: string[], folder: string) => Promise<void>} */
async function fillCacheOfNode(urls, folder) {
  modules.enableCompileCache(folder);
  for (const url of urls) {
    // Node.js compiles all imports of a module before it notices that a name is missing.
    const source = `import { "no such name" as missing } from ${JSON.stringify(url)};`;
    await import(`data:text/javascript,${encodeURIComponent(source)}`).catch(() => {});
  }
  modules.flushCompileCache();
}

const urls = fs.readdirSync(DIST, { recursive: true })
  .filter((file) => CODE.test(file) && !SKIPPED.test(file))
  .map((file) => pathToFileURL(path.join(DIST, file)).href);
if (findFitting(["imports"]).size > 0) require("./build-pack.cjs").buildPack(urls, process.argv[2]);
else void fillCacheOfNode(urls, process.argv[2]);
