# shellcheck shell=bash disable=SC2154
# Builds the runtimes of packaging/runtimes, for scripts/install, scripts/package, the quickstart and the tests.

# Reads `--openclaw [VERSION]`, `--plugin NAME`, `--runtime NAME [VERSION]`, `--accept-loss NAME` and `--plain-imports`,
# and leaves all other arguments in `others`.
#
# Sets `version` (empty without --openclaw), `named_version`, `plugins`, `runtimes` (each as NAME/VERSION),
# `accepted_losses` and `names_runtime_version`.
# shellcheck disable=SC2034
read_runtime_options() {
  version='' named_version='' plugins=() runtimes=() names_runtime_version='' accepted_losses=() others=()
  local name wanted
  while [ $# -gt 0 ]; do
    case $1 in
      --openclaw)
        if [[ ${2:--} != -* ]]; then named_version=$2 && shift; fi
        version=${named_version:-$openclaw_version}
        [[ $version =~ ^[0-9][0-9A-Za-z.+_-]*$ ]] ||
          die "$version is no version of OpenClaw: write one like $openclaw_version"
        ;;
      --plugin)
        [[ ${2:-} =~ ^[a-z0-9][a-z0-9-]*$ ]] || die "--plugin '${2:-}' names no plugin: write line for @openclaw/line"
        plugins+=("$2")
        shift
        ;;
      --runtime)
        name=${2:-}
        [[ $name =~ ^[a-z-]+$ && " ${command_line_runtimes[*]} " == *" $name "* ]] ||
          die "--runtime '$name' is unknown: choose from ${command_line_runtimes[*]}, or write --openclaw"
        shift
        wanted=$(newest_lock "$name")
        if [[ ${2:--} != -* ]]; then wanted=$2 && names_runtime_version=yes && shift; fi
        [[ $wanted =~ ^[0-9][0-9A-Za-z.+_-]*$ ]] ||
          die "$wanted is no version of $name: write one like $(newest_lock "$name")"
        runtimes+=("$name/$wanted")
        ;;
      --accept-loss)
        [[ ${2:-} =~ ^[a-z0-9][a-z0-9_-]*$ ]] ||
          die "--accept-loss '${2:-}' names no channel or promise: write a name that the build has printed"
        accepted_losses+=("$2")
        shift
        ;;
      --plain-imports) export FLEET_PLAIN_IMPORTS=yes ;;
      *) others+=("$1") ;;
    esac
    shift
  done
  [ -n "$version" ] || [ ${#plugins[@]} = 0 ] || die "--plugin needs --openclaw"
}

# Runs a command in a folder that is its HOME, as nobody if the caller is root: without_root FOLDER COMMAND...
#
# The command gets only the variables that say what to build and how to reach the registry.
without_root() {
  local folder=$1 name variables=() drop=()
  for name in PATH FLEET_PLAIN_IMPORTS NODE_VERSION NODE_EXTRA_CA_CERTS PIP_{INDEX_URL,CERT} \
    {http,https,no}_proxy {HTTP,HTTPS,NO}_PROXY; do
    [ -z "${!name:-}" ] || variables+=("$name=${!name}")
  done
  if [ "$(id -u)" = 0 ]; then
    chown -R -h 65534:65534 "$folder"
    drop=(setpriv --reuid=65534 --regid=65534 --clear-groups --no-new-privs)
  fi
  (cd "$folder" && umask 022 &&
    env -i "${variables[@]}" HOME="$folder" TMPDIR="$folder" "${drop[@]}" setsid --wait "${@:2}" </dev/null)
}

# Builds a runtime without root into WORK/built: build_runtime WORK NAME VERSION [PLUGIN...].
#
# The recipe is copied into WORK, because nobody may be unable to read the checkout.
build_runtime() {
  local work=$1 name=$2
  mkdir -p "$work/scripts/lib" "$work/cluster-tests" "$work/packaging/runtimes"
  cp -r "$root/scripts/lib" "$work/scripts/"
  (cd "$root" && cp -r --parents gateways crates/kernel/definition/runtimes "$work/")
  cp -r "$root/cluster-tests/gateways" "$work/cluster-tests/"
  cp -r "$root/packaging/runtimes/$name" "$work/packaging/runtimes/"
  if compgen -G "$root/packaging/runtimes/$name/*/requirements.in" >/dev/null; then
    /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || need python3-venv ensurepip
    /usr/bin/python3 -c 'import ctypes; ctypes.CDLL("libmagic.so.1")' 2>/dev/null || need libmagic1 libmagic.so.1
  else
    need npm npm
    need libatomic1 "/usr/lib/$(uname -m)-linux-gnu/libatomic.so.1"
    echo "registry=$(npm config get registry)" >"$work/.npmrc"
  fi
  without_root "$work" "$work/packaging/runtimes/$name/build" "$work/built" "${@:3}" ||
    die "$name $3 was not built; the reason stands above"
  equals_lock "$work/built" || die "the packages of $name $3 differ from its lock: check your npm registry"
  without_root "$work" chmod -R a+rX,go-w,ug-s "$work/built"
}

# Tries what `build_runtime` has built: accept_runtime WORK NAME VERSION [PLUGIN...].
#
# The recipe's program `accept` starts the runtime, and fails unless it gets an answer. It prints a line
# `NAME: effect` for each lost channel or promise, which must be in `accepted_losses`.
accept_runtime() {
  local work=$1 accept=$1/packaging/runtimes/$2/accept losses loss options=''
  [ -e "$accept" ] || return 0
  need nodejs node
  need python3 python3
  need openssl openssl
  say "trying $2 $3 in a conversation"
  losses=$(without_root "$(mktemp -d "$work/home.XXX")" timeout 15m "$accept" "$work/built" "${@:3}") ||
    die "$2 $3 does not start or does not answer; the reason stands above: choose another version"
  while read -r loss; do
    [ -n "$loss" ] || continue
    say "$2 $3 loses $loss"
    [[ " ${accepted_losses[*]} " == *" ${loss%%:*} "* ]] || options+=" --accept-loss ${loss%%:*}"
  done <<<"$losses"
  [ -z "$options" ] || die "$2 $3 loses a channel or a promise: choose another version, or add$options"
}

# Replaces the tuning of an installed nanobot, and keeps its libraries: refresh_nanobot FOLDER.
#
# The search for the fitting parts runs fetched code, so it runs without root, in a folder that links to the libraries.
refresh_nanobot() {
  local into=$1 work=${1%/*}/.${1##*/} sources=$root/gateways/nanobot/tuning lost schema channel
  ! cmp -s <(cat "$sources"/*.*) <(cat "$into"/tuning/*.*) || return 0
  say "renewing the tuning of $into"
  rm -rf "$work"
  install -D -m 644 -t "$work/tuning" "$sources"/*.*
  cp -a "$into/bin" "$into/pyvenv.cfg" "$work/"
  ln -s "$into/lib" "$work/lib"
  if ! without_root "$work" "$work/bin/python" -I -m compileall -q -d "$into/tuning" tuning ||
    ! without_root "$work" "$work/bin/python" -I -m fleet_tuning "$work"; then
    say "$into keeps its tuning, because the new one does not run there; the reason stands above"
  elif lost=$(grep -s -v -x -F -f "$work/tuning/fitting" "$into/tuning/fitting"); then
    say "$into keeps its tuning, because these parts of the new one do not fit: ${lost//$'\n'/, }"
  else
    if schema=$(without_root "$work" "$work/bin/python" -I -m fleet_schema); then
      install -m 644 <(echo "$schema") "$into/config-schema.new"
      mv -T "$into/config-schema.new" "$into/config-schema.json"
    fi
    without_root "$work" chmod -R a+rX,go-w,ug-s tuning
    chown -R -h 0:0 "$work"
    sync --file-system "$work"
    [ ! -e "$into/tuning" ] || mv -T "$into/tuning" "$work/previous"
    mv -T "$work/tuning" "$into/tuning"
    for channel in "$work"/channels/*; do
      [ ! -d "$channel" ] || install -d -m 755 "$into/channels/${channel##*/}"
    done
    sync --file-system "$into"
  fi
  rm -rf "$work"
}
