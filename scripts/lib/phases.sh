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

# Runs tests, and keeps nextest's JUnit file for the table: run_tests PROFILE [OPTION...]
run_tests() {
  local junit=target/nextest/$1/junit.xml status=0
  rm -f "$junit"
  cargo xtask test --profile "$@" || status=$?
  [ ! -f "$junit" ] || mv "$junit" "$reports/${current_phase// /-}.xml"
  return $status
}

end_phases() {
  local status=$?
  printf 'end\t%s\n' "$(read_clocks)" >>"$reports/phases.tsv"
  python3 scripts/lib/test-report.py "$reports" || true
  if [ $status = 0 ]; then say "passed"; else say "FAILED in the phase \"$current_phase\""; fi
  exit $status
}
