# Shared by the scripts: where things are, and installing what is missing.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# The files from which cargo builds the programs, as git's pathspecs.
code_paths=(crates proto Cargo.toml Cargo.lock ':!*.md' ':!crates/dev/'{bench,sim,testbed,xtask} ':(exclude,glob)crates/*/*/tests/**')
# The folder in which all checkouts of this machine build and test, see `in-build-tree`.
build_home=$(realpath -m "${FLEET_BUILD_DIR:-${XDG_CACHE_HOME:-${HOME:-/root}/.cache}/fleet-cluster}")
# An older OpenClaw may need an older Node.js: NODE_VERSION=22.23.3 scripts/install --openclaw 2026.2.1
node_version=${NODE_VERSION:-26.15.1}
npm_version=11.21.3
llama_version=9222
openclaw_version=2026.9.6
# Channels that every installation gets. OpenClaw itself has Telegram.
openclaw_plugins=(whatsapp slack discord)
# Tests keep OpenClaw in the build folder, so that a fresh clone does not install it again.
openclaw_of_tests=${CARGO_TARGET_DIR:-$root/target}/openclaw-$openclaw_version

say() {
  if [ -t 2 ]; then printf '\033[1m==>\033[0m %s\n' "$*" >&2; else printf '==> %s\n' "$*" >&2; fi
}
die() { printf 'error: %s\n' "$*" >&2; exit 1; }

# Runs apt-get, and waits while another one works: a new machine installs updates in its first minutes.
apt() {
  local output end=$((SECONDS + 600)) said=
  until output=$(DEBIAN_FRONTEND=noninteractive apt-get -qq -o DPkg::Lock::Timeout=600 "$@" 2>&1); do
    if ! grep -q 'Could not get lock' <<<"$output" || [ $SECONDS -ge $end ]; then
      printf '%s\n' "$output" >&2
      die "apt-get $1 failed; run it by hand to see why, then run this script again"
    fi
    [ -n "$said" ] || say "waiting until another apt-get has finished"
    said=yes
    sleep 2
  done
}

# Installs a distribution package unless a program or file of the package is there: need PACKAGE PROOF [OPTION...].
need() {
  local package=$1 proof=$2
  shift 2
  if command -v "$proof" >/dev/null 2>&1 || [ -e "$proof" ]; then return; fi
  command -v apt-get >/dev/null 2>&1 || die "$proof is missing, and there is no apt-get to install $package with"
  say "installing $package"
  [ -n "${apt_updated:-}" ] || { apt update; apt_updated=1; }
  apt install -y "$@" "$package"
}

# Installs the compilers, and compiles RocksDB once for all profiles and checkouts.
#
# Clang compiles RocksDB in two thirds of the time that GCC takes, and brings libclang for its bindings.
# Cargo reads the place of the library from .cargo/built.toml, also when somebody calls cargo by hand.
need_build_tools() {
  command -v cargo >/dev/null 2>&1 || die "Rust is missing: install it from https://rustup.rs"
  need g++ g++
  need clang clang++ --no-install-recommends
  need make make
  # Memory pages of ARM machines have 4, 16 or 64 KiB: programs built for the largest run on all.
  [ "$(uname -m)" != aarch64 ] || export JEMALLOC_SYS_WITH_LG_PAGE=16
  local rocksdb settings=$root/.cargo/built.toml
  rocksdb=$("$root/scripts/lib/build-rocksdb")
  printf '[env]\n%s = "%s"\n%s = "%s"\n%s = "1"\n' ROCKSDB_LIB_DIR "$rocksdb/lib" \
    ROCKSDB_INCLUDE_DIR "$rocksdb/include" ROCKSDB_STATIC >"$settings.new"
  mv "$settings.new" "$settings"
}

