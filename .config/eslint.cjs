// Rules for JavaScript. `scripts/lint` installs the two packages and names the files.
const javascript = require("@eslint/js");
const globals = require("globals");

module.exports = [
  javascript.configs.recommended,
  { ignores: ["crates/cli/page/**"], languageOptions: { globals: globals.node } },
  { files: ["crates/cli/page/*.js"], languageOptions: { globals: globals.browser } },
];
