// Lets a helper process or the command `openclaw` run its modules at first use, without any edits.
"use strict";
try {
  require("./lazy.cjs").loadLazily({ edits: new Map(), usesByteCode: true });
} catch {
  // Without a pack, Node.js loads the modules. The parent may parse all output, so print nothing.
}
