# shellcheck shell=bash disable=SC2154
# A quickstart of a test's own, beside any other. The caller sets `work`, a folder.

# Copies the quickstart of a checkout or an unpacked archive, and gives its namespaces other names: copy_quickstart FOLDER.
#
# Sets `own_name`, with which those names begin.
copy_quickstart() {
  own_name=fleet$$
  mkdir "$work/copy"
  (cd "$1" && cp -r --parents scripts examples packaging/runtimes cluster-tests/gateways "$work/copy")
  [ ! -d "$1/bin" ] || ln -s "$1/bin" "$work/copy/bin"
  sed -i -E "s/fleet-(switch|quickstart|n[$])/$own_name-\1/g" "$work/copy/scripts/quickstart"
}

quickstart() { "$work/copy/scripts/quickstart" "$@"; }

# Repeats a command until it succeeds: eventually SECONDS FAILURE COMMAND...
eventually() {
  local end=$((SECONDS + $1))
  until "${@:3}" >"$work/awaited" 2>&1; do
    [ $SECONDS -lt $end ] || die "$2 within $1 s: $(cat "$work/awaited")"
    sleep 0.3
  done
}
