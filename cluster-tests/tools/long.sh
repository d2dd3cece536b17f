# shellcheck shell=bash disable=SC2154
# The parts of `scripts/test --long`. Source common.sh, phases.sh and long-results.sh first.

declare -a all_parts=()
declare -A command_of=() filter_of=()
# The filterset of the slow tests that belong to the parts so far.
taken_tests='none()'

# Adds a part: part NAME COMMAND...
part() {
  all_parts+=("$1")
  command_of[$1]=${*:2}
}

# Adds a part with the slow tests that match and are in no earlier part: tests_part NAME REGEX TOOL...
tests_part() {
  filter_of[$1]="test(/$2/) & not ($taken_tests)"
  taken_tests+=" | test(/$2/)"
  part "$1" run_slow_tests "$1" "${@:3}"
}

part dependencies cluster-tests/tools/check-dependencies
part rustdoc with_compilers cargo xtask doc
part build with_compilers cargo xtask build
part without-root with_compilers test_without_root

tests_part days '^days::'
tests_part chats-nanobot '^customers::slow_nanobot' nanobot chat-servers
tests_part chats-openclaw '^customers::slow_openclaw' openclaw
tests_part chats-whatsapp '^customers::slow_whatsapp' openclaw
tests_part guests-openclaw '^customers::slow_guests_of_openclaw' openclaw
tests_part guests-nanobot '^customers::slow_guests' nanobot chat-servers
tests_part bad-day '^customers::slow_bad_day' openclaw nanobot
tests_part soak '^customers::' last-release
tests_part sick-leader '^sick_machines::.*of_the_leader$'
tests_part sick-follower '^sick_machines::.*of_a_follower$'
tests_part sick-spread '^sick_machines::.*spread'
tests_part sick-gateway '^sick_machines::' openclaw
tests_part balance '^(long::)?balance::'
tests_part upgrades '^long::(upgrade|stolen)::|^bills::.*upgrade' second-release third-release
tests_part backups '^long::backups::' backup-servers openclaw
tests_part backup-tls '^long::backup_tls::' backup-servers last-release
tests_part backup-faults '^long::backup_faults::' backup-servers
tests_part conversations '^nanobot::slow_' nanobot
tests_part gateway-benchmarks '^long::benchmarks::(starts|moves|density|nanobots)$' openclaw nanobot
tests_part benchmarks '^long::benchmarks::' etcd
tests_part gateways '^long::(hosting|moving_in|resting_gateways)::|^page::.*gateway' openclaw browser
tests_part page '^(long::)?(page|overview)::|chromium' browser monitors
tests_part phone '^phone::' openclaw nanobot browser
tests_part sleeping-bot '^long::sleeping_bot::' openclaw
tests_part domain '^long::domain::' browser
tests_part models '^(long::models|model_libraries)::' openclaw model-tools
tests_part first-bot '^first_bot::' nanobot llama.cpp smollm2
tests_part own-programs '^long::own_programs::' llama.cpp smollm2
tests_part allowed-hosts '^long::allowed_hosts::' openclaw runtimes
tests_part parity '^long::parity::' openclaw runtimes
tests_part programs '^(long::programs|long::attachments|task_commands)::' openclaw runtimes
tests_part clients '^clients::' nanobot
tests_part load '^(tasks|idle|long::many_agents|long::webhooks)::'
# This pattern matches every name, so that no slow test falls between the parts.
tests_part clusters .
part openclaw test_openclaw
part openclaw-outages cluster-tests/gateways/openclaw/play outages
part openclaw-guests cluster-tests/gateways/openclaw/play guests
part openclaw-conversations cluster-tests/gateways/openclaw/play conversations
part openclaw-features test_openclaw_features
part whatsapp-cuts cluster-tests/gateways/openclaw/play whatsapp-cuts 100

part fuzz-streams fuzz/run webhook provider output
part fuzz-files fuzz/run archive manifest
part fuzz-requests fuzz/run address json
part fuzz-bots fuzz/run bot history

part packages scripts/package --openclaw --runtime nanobot
part release cluster-tests/machines/test-release
part cargo-install cluster-tests/machines/test-cargo-install
part machines-sources cluster-tests/machines/run --guests 1 git index
part machines-tutorial cluster-tests/machines/run tutorial
part machines-sick cluster-tests/machines/run sick
part machines-domain cluster-tests/machines/run --guests 1 --slow 3 allowed-hosts setup domain
part machines-openclaw cluster-tests/machines/run --guests 1 --slow 12 runtime
part machines-12 cluster-tests/machines/run --guests 1 --slow 3 apart network limits doze task backup
part machines-13 cluster-tests/machines/run --guests 1 --slow 3 --debian 13 apart network limits doze task backup
part machines-single cluster-tests/machines/run --guests 1 --slow 3 linters script return swap page typo
part machines-playbook cluster-tests/machines/run playbook ended
part machines-release cluster-tests/machines/run release
part machines-faults cluster-tests/machines/run install reboot power-cut port clock removal

