# shellcheck shell=bash
# Checks everything that the tests need and that no script can install. Source common.sh first.

# Free space that a first build and a later run need, in GiB.
first_build_gib=15
later_run_gib=3
lacking=()

# Notes a lack unless a command succeeds: require MESSAGE COMMAND...
#
# The subshell keeps the redirection from the table that an interrupted run prints.
require() { ("${@:2}") >/dev/null 2>&1 || lacking+=("$1"); }

# Reports all lacks at once, so that nobody finds them one run after the other.
report_lacks() {
  [ ${#lacking[@]} -gt 0 ] || return 0
  printf 'missing: %s\n' "${lacking[@]}" >&2
  die "this machine cannot run the tests; nothing was compiled"
}

is_at_least() { printf '%s\n' "$1" "$2" | sort --check=quiet --version-sort; }

has_free_gib() { [ "$(df --block-size=1G --output=avail "$2" | tail -n 1)" -ge "$1" ]; }

# Runs a script on a temporary file of /var/tmp, where the tests keep their files: with_file SCRIPT
with_file() (
  probe=$(mktemp /var/tmp/fleet-probe.XXXXXX) || exit
  trap 'swapoff "$probe" || true; rm -f "$probe"' EXIT
  unshare --mount sh -ec "$1" "$probe"
)

can_mount() { with_file "truncate -s 300M \$0; mkfs.$1 -q \$0; mount -o loop \$0 /mnt"; }

can_make_group() {
  local group
  group=$(findmnt --first-only --noheadings --types cgroup2 --output TARGET)/fleet-probe-$$ &&
    mkdir "$group" && rmdir "$group"
}

rust_wanted=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
rust_found=$(rustc --version 2>/dev/null | cut -d ' ' -f 2) || true

check_linters() {
  # Each release of Clippy has new warnings, and a warning fails the run.
  require "Rust $rust_wanted for the linters (found: ${rust_found:-none}): set RUSTUP_TOOLCHAIN=$rust_wanted" \
    test "${rust_found%.*}" = "$rust_wanted"
  require "Clippy: run rustup component add clippy" cargo clippy --version
  require "rustfmt: run rustup component add rustfmt" cargo fmt --version
  report_lacks
}

# Checks what each cluster needs.
check_basics() {
  require "Rust $rust_wanted or newer (found: ${rust_found:-none}): install https://rustup.rs" \
    is_at_least "$rust_wanted" "$rust_found"
  require "a second processor core" test "$(nproc)" -ge 2
  require "Python 3.11 or newer as python3" is_at_least 3.11 "$(python3 --version | cut -d ' ' -f 2)"
  require "Node.js 26 or newer: install it from https://nodejs.org" is_at_least v26 "$(node --version)"
  require "$later_run_gib GiB of free space in /var/tmp" has_free_gib $later_run_gib /var/tmp
  require "namespaces with bridges and veth: use a machine or a virtual machine, not a container" \
    unshare --net --mount --pid --fork sh -ec 'ip link add br0 type bridge; ip link add v0 type veth peer name v1'
  require "writable control groups of version 2: mount cgroup2 below /sys/fs/cgroup" can_make_group
  require "real-time priority: allow it for this control group" chrt --fifo 1 true
  require "ext4 on loop devices: run modprobe loop" can_mount ext4
  require "XFS on loop devices: run modprobe -a loop xfs" can_mount xfs
}

# Installs packages, and ends the script if the machine still lacks anything: check_prerequisites MODE RELEASE...
check_prerequisites() {
  local mode=$1 build=$CARGO_TARGET_DIR gib=$first_build_gib commit
  scripts/setup --packages
  # Only a killed run leaves a quickstart in the build tree.
  [ ! -d .quickstart/nodes ] || scripts/quickstart down
  check_basics
  require "swap files in /var/tmp: put that folder on ext4 or XFS" \
    with_file "fallocate -l 1M \$0; mkswap \$0; swapon \$0; swapoff \$0"
  mkdir -p "$build"
  [ ! -e "$build/debug/fleet-cluster" ] || gib=$later_run_gib
  require "$gib GiB of free space in $build: make room, or set FLEET_BUILD_DIR" has_free_gib $gib "$build"
  for commit in "${@:2}"; do
    [ -d "$build/releases/$commit" ] ||
      require "commit $commit for the upgrade test: run git fetch --unshallow" git cat-file -e "$commit^{commit}"
  done
  [ "$mode" = --quick ] ||
    require "the network of the quickstart, which is up: run scripts/quickstart down" test ! -e /run/netns/fleet-switch
  report_lacks
}