# Prints the version of the checkout, like 0.5.0.
source_version() { sed -n '/^\[workspace.package\]/,/^\[/ s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml"; }

programs=(fleet-cluster fleet-guard fleet-init fleet-launch fleet-runner fleet-knowledge)

# Runs cargo on the build that the quickstart and plain scripts/test share: quick_cargo COMMAND OPTION...
#
# Cargo chooses the features of each crate by the named packages. Both scripts name the same packages,
# so that the tests compile no library again.
quick_cargo() {
  cargo "$1" --locked --profile quick --manifest-path "$root/Cargo.toml" \
    --package={cluster-tests,fleet-{cluster,guard,init,process,runner,knowledge}} \
    --package=fleet-{types,core,supervision,text,sim,raft,testbed} \
    --no-default-features --features fleet-cluster/server,fleet-mutants/planted,fleet-sim/planted "${@:2}"
}

# With `--examples`, the dependencies get the features that the tests need. No example is compiled.
build_quick_programs() { quick_cargo build --examples "${programs[@]/#/--bin=}"; }

# Builds the programs, unless FLEET_BIN_DIR or an unpacked archive holds them: build_programs [PROFILE].
#
# Sets `built` to the folder that they are in.
build_programs() {
  local profile=${1:-release}
  built=${FLEET_BIN_DIR:-$root/bin}
  [ -x "$built/fleet-cluster" ] && return
  [ -z "${FLEET_BIN_DIR:-}" ] || die "FLEET_BIN_DIR is $FLEET_BIN_DIR, which has no fleet-cluster: correct or unset it"
  need_build_tools
  say "building fleet-cluster"
  if [ "$profile" = quick ]; then
    build_quick_programs
  else
    cargo build --locked --profile "$profile" --manifest-path "$root/Cargo.toml" -p fleet-cluster -p fleet-guard \
      -p fleet-init -p fleet-process -p fleet-runner -p fleet-knowledge
  fi
  built=${CARGO_TARGET_DIR:-$root/target}/$profile
}

# Installs llama.cpp from conda-forge, because Debian 12 has no package: install_llama FOLDER.
install_llama() {
  command -v micromamba >/dev/null 2>&1 ||
    die "micromamba is missing, which installs llama.cpp: see https://mamba.readthedocs.io"
  micromamba create --yes --quiet --prefix "$1" --override-channels --channel conda-forge \
    "llama.cpp=$llama_version=cpu*"
}

# Installs the OpenClaw of the tests or of the quickstart: install_openclaw FOLDER.
install_openclaw() {
  install_current openclaw "$1" "$openclaw_version"
  # An edit of the tuning needs no new installation.
  install_tuning "$1"
}

# Adds npm, plugins and tuning where an OpenClaw lacks them: complete_openclaw FOLDER VERSION SUMS [PLUGIN...].
#
# The file SUMS fixes the downloads. No package is replaced, so gateways may run from the folder meanwhile.
complete_openclaw() {
  local into=$1 version=$2 locked_sums=$3 plugin
  [ -e "$into/npm" ] || install_npm "$into"
  for plugin in "${openclaw_plugins[@]}" "${@:4}"; do
    [ -d "$into/node_modules/openclaw/dist/extensions/$plugin" ] || install_plugin "$into" "$version" "$plugin"
  done
  install_tuning "$into"
}

# Adds or replaces the tuning, and lists the parts that fit in `tuning/fitting`: install_tuning FOLDER.
#
# `tuning/build-cache` completes the files on each node.
install_tuning() {
  local file place
  for file in "$root"/gateways/openclaw/{tuning,plugin}/*; do
    place=$1/tuning/${file##*/}
    [[ ${file%/*} = */tuning ]] ||
      place=$1/node_modules/openclaw/dist/extensions/fleet-guests/${file##*/}
    cmp -s "$file" "$place" || { install -D -m 755 "$file" "$place.new" && mv -T "$place.new" "$place"; }
  done
  # 2026.9.5 refuses this key of a bot, even in commands that run without the tuning.
  for file in "$1"/node_modules/openclaw/dist/zod-schema-*.mjs; do
    if grep -qs '^const SessionSchema = ' "$file" && ! grep -q notifyOnCreate "$file"; then
      sed -i 's/^const SessionSchema = .*({$/& notifyOnCreate: boolean().optional(),/' "$file"
    fi
  done
  place=$1/tuning/fitting
  "$1/node" "$1/tuning/parts.cjs" >"$place.$$" || die "cannot find the parts of the tuning that fit $1"
  chmod 644 "$place.$$"
  mv -T "$place.$$" "$place"
}

# Compares a download with its sum in the file `locked_sums`, or adds the sum there: check_sum PACKAGE FILE.
check_sum() {
  local sum locked
  sum=$(sha256sum <"$2" | cut -d ' ' -f 1)
  locked=$(awk -v package="$1" '$2 == package { print $1 }' "$locked_sums")
  [ -n "$locked" ] || echo "$sum  $1" >>"$locked_sums"
  [ "${locked:-$sum}" = "$sum" ] || die "$1 has the SHA-256 sum $sum, but the lock has $locked: check your npm registry"
}

# Unpacks a package of the registry, and runs none of its scripts: unpack PACKAGE FOLDER.
unpack() {
  local package=$1 folder=$2
  need npm npm
  rm -rf "$folder"
  mkdir -p "$folder"
  (cd "$folder" && npm pack --ignore-scripts --loglevel=error "$package" >/dev/null && check_sum "$package" ./*.tgz &&
    tar --extract --no-same-owner --strip-components=1 --file ./*.tgz && rm ./*.tgz && chmod -R a+rX,go-w .) ||
    { rm -rf "$folder"; return 1; }
}

# Adds an npm that suits the installation's Node.js, because a node need not have any other npm.
install_npm() {
  local into=$1
  unpack "npm@$npm_version" "$into/packages/npm" || die "npm $npm_version could not be downloaded"
  ln -sfn packages/npm/bin/npx-cli.js "$into/npx"
  ln -sfn packages/npm/bin/npm-cli.js "$into/npm"
}

# Puts a plugin among OpenClaw's own: install_plugin FOLDER VERSION NAME.
#
# OpenClaw trusts a plugin there, and no gateway downloads the plugin into its HOME.
install_plugin() {
  local into=$1 version=$2 name=$3
  local unpacked=$into/packages/.$name modules=$into/packages/$name/node_modules
  say "installing the plugin $name"
  unpack "@openclaw/$name@$version" "$unpacked" ||
    die "the plugin @openclaw/$name could not be downloaded in version $version, and a plugin must have the version \
of OpenClaw: check the name, and choose a version from \`npm view @openclaw/$name versions\`"
  # Published plugins name their source files as entry points, which they do not contain.
  node --eval '
    const fs = require("node:fs");
    const [file, version] = process.argv.slice(1);
    const about = JSON.parse(fs.readFileSync(file, "utf8"));
    if (about.version !== version || !about.openclaw?.extensions) process.exit(1);
    about.openclaw.extensions = about.openclaw.runtimeExtensions ?? about.openclaw.extensions;
    fs.writeFileSync(file, JSON.stringify(about, null, 2));
  ' "$unpacked/package.json" "$version" || die "@openclaw/$name is no plugin for OpenClaw $version: leave it out"
  # OpenClaw would treat libraries below its `dist` as its own code.
  if [ -d "$unpacked/node_modules" ]; then
    rm -rf "$modules"
    mkdir -p "$into/packages/$name"
    mv -T "$unpacked/node_modules" "$modules"
    ln -s "../../../../../packages/$name/node_modules" "$unpacked/node_modules"
  fi
  # One rename, so that gateways and the daemon see a whole plugin or none.
  mv -T "$unpacked" "$into/node_modules/openclaw/dist/extensions/$name"
}

# The runtimes that `--runtime` names on the command line. Each has its recipe and its locks in packaging/runtimes.
command_line_runtimes=(claude-code codex gemini-cli qwen-code kilo nanobot)
runtimes_of_tests=${CARGO_TARGET_DIR:-$root/target}/runtimes

# Prints the newest version of a runtime that has a lock.
newest_lock() {
  basename -a "$root/packaging/runtimes/$1"/[0-9]* | sort -V | tail -n 1
}

npm_options=(--ignore-scripts --no-audit --no-fund --loglevel=error)

# Makes a lock agree with its package.json, and keeps the entries that agree already: resolve_lock NAME VERSION.
resolve_lock() {
  local lock=$root/packaging/runtimes/$1/$2
  # Without addresses, the lock works with every mirror of the registry.
  (cd "$lock" && npm install --package-lock-only --omit-lockfile-registry-resolved "${npm_options[@]}" >&2) ||
    die "npm could not resolve $1 $2: choose a version that your registry has"
  # `npm ci` refuses a lock that names an optional part which the registry lacks, such as a clipboard for Windows.
  node --eval '
    const fs = require("node:fs");
    const lock = JSON.parse(fs.readFileSync(process.argv[1], "utf8"));
    const paths = Object.keys(lock.packages).filter((path) => path);
    paths.filter((path) => !lock.packages[path].version).forEach((path) => delete lock.packages[path]);
    const has = (name) => paths.some((path) => lock.packages[path] && path.endsWith("node_modules/" + name));
    for (const path of paths) {
      const optional = lock.packages[path]?.optionalDependencies ?? {};
      Object.keys(optional).filter((name) => !has(name)).forEach((name) => delete optional[name]);
    }
    fs.writeFileSync(process.argv[1], JSON.stringify(lock, null, 2) + "\n");
  ' "$lock/package-lock.json"
}

# Succeeds if a folder has exactly the packages of the lock from which it was built: equals_lock FOLDER.
#
# A Python environment needs no check, because pip installs every package of a lock or fails.
equals_lock() { [ -f "$1/pyvenv.cfg" ] || node "$root/packaging/runtimes/check-lock.cjs" "$1" "$1/package-lock.json"; }

# Installs the packages of a lock, and runs none of their code: install_locked NAME FOLDER VERSION LINK PROGRAM.
#
# LINK becomes a link to PROGRAM, in whose path MACHINE stands for npm's name of the processor. A version
# without a lock gets one, with the packages of the newest lock.
install_locked() {
  local name=$1 into=$2 version=$3 lock=$root/packaging/runtimes/$1/$3 newest program
  need npm npm
  if [ ! -d "$lock" ]; then
    newest=$(newest_lock "$name")
    mkdir "$lock"
    sed "s/\"$newest\"/\"$version\"/" "${lock%/*}/$newest/package.json" >"$lock/package.json"
  fi
  if [ ! -f "$lock/package-lock.json" ]; then
    say "$name $version has no lock yet: resolving its packages"
    resolve_lock "$name" "$version"
  fi
  say "installing $name $version from its lock"
  mkdir -p "$into"
  cp "$lock/package.json" "$into/"
  # npm would skip optional packages that need a newer Node.js than this machine's, although a runtime brings its own.
  node --eval '
    const lock = require(process.argv[1]);
    Object.values(lock.packages).forEach((about) => delete about.engines);
    console.log(JSON.stringify(lock));
  ' "$lock/package-lock.json" >"$into/package-lock.json"
  (cd "$into" && npm ci "${npm_options[@]}" >&2) ||
    die "npm did not install $name $version: choose a version that your registry has"
  cp "$lock/package-lock.json" "$into/"
  program=${5/MACHINE/$(node --print process.arch)}
  [ -f "$into/$program" ] || die "$name $version lacks $program: choose another version"
  chmod +x "$into/$program"
  ln -sfn "$program" "$into/$4"
  # Node.js does not start without this library, which a minimal Debian lacks.
  [ "$4" != node ] || echo libatomic1 >"$into/depends"
}

# Succeeds if a process runs a program to which a folder links, by whichever mount: runs_from FOLDER.
runs_from() {
  local link program
  for link in "$1"/*; do
    [ -L "$link" ] || continue
    for program in /proc/[0-9]*/exe; do [ ! "$program" -ef "$link" ] || return 0; done
  done
  return 1
}

# Builds a runtime into a folder, unless the folder follows from the current lock: install_current NAME FOLDER VERSION.
#
# Only the tests and the quickstart use this function, because it replaces an outdated installation.
install_current() (
  set -e
  umask 022
  name=$1 into=$2 version=$3
  recipe=$root/packaging/runtimes/$name
  [ "$name" = nanobot ] || need npm npm
  mkdir -p "$into"
  # Several checkouts may share the folder.
  exec 9<"$into"
  flock 9
  inputs=$({
    cat "$recipe/build"
    [ ! -d "$recipe/$version" ] || (LC_ALL=C && cat "$recipe/$version"/*)
    [ "$name" != openclaw ] || echo "$version $node_version $npm_version ${openclaw_plugins[*]}"
    [ "$name" != nanobot ] || (LC_ALL=C && readlink -f /usr/bin/python3 && cat "$root"/gateways/nanobot/{imports,tuning}/*.*)
  } | sha256sum)
  if [ "$(cat "$into/built-from" 2>/dev/null)" = "$inputs" ] && equals_lock "$into"; then exit 0; fi
  ! runs_from "$into" || die "$into does not follow from the current lock, and programs run from there: \
end them first, for example with scripts/quickstart down"

  # ShellCheck would take the variables of this subshell for those of each script.
  # shellcheck source=/dev/null
  . "$root/scripts/lib/runtimes.sh"
  # The user nobody builds, and may be unable to reach the folder.
  work=$(mktemp -d /var/tmp/fleet-runtime.XXXXXX)
  trap 'rm -rf "$work"' EXIT
  build_runtime "$work" "$name" "$version"
  chown -R -h "$(id -u):$(id -g)" "$work"
  # The folder itself stays, because the quickstart mounts the folder and keeps the runner there.
  find "$into/" -maxdepth 1 -type f \( -name built-from -o -name "$name-[0-9]*" -empty \) -delete
  rm -rf "$into/tuning"
  for part in "$work"/built/*; do
    rm -rf "${into:?}/${part##*/}"
    mv "$part" "$into/"
  done
  echo "$inputs" >"$into/built-from"
)

# Installs runtimes into the build folder: install_runtimes_of_tests NAME...
install_runtimes_of_tests() {
  local name version
  for name in "$@"; do
    version=$(newest_lock "$name")
    install_current "$name" "$runtimes_of_tests/$name-$version" "$version"
  done
}