install_tool() {
  case $1 in
    last-release) cluster-tests/tools/build-release "$last_release" ;;
    second-release) cluster-tests/tools/build-release 61913fe ;;
    third-release) cluster-tests/tools/build-release a9bab24 ;;
    backup-servers) install_backup_servers ;;
    openclaw) install_openclaw "$openclaw_of_tests" && "$openclaw_of_tests/tuning/build-cache" ;;
    nanobot) install_runtimes_of_tests nanobot ;;
    runtimes) install_runtimes_of_tests "${command_line_runtimes[@]}" ;;
    chat-servers) cluster-tests/tools/install-chat-servers ;;
    etcd) need etcd-server etcd ;;
    browser) cluster-tests/tools/install-page-tools ;;
    monitors)
      need prometheus prometheus --no-install-recommends
      need tmux tmux
      ;;
    llama.cpp | smollm2) cluster-tests/tools/install-model-tool "$1" ;;
    model-tools)
      install_litellm
      cluster-tests/tools/install-model-tool libraries
      cluster-tests/tools/install-model-tool llama.cpp
      ;;
    *) die "$1 is no tool: add the tool to install_tool in cluster-tests/tools/long.sh" ;;
  esac >/dev/null
}

with_compilers() {
  scripts/setup
  "$@"
}

# Installs the tools of a part, and runs its tests: run_slow_tests PART TOOL...
run_slow_tests() {
  local tool
  # The build comes first, because the builds of releases reuse its dependencies.
  with_compilers cargo xtask build
  for tool in "${@:2}"; do install_tool "$tool"; done
  run_tests long --filterset "${filter_of[$1]}"
}

test_openclaw_features() {
  need chromium chromium
  cluster-tests/gateways/openclaw/play features
}

test_openclaw() {
  [ -n "${FLEET_BIN_DIR:-}" ] || with_compilers cargo xtask build
  FLEET_BIN_DIR=${FLEET_BIN_DIR:-$CARGO_TARGET_DIR/debug} cluster-tests/gateways/test-openclaw --long
}

# Runs the tests of plain `cargo test` as the user nobody.
#
# The tests may read every file, because the checkout and the build folder may lie in root's HOME.
test_without_root() {
  local as_nobody='["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups",
    "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]'
  cargo nextest run --workspace --features fleet-mutants/planted,fleet-sim/planted \
    --config "target.'cfg(unix)'.runner = $as_nobody" --filterset 'not package(cluster-tests)'
}

# Ends the script unless the parts give a script every word of its array: check_covered SCRIPT ARRAY
check_covered() {
  local words word
  words=$(grep -zoP "\b$2=\(\K[^)]+" "$1" | tr -d '\0') || die "$1 has no array $2: correct cluster-tests/tools/long.sh"
  for word in $words; do
    grep -qE "^$1( .*)? $word( |\$)" < <(printf '%s\n' "${command_of[@]}") ||
      die "no part runs \`$1 $word\`: add $word to a part in cluster-tests/tools/long.sh"
  done
}

# Checks the names of parts and FLEET_BIN_DIR, before anything is installed: check_long_run PART...
check_long_run() {
  local name
  for name in "$@"; do
    [[ -n $name && -n ${command_of[$name]:-} ]] || die "'$name' is no part: choose from ${all_parts[*]}"
  done
  check_covered cluster-tests/machines/run all_steps
  check_covered fuzz/run known
  [ -n "${FLEET_BIN_DIR:-}" ] || return 0
  # The run continues in the build tree, where a relative path would name another folder.
  FLEET_BIN_DIR=$(realpath -m "$FLEET_BIN_DIR")
  for name in "${programs[@]}" fleet-bench fleet-stamp; do
    [ -x "$FLEET_BIN_DIR/$name" ] ||
      die "FLEET_BIN_DIR is $FLEET_BIN_DIR, which has no $name: run cargo build --release --workspace --bins"
  done
}

# Runs parts, also after a failure, and prints the results of all parts: long_run [--continue] PART...
long_run() {
  local name commit result continues=''
  local -i began
  local -a words
  [ "$1" != --continue ] || { continues=yes && shift; }
  commit=$(tested_commit)
  for name in "$@"; do
    if [ -n "$continues" ] && has_passed "$name" "$commit"; then continue; fi
    read -r -a words <<<"${command_of[$name]}"
    began=$SECONDS
    record_result "$name" unfinished "$commit" -
    try_phase "$name" "${words[@]}"
    if [[ " ${failed_phases[*]} " == *" $name "* ]]; then result=failed; else result=passed; fi
    record_result "$name" $result "$commit" $((SECONDS - began))
  done
  print_results "$commit" "${all_parts[@]}" || true
}
