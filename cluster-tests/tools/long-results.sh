# shellcheck shell=bash disable=SC2154
# Remembers on which commit each part of `scripts/test --long` has passed. Source common.sh first.

# Each line has a part, its result, the tested commit, the date and the seconds. The last line of a part counts.
results_file=$build_home/long-results.tsv

# Prints the commit under test, with a suffix if the files or the programs are not those of the commit.
tested_commit() {
  local commit version
  commit=$(git rev-parse --short=8 HEAD)
  [ -z "$(git --no-optional-locks status --porcelain)" ] || commit+=+edits
  if [ -n "${FLEET_BIN_DIR:-}" ]; then
    version=$("$FLEET_BIN_DIR/fleet-cluster" --version)
    git diff --quiet "${version#*+}" HEAD -- "${code_paths[@]}" 2>/dev/null || commit+=+other-programs
  fi
  echo "$commit"
}

# Adds a line to the results: record_result PART RESULT COMMIT SECONDS
record_result() { printf '%s\t%s\t%s\t%s\t%s\n' "$1" "$2" "$3" "$(date +%F)" "$4" >>"$results_file"; }

last_result() { { grep -s "^$1"$'\t' "$results_file" || true; } | tail -n 1; }

# Succeeds if the last run of a part has passed on a commit: has_passed PART COMMIT
#
# A commit with a suffix never counts, because two runs with edits may have tested different files.
has_passed() { [[ $2 != *+* && $(last_result "$1" | cut -f 2,3) == passed$'\t'"$2" ]]; }

# Prints the last result of each part, and fails unless all have passed on a commit: print_results COMMIT PART...
print_results() {
  local name result commit day seconds
  local -i passed=0
  printf '%-24s %-11s %-10s %7s  %s\n' PART RESULT DATE SECONDS COMMIT
  for name in "${@:2}"; do
    IFS=$'\t' read -r _ result commit day seconds <<<"$(last_result "$name")"
    printf '%-24s %-11s %-10s %7s  %s\n' "$name" "${result:-never run}" "${day:--}" "${seconds:--}" "${commit:--}"
    ! has_passed "$name" "$1" || passed+=1
  done
  echo "$passed of $(($# - 1)) parts have passed on $1"
  [ $passed = $(($# - 1)) ]
}
