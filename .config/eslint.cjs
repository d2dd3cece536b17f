// Rules for JavaScript. `.ci/lint` installs the two packages and names the files.
const javascript = require("@eslint/js");
const globals = require("globals");

module.exports = [
  javascript.configs.recommended,
  { ignores: ["crates/platform/page/assets/**"], languageOptions: { globals: globals.node } },
  { files: ["crates/platform/page/assets/*.js"], languageOptions: { globals: globals.browser } },
];
