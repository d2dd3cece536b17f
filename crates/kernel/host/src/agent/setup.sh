# shellcheck shell=sh
# Runs the setup of an agent, as the agent's user. `setup.rs` describes the folders.
# Without arguments, the script only cleans up after a failed run.
set -eu
inputs=${1-} stamp=${2-} command=${3-}
folder=$HOME/.fleet-setup
current=$folder/current
previous=$folder/previous
spare=$folder/spare
cache=$folder/cache
unfinished=$folder/unfinished
successes=$HOME/.fleet-setup-inputs
# The agent's PATH may lead to programs in the folders that this script moves.
own_path=$PATH
PATH=/usr/bin:/bin

remove() {
  # Go makes its folders read-only.
  rm -rf "$1" 2>/dev/null || { chmod -R u+rwX "$1" && rm -rf "$1"; }
}

# Python's bytecode does not count, because Python compares it with its source.
has_written_to_home() {
  [ -n "$(find "$HOME/" \( -name '.fleet-*' -o -name __pycache__ \) -prune \
    -o ! -type d -cnewer "$folder/began" -print -quit 2>/dev/null)" ]
}

note_success() {
  others=$(grep -svxF "$inputs" "$successes" | head -n 15)
  printf '%s\n' "$inputs" "$others" >"$folder/successes"
  mv "$folder/successes" "$successes"
}

# The downloads of a failed run must not fill the HOME of another version. The whole cache goes,
# because a tool may trust a package of which some files are missing.
if [ -f "$unfinished" ] && { [ -z "$inputs" ] || [ "$(cat "$unfinished")" != "$inputs" ]; }; then
  if [ -n "$(find "$cache" -cnewer "$unfinished" -print -quit 2>/dev/null)" ]; then
    echo "fleet-setup: empties the cache after a failed run"
    remove "$cache"
  fi
  remove "$current"
  rm -f "$unfinished"
fi
[ -n "$inputs" ] || exit 0

mkdir -p "$cache"
remove "$spare"
if [ "$(cat "$previous/.fleet-done" 2>/dev/null)" = "$stamp" ]; then
  mv "$previous" "$spare"
fi
if [ -f "$current/.fleet-done" ] && [ -f "$current/.fleet-reusable" ]; then
  # A half-removed folder must not look complete.
  rm -f "$previous/.fleet-done"
  remove "$previous"
  mv "$current" "$previous"
fi
rm -f "$current/.fleet-done"
remove "$current"

if [ -d "$spare" ]; then
  echo "fleet-setup: the previous result fits"
  note_success
  mv "$spare" "$current"
else
  echo "fleet-setup: begins on $FLEET_NODE_NAME"
  [ -f "$unfinished" ] || printf %s "$inputs" >"$unfinished"
  mkdir "$current"
  touch "$folder/began"
  # The times of files advance in steps of up to 10 ms.
  sleep 0.02
  status=0
  PATH=$own_path /bin/sh -ec "$command" setup || status=$?
  if has_written_to_home; then
    # The run may have replaced files that the previous result needs.
    rm -f "$previous/.fleet-done"
    remove "$previous"
  elif [ "$status" = 0 ] && [ -n "$(ls -A "$current")" ]; then
    touch "$current/.fleet-reusable"
  fi
  [ "$status" = 0 ] || exit "$status"
  note_success
  rm -f "$unfinished"
  # After a power cut, the stamp must not vouch for empty files.
  sync -f "$current"
  printf %s "$stamp" >"$current/.fleet-done"
fi
echo "fleet-setup: done"
