# shellcheck shell=bash
# Measures the phases of a test run. Source common.sh first, and call begin_phases once.

# Prints the seconds since the machine's start, and the seconds for which its cores have worked.
#
# The figure covers the whole machine, because nobody collects the times of killed daemons and agents.
read_clocks() {
  awk -v ticks="$(getconf CLK_TCK)" 'NR == 1 { wall = $1 }
    $1 == "cpu" { printf "%s\t%.2f", wall, ($2 + $3 + $4 + $7 + $8) / ticks }' /proc/uptime /proc/stat
}

# Empties a folder for the reports, and lets the script end with the table: begin_phases FOLDER
begin_phases() {
  reports=$1
  export FLEET_REPORTS=$1
  failed_phases=()
  rm -rf "$reports"
  mkdir -p "$reports"
  trap end_phases EXIT
  trap 'exit 130' INT
  trap 'exit 143' TERM
}

# Ends the previous phase, and begins the next one.
phase() {
  current_phase=$1
  say "$1"
  printf '%s\t%s\n' "$1" "$(read_clocks)" >>"$reports/phases.tsv"
}

# Runs a command as a phase whose failure fails the script only at its end: try_phase NAME COMMAND...
try_phase() {
  local -i status
  phase "$1"
  # Bash would ignore `set -e` in a subshell that is part of a condition.
  set +e
  (
    set -e
    "${@:2}"
  )
  status=$?
  set -e
  [ $status != 0 ] || return 0
  say "$1 failed"
  failed_phases+=("$1")
}

end_phases() {
  local status=$?
  printf 'end\t%s\n' "$(read_clocks)" >>"$reports/phases.tsv"
  python3 cluster-tests/tools/test-report.py "$reports" || true
  [ $status = 0 ] || failed_phases+=("$current_phase")
  [ ${#failed_phases[@]} -gt 0 ] || { say "passed" && exit 0; }
  say "FAILED in: ${failed_phases[*]}"
  exit $((status ? status : 1))
}
