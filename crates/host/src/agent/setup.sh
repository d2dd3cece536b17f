# shellcheck shell=sh
# Runs the setup of an agent, as the agent's user. `setup.rs` describes the folders.
set -eu
inputs=$1 stamp=$2 command=$3
current=$FLEET_SETUP_DIR
previous=${current%/*}/previous
spare=${current%/*}/spare
# The agent's PATH may lead to programs in the folders that this script moves.
own_path=$PATH
PATH=/usr/bin:/bin

remove() {
  # Go makes its folders read-only.
  rm -rf "$1" 2>/dev/null || { chmod -R u+rwX "$1" && rm -rf "$1"; }
}

mkdir -p "$FLEET_CACHE_DIR"
remove "$spare"
if [ "$(cat "$previous/.fleet-done" 2>/dev/null)" = "$stamp" ]; then
  mv "$previous" "$spare"
fi
if [ -f "$current/.fleet-done" ]; then
  # A half-removed folder must not look complete.
  rm -f "$previous/.fleet-done"
  remove "$previous"
  mv "$current" "$previous"
fi
remove "$current"

if [ -d "$spare" ]; then
  echo "fleet-setup: the previous result fits"
  mv "$spare" "$current"
else
  echo "fleet-setup: begins on $FLEET_NODE_NAME"
  mkdir "$current"
  PATH=$own_path /bin/sh -ec "$command" setup
  # After a power cut, the stamp must not vouch for empty files.
  sync -f "$current"
  printf %s "$stamp" >"$current/.fleet-done"
fi
printf %s "$inputs" >"$HOME/.fleet-setup-inputs"
echo "fleet-setup: done"
