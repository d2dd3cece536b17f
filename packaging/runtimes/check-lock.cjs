// Compares the names and versions of installed packages with a lock of npm, and fails if they differ.
//
// Usage: node check-lock.cjs FOLDER LOCK
"use strict";
const fs = require("node:fs");
const path = require("node:path");

const [folder, lockFile] = process.argv.slice(2);
const read = (file) => JSON.parse(fs.readFileSync(file, "utf8"));

// Yields the path and the version of each package below a folder of packages.
function* packagesIn(parent) {
  if (!fs.existsSync(path.join(folder, parent))) return;
  for (const name of fs.readdirSync(path.join(folder, parent))) {
    const place = `${parent}/${name}`;
    const about = path.join(folder, place, "package.json");
    if (name.startsWith("@")) {
      yield* packagesIn(place);
    } else if (fs.existsSync(about)) {
      yield [place, read(about).version?.replace(/^v/, "")];
      yield* packagesIn(`${place}/node_modules`);
    }
  }
}

const locked = read(lockFile).packages;
const installed = new Map(packagesIn("node_modules"));
// npm leaves out the optional packages for other machines, and the packages that only those need.
const isForThisMachine = ({ os = [], cpu = [], libc = ["glibc"] }) =>
  [os].flat().includes(process.platform) && [cpu].flat().includes(process.arch) && libc.includes("glibc");
// An older npm writes no `libc` into a lock, so the name counts, too.
const isRequired = (place) => !locked[place].optional || (isForThisMachine(locked[place]) && !place.includes("musl"));
const required = Object.keys(locked).filter((place) => place && isRequired(place));
for (const place of new Set([...required, ...installed.keys()])) {
  const found = installed.get(place) ?? "none";
  const wanted = locked[place]?.version ?? "none";
  if (found === wanted) continue;
  console.error(`${place}: the installation has ${found}, and the lock has ${wanted}`);
  process.exitCode = 1;
}
