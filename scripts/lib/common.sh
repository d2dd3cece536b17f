# Shared by the scripts: where things are, and installing what is missing.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
# An older OpenClaw may need an older Node.js: NODE_VERSION=22.23.3 scripts/install --openclaw 2026.2.1
node_version=${NODE_VERSION:-24.21.0}
openclaw_version=2026.9.6
# Tests keep OpenClaw in the build folder, so that a fresh clone does not install it again.
openclaw_of_tests=${CARGO_TARGET_DIR:-$root/target}/openclaw-$openclaw_version

say() { printf '\033[1m==>\033[0m %s\n' "$*" >&2; }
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

# Installs the compilers, and compiles RocksDB once for all profiles.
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

programs=(fleet-cluster fleet-guard fleet-init fleet-launch)

# Builds the programs, unless this is a package that holds them: build_programs [PROFILE].
#
# Sets `built` to the folder that they are in.
build_programs() {
  local profile=${1:-release}
  built=$root/bin
  [ -x "$built/fleet-cluster" ] && return
  need_build_tools
  say "building fleet-cluster"
  cargo build --locked --profile "$profile" --manifest-path "$root/Cargo.toml" -p fleet-cluster -p fleet-guard \
    -p fleet-init -p fleet-process
  built=${CARGO_TARGET_DIR:-$root/target}/$profile
}

# Installs Node.js and OpenClaw into a folder of their own, never globally: install_openclaw FOLDER [VERSION].
install_openclaw() {
  local into=$1 openclaw_version=${2:-$openclaw_version}
  [ -f "$into/openclaw-$openclaw_version" ] && return
  need npm npm
  local machine
  case $(uname -m) in
    x86_64) machine=x64 ;;
    aarch64) machine=arm64 ;;
    *) die "no Node.js $node_version for $(uname -m)" ;;
  esac
  say "installing Node.js $node_version and OpenClaw $openclaw_version into $into"
  mkdir -p "$into"
  echo '{"private": true}' >"$into/package.json"
  (cd "$into" && npm install --ignore-scripts --no-audit --no-fund --loglevel=error \
    "node-linux-$machine@$node_version" "openclaw@$openclaw_version" >&2) ||
    die "npm did not install OpenClaw"
  ln -sfn "node_modules/node-linux-$machine/bin/node" "$into/node"
  # For people, who may call it as one of the agents: fleet-cluster agent exec.
  cat >"$into/openclaw" <<'SH'
#!/bin/sh
here=$(dirname "$(readlink -f "$0")")
exec "$here/node" "$here/node_modules/openclaw/openclaw.mjs" "$@"
SH
  chmod +x "$into/openclaw"
  # Its first run finishes the installation, which agents' own users may not.
  HOME=$(mktemp -d) "$into/node" "$into/node_modules/openclaw/openclaw.mjs" --version >/dev/null ||
    die "OpenClaw does not run"
  touch "$into/openclaw-$openclaw_version"
}

# Installs the S3 and SSH servers of the slow backup tests into the build folder.
#
# They come from conda-forge, because Debian lacks SeaweedFS and would start its SSH server as a service.
install_backup_servers() {
  local into=${CARGO_TARGET_DIR:-$root/target}/backup-servers
  [ -x "$into/bin/weed" ] && [ -x "$into/bin/sshd" ] && return
  command -v micromamba >/dev/null 2>&1 ||
    die "micromamba is missing, which installs the servers for the backup tests: see https://mamba.readthedocs.io"
  say "installing SeaweedFS and OpenSSH into $into"
  micromamba create --yes --quiet --prefix "$into" --override-channels --channel conda-forge \
    seaweedfs=4.18 'openssh>=9.8' >&2 || die "micromamba did not install the servers"
}
