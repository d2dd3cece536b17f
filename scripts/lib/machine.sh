# shellcheck shell=bash disable=SC2154
# Installs and upgrades fleet-cluster on this machine, for scripts/install and for the Debian packages.
#
# An upgrade has three steps:
#
# 1. The new program checks the settings, and the old one the cluster. After a failure, nothing has changed.
# 2. Each file that differs is written beside its place, synced and renamed.
# 3. The guards change their program, the daemon restarts, and the upgrade waits for the agents.
#
# If the new daemon does not come up, the previous programs return, unless the stored state has a new format.
# The same call completes an interrupted upgrade.

umask 022
config=/etc/fleet-cluster/config.toml
guards=(fleet-guard@strict.service fleet-guard@sticky.service fleet-guard@pinned.service)
units=(fleet-agents.service fleet-guard@.service fleet-cluster.service fleet-cluster-backup.{service,timer}
  fleet-cluster-page.{service,socket})
# The package runs copies of its programs, so that dpkg replaces no program before step 1.
in_use_by_package=/usr/lib/fleet-cluster/active
cgroup_drop_in=/etc/systemd/system/fleet-guard@.service.d/00-cgroup2.conf
needrestart_settings=/etc/needrestart/conf.d/fleet-cluster.conf
# shellcheck disable=SC2034 # scripts/swap writes this unit, and removal.sh reads it.
swap_unit=/etc/systemd/system/fleet-swap.service
# Exists while the daemon runs with files that were replaced.
restart_marker=/run/fleet-cluster.restart
# Holds the programs that ran before an upgrade, until the upgrade has succeeded or was undone.
previous=/usr/lib/fleet-cluster-previous
# The folder of the programs that this run installs; empty if the run only adds a runtime.
new_programs=''
ready_seconds=${FLEET_READY_SECONDS:-600}
# The release from which a running cluster can be upgraded, as OLDEST_PEER_RELEASE in crates/kernel/core/src/rules.rs.
oldest_peer=0.7.0

# A daemon that was given other settings with `systemctl edit` is checked with those settings.
if [ -d /run/systemd/system ]; then
  other_config=$(systemctl show --value -p ExecStart fleet-cluster.service |
    sed -n 's/.* --config[ =]\([^ ]*\) .*/\1/p')
  config=${other_config:-$config}
fi

has_systemd() { [ -d /run/systemd/system ]; }
has_package() { [ -e /usr/lib/fleet-cluster/scripts/lib/machine.sh ]; }
main_pid() { systemctl show --value -p MainPID "$1"; }
runs_program() { [ "/proc/$(main_pid "$1")/exe" -ef "$in_use/$2" ]; }
cgroup2_mount() { awk '$3 == "cgroup2" { print $2; exit }' /proc/self/mounts; }

# The folder of the programs that run.
in_use=/usr/local/bin
! has_package || in_use=$in_use_by_package

# Prints a text of the settings: setting KEY DEFAULT.
#
# Reads the file itself if the program is gone or refuses the file.
setting() {
  local value
  value=$({ "$in_use/fleet-cluster" run --config "$config" --print-config || cat "$config" || true; } 2>/dev/null |
    sed -n "s/^[[:space:]]*$1[[:space:]]*=[[:space:]]*[\"']\([^\"']*\)[\"'].*/\1/p")
  echo "${value:-$2}"
}

is_node() { [ -f "$(setting data_dir /var/lib/fleet-cluster)/node.json" ]; }

is_voter() { [ -d "$(setting data_dir /var/lib/fleet-cluster)/raft" ]; }
daemon_runs() { has_systemd && systemctl --quiet is-active fleet-cluster.service; }

# Succeeds if one release is older than another. A version may end with its commit, like 0.7.0+2d8ede4.
is_older() { ! printf '%s\n' "${2%%+*}" "${1%%+*}" | sort --check=quiet --version-sort; }

# Ends an upgrade before its first change: refuse_upgrade FAULT WAY_OUT.
refuse_upgrade() { die "$1. No program was replaced, and agents go on. $2, and run the same command again"; }

refuse_release() {
  refuse_upgrade "$1 runs $2" "Upgrade all nodes to $oldest_peer first, or stop all daemons to upgrade them together"
}

# Ends the script unless the cluster can work with a node of this release: check_cluster OLD_PROGRAM.
check_cluster() {
  local nodes name version status
  # The columns NAME and VERSION are the second one and the last but one.
  if ! nodes=$("$1" node list -o wide | awk 'NR > 1 && $(NF - 1) ~ /^[0-9]+\.[0-9]/ { print $2, $(NF - 1) }'); then
    daemon_runs || return 0
    refuse_upgrade "the cluster does not tell its versions" \
      "Remove the cause above, or stop all daemons to upgrade them together"
  fi
  if ! daemon_runs; then
    # The other daemons were stopped, too, and the first ones are back with the new release.
    while read -r name version; do ! is_older "$oldest_peer" "$version" || return 0; done <<<"$nodes"
  fi
  while read -r name version; do
    ! is_older "$version" "$oldest_peer" || refuse_release "node $name" "$version"
  done <<<"$nodes"
  # The exit code 6 only says that the cluster has problems.
  status=$("$1" status -o json) || [ $? = 6 ] ||
    refuse_upgrade "the cluster does not tell its settings" "Remove the cause above"
  ! grep -q '"swapBesideLimit": true' <<<"$status" ||
    refuse_upgrade "the setting swap-beside-limit is on, and without it running agents may be killed" \
      "Raise limits.memory of agents that need swap, run fleet-cluster compatibility set --swap-beside-limit false"
  ! grep -q '"FLEETS_NOT_SEPARATED"' <<<"$status" ||
    refuse_upgrade "fleets are not separated, and the new release always separates them" \
      "State open_ports for agents that serve other fleets, run fleet-cluster access separate-fleets"
}

# Prints the agents whose gateway or runner began before a time in seconds since 1970: list_outdated_agents TIME.
list_outdated_agents() {
  local agent pid age_s
  while read -r agent pid; do
    grep -qsaE 'fleet-runner|nanobot|openclaw' "/proc/$pid/cmdline" || continue
    age_s=$(ps -o etimes= -p "$pid") || continue
    [ $((EPOCHSECONDS - age_s)) -ge "$1" ] || echo "${agent/.//}"
  done < <(list_agent_processes) | sort -u
}

# Ends the script unless this node and its cluster can be upgraded while they run: check_upgrade OLD_PROGRAM.
#
# A worker has no keys with which it could ask the cluster. Its new daemon takes no lease from an older cluster.
check_upgrade() {
  local version installed outdated
  version=$("$1" --version | cut -d ' ' -f 2)
  ! is_older "$oldest_peer" "$version" || return 0
  installed=$(stat -L -c %Y "$1")
  if is_older "$version" "$oldest_peer"; then
    ! daemon_runs || refuse_release "$(uname -n)" "$version"
    installed=$EPOCHSECONDS
  fi
  ! is_voter || check_cluster "$1"
  outdated=$(list_outdated_agents "$installed" | paste -s -d ' ')
  [ -z "$outdated" ] || refuse_upgrade "these agents began before $oldest_peer was installed: $outdated" \
    "Restart them under $oldest_peer with fleet-cluster fleet restart FLEET, or stop them"
}

# Ends the script unless this machine can run a program with its settings: check_machine PROGRAM.
check_machine() {
  local program=$1 said old=$in_use/fleet-cluster
  [[ $ready_seconds =~ ^[1-9][0-9]*$ ]] ||
    die "FLEET_READY_SECONDS is '$ready_seconds': write a number of seconds, like 600"
  exec 9>/run/fleet-cluster.install
  flock --nonblock 9 || die "another installation of fleet-cluster is running: wait until it has ended"
  ! has_systemd || [ -n "$(cgroup2_mount)" ] ||
    die "no cgroup v2 is mounted: boot with systemd.unified_cgroup_hierarchy=1"
  "$program" --version >/dev/null ||
    die "the programs do not run here: build them on this release of the system, or an older one"
  said=$("$program" run --config "$config" --check-config 2>&1) || {
    printf '%s\n' "$said" >&2
    die "the new version refuses the settings of $(uname -n). No program was replaced, and agents go on. \
Correct the settings, and run the same command again"
  }
  # The package may be about to replace an installation of scripts/install.
  [ -e "$old" ] || old=/usr/local/bin/fleet-cluster
  if [ -e "$old" ] && ! cmp -s "$old" "$program" && is_node; then check_upgrade "$old"; fi
}

# Writes a file beside its place and syncs it, unless the place has that content: stage SOURCE PLACE MODE.
stage() {
  rm -f "$2.new"
  if [ ! -L "$2" ] && cmp -s "$1" "$2" && [ "$(stat -c %a "$2")" = "$3" ]; then return; fi
  { install -D -m "$3" "$1" "$2.new" && sync "$2.new"; } || {
    rm -f "$2.new"
    die "$2 could not be written, and stays as it was. Remove the cause, and run the same command again"
  }
}

# Renames a staged file to its place, if there is such a file.
publish() {
  [ -e "$1.new" ] || return 0
  mv -T "$1.new" "$1"
  sync "${1%/*}"
}

# Replaces a file so that a power cut leaves the old or the new content: put SOURCE PLACE MODE.
put() {
  stage "$@"
  publish "$2"
}

# Like `put`, for a file that the daemon reads only when it starts.
put_for_daemon() {
  stage "$@"
  [ ! -e "$2.new" ] || touch "$restart_marker"
  publish "$2"
}

# Like `put`, for a text: put_text TEXT PLACE.
put_text() {
  local file
  file=$(mktemp)
  printf '%s\n' "$1" >"$file"
  put "$file" "$2" 644
  rm "$file"
}

# Makes a symbolic link, or replaces a file by the link in one step: put_link TARGET PLACE.
put_link() {
  [ "$(readlink "$2")" != "$1" ] || return 0
  ln -sfn "$1" "$2.new"
  mv -T "$2.new" "$2"
  sync "${2%/*}"
}

# Replaces the programs by those of a folder. All are on the disk before the first one is replaced.
put_programs() {
  local program
  for program in "${programs[@]}"; do stage "$1/$program" "$in_use/$program" 755; done
  for program in "${programs[@]}"; do publish "$in_use/$program"; done
}

# Prints a line that changes before a voter stores its state by newer apply rules.
stored_format() {
  local file
  file=$(setting data_dir /var/lib/fleet-cluster)/raft/rules-raised
  if [ -e "$file" ]; then cat "$file"; else echo never; fi
}

forget_previous() { rm -rf "$previous/format" "$previous"; }

# Keeps the programs of a working daemon. The file `format` is written last, and marks the folder as complete.
#
# After an interruption the daemon is down, or runs a deleted or the new program. The folder then stays as it is.
keep_previous() {
  local daemon program format
  daemon_runs || return 0
  daemon=$(readlink "/proc/$(main_pid fleet-cluster.service)/exe") || return 0
  [ -e "$daemon" ] && ! cmp -s "$daemon" "$new_programs/fleet-cluster" || return 0
  if [ ! -e "$previous/format" ] || ! cmp -s "$daemon" "$previous/fleet-cluster"; then
    forget_previous
    mkdir "$previous"
    for program in "${programs[@]}"; do
      ln -L "${daemon%/*}/$program" "$previous/" 2>/dev/null || put "${daemon%/*}/$program" "$previous/$program" 755
    done
    sync "$previous" "${previous%/*}"
  fi
  format=$(stored_format)
  put_text "$format" "$previous/format"
}

# Like `put_programs`, and keeps the way back.
upgrade_programs() {
  new_programs=$1
  keep_previous
  put_programs "$new_programs"
}

put_machine_settings() {
  local cgroup2
  mkdir -p /etc/fleet-cluster/runtimes
  # Ubuntu restarts each service that uses an updated library, and a guard that ends takes its agents along.
  # shellcheck disable=SC2016
  put_text '$nrconf{override_rc}{qr(^fleet-(guard|agents))} = 0;' "$needrestart_settings"
  cgroup2=$(cgroup2_mount)
  if has_systemd && [ "$cgroup2" != /sys/fs/cgroup ]; then
    put_text "[Service]"$'\n'"Environment=CGROUP2=$cgroup2" "$cgroup_drop_in"
  else
    rm -f "$cgroup_drop_in"
  fi
}

# Prints the settings with one more runtime variable: with_variable FILE 'NAME = "VALUE"'.
with_variable() {
  sed '1s/^\xEF\xBB\xBF//' "$1" | awk -v entry="$2" '
    !added && /^[ \t]*\[[ \t]*runtime_variables[ \t]*\]/ { $0 = $0 "\n" entry; added = 1 }
    !added && /^[ \t]*runtime_variables\./ { $0 = $0 "\nruntime_variables." entry; added = 1 }
    !added && /^[ \t]*runtime_variables[ \t]*=/ {
      sub(/\{/, "{ " entry ($0 ~ /^[^{]*\{[ \t]*\}/ ? " " : ","))
      added = 1
    }
    { text = text $0 "\n" }
    # A new key stands first, because a table would take the key in.
    END { printf "%s%s", (added ? "" : "runtime_variables = { " entry " }\n"), text }'
}

# Adds the lines of a runtime's file `variables` to the settings. Variables that the operator has set stay.
add_runtime_variables() {
  local draft known entry own file
  file=$(readlink -m "$config")
  draft=$(mktemp)
  [ ! -e "$file" ] || cat "$file" >"$draft"
  known=$("$in_use/fleet-cluster" run --config "$draft" --print-config | sed -n '/^\[runtime_variables]/,/^$/p')
  while IFS= read -r entry; do
    if own=$(grep "^${entry%% *} = " <<<"$known"); then
      [[ $own == *'{version}'* ]] || say "$config has $own; write $entry there, and the node has all versions"
    else
      with_variable "$draft" "$entry" >"$draft.next"
      cat "$draft.next" >"$draft"
    fi
  done <"$1"
  "$in_use/fleet-cluster" run --config "$draft" --check-config 2>/dev/null ||
    die "add these to runtime_variables in $config, and run the same command again: $(paste -s -d , "$1")"
  put_for_daemon "$draft" "$file" "$(stat -c %a "$file" 2>/dev/null || echo 644)"
  rm -f "$draft" "$draft.next"
}

# Compiles a runtime for this machine, if the runtime has a script for that: build_cache FOLDER.
build_cache() {
  [ ! -x "$1/tuning/build-cache" ] || "$1/tuning/build-cache" ||
    say "warning: agents will start without a compile cache. To try again: $1/tuning/build-cache"
}

# Lets each guard take the new program. A guard keeps its process, its lease and its agents.
reload_guards() {
  local guard end=$((SECONDS + 20))
  for guard in "${guards[@]}"; do
    # A guard refuses while little of its lease is left.
    until runs_program "$guard" fleet-guard; do
      sleep 0.5
      ! runs_program "$guard" fleet-guard || break
      [ $SECONDS -lt $end ] || die "$guard does not run the new program: see journalctl -u $guard"
      systemctl reload "$guard" || true
    done
  done
}

# Ends an upgrade whose files are in place: die_installed FAULT WAY_OUT.
die_installed() {
  die "the new version is installed on $(uname -n), but $1. Upgrade no other node yet. \
$2, and then run the same command again"
}

# Prints a line like `FLEET.AGENT PID` for each process of an agent.
list_agent_processes() {
  local groups=("$(cgroup2_mount)"/{"$(setting cgroup fleet-cluster)",system.slice/fleet-agents.service})
  { find "${groups[@]}" -mindepth 3 -maxdepth 3 -name cgroup.procs -exec grep -H . {} + 2>/dev/null || true; } |
    awk -F '[/:]' '$(NF - 2) ~ /\./ { print $(NF - 2), $NF }'
}

# Remembers what runs before the first service changes.
note_agents() {
  [ -z "${guard_before:-}" ] || return 0
  guard_before=$(main_pid "${guards[0]}")
  agents_before=$(list_agent_processes)
}

# Warns if an agent has lost all its processes. The playbook stops at the words "agents ended during the upgrade".
report_ended_agents() {
  local ended
  # A guard ends together with the lease.
  if [ "$(main_pid "${guards[0]}")" != "$guard_before" ]; then
    say "warning: agents ended during the upgrade, because the node lost its lease. They start again, here or \
elsewhere. Upgrade one node at a time, and only while all voters are up"
    return
  fi
  ended=$(awk 'FILENAME != "-" { runs[$0]; next } NF { kept[$1] += ($0 in runs) }
    END { for (agent in kept) if (!kept[agent] && ++count <= 5) { sub(/\./, "/", agent); printf " %s", agent }
      if (count > 5) printf " and %d more", count - 5 }' <(list_agent_processes) - <<<"$agents_before")
  [ -z "$ended" ] || say "warning: agents ended during the upgrade:$ended. See fleet-cluster agent get"
}

# Ends a daemon that may hang. The file `stopped` tells the next run that the operator has not stopped the daemon.
kill_daemon() {
  touch "$previous/stopped"
  systemctl stop --no-block fleet-cluster.service
  systemctl kill --signal KILL fleet-cluster.service 2>/dev/null || true
  systemctl stop fleet-cluster.service
}

resume_daemon() {
  systemctl start --no-block fleet-cluster.service
  rm -f "$previous/stopped"
}

# Starts the killed daemon with the programs of a folder. Waits for nothing, because the lease is running out.
switch_programs() {
  put_programs "$1"
  systemctl reload "${guards[@]}" || true
  resume_daemon
}

# Ends an upgrade whose daemon does not come up, if possible with the previous programs: die_returning FAULT.
die_returning() {
  local fault=$1 doctor="See fleet-cluster doctor" obstacle='' package=''
  journalctl --no-pager --lines 15 --output cat --unit fleet-cluster.service >&2 || true
  { [ -n "$new_programs" ] && [ -e "$previous/format" ]; } || die_installed "$fault" "$doctor"
  # A running daemon could change the format after the comparison.
  kill_daemon
  if [ "$(stored_format)" != "$(cat "$previous/format")" ]; then
    obstacle="cannot read the state, which has a new format"
  elif ! "$previous/fleet-cluster" run --config "$config" --check-config; then
    obstacle="refuses the settings"
  fi
  if [ -n "$obstacle" ]; then
    resume_daemon
    die_installed "$fault. The previous version $obstacle" "$doctor"
  fi
  say "returning to the previous version"
  switch_programs "$previous"
  if ! timeout --foreground "$ready_seconds" systemctl start fleet-cluster.service; then
    # The other voters may have begun to write entries that only the new version can apply.
    kill_daemon
    switch_programs "$new_programs"
    die_installed "$fault. The previous version did not come up either" "$doctor"
  fi
  rm -f "$restart_marker"
  reload_guards
  restart_page
  forget_previous
  "$in_use/fleet-cluster" node wait-ready --config "$config" --timeout "$ready_seconds" ||
    say "warning: the node is not ready, for the reason above"
  report_ended_agents
  ! has_package || package=". Each call of apt install repeats the upgrade until you install a package that works"
  die "$(uname -n) has returned to $("$in_use/fleet-cluster" --version), because with the new version $fault. \
Upgrade no other node. Remove the cause that the journal shows above, and run the same command again$package"
}

# Restarts the daemon if it runs with replaced files, and waits until the daemon is back with its agents.
restart_daemon() {
  local state daemon_pid
  if ! is_node; then
    rm -f "$restart_marker"
    say "installed; next: fleet-cluster init, or the line that fleet-cluster token create --line prints"
    return
  fi
  state=$(systemctl is-active fleet-cluster.service) || true
  if [ "$state" = inactive ] && [ ! -e "$previous/stopped" ]; then
    rm -f "$restart_marker"
    say "installed, but the daemon is stopped. To start it: systemctl enable --now fleet-cluster"
    return
  fi
  note_agents
  if [ -e "$restart_marker" ] || [ "$state" != active ] || ! runs_program fleet-cluster.service fleet-cluster; then
    say "restarting the daemon while its agents go on"
    # The unit counts as started once the node holds a lease, which takes a majority of the voters.
    # Without --foreground, the wait would outlive an interrupted script and keep its lock.
    timeout --foreground "$ready_seconds" systemctl restart fleet-cluster.service ||
      die_returning "the daemon failed, or got no lease within $ready_seconds s"
  fi
  rm -f "$restart_marker" "$previous/stopped"
  daemon_pid=$(main_pid fleet-cluster.service)
  if ! "$in_use/fleet-cluster" node wait-ready --config "$config" --timeout "$ready_seconds"; then
    [ -d "/proc/$daemon_pid" ] || die_returning "the daemon ended after its start"
    report_ended_agents
    die_installed "the node is not ready, for the reason above" \
      "Mend or stop each agent that is named there, see fleet-cluster status"
  fi
  forget_previous
  report_ended_agents
  say "installed; the daemon runs with its agents"
}

# Restarts the page if it runs a replaced program. A failure must not hold up the daemon's upgrade.
restart_page() {
  local page=fleet-cluster-page.service
  [ "$(main_pid $page)" = 0 ] || runs_program $page fleet-cluster || systemctl try-restart $page ||
    say "warning: the page did not start again: see journalctl -u $page"
}

# Carries out step 3.
start_services() {
  local enabled=("${guards[@]}")
  if ! has_systemd; then
    # The image of a machine has systemd, which does not run yet.
    systemctl --quiet enable "${guards[@]}" fleet-cluster-backup.timer 2>/dev/null || true
    say "installed, but systemd does not run here: start fleet-guard and fleet-cluster run with what you have"
    return
  fi
  [ "$(readlink /etc/systemd/system/fleet-cluster-backup.timer)" = /dev/null ] ||
    enabled+=(fleet-cluster-backup.timer)
  systemctl --quiet --no-reload enable "${enabled[@]}"
  systemctl daemon-reload
  systemctl start fleet-agents.service
  systemctl start "${enabled[@]}"
  sync /etc /etc/systemd/system /etc/systemd/system/*.wants
  note_agents
  reload_guards
  restart_page
  restart_daemon
}

# Removes the units and the manual that scripts/install wrote. A unit that the operator masked stays masked.
remove_script_files() {
  local unit share=/usr/local/share
  for unit in "${units[@]}"; do
    [ -L "/etc/systemd/system/$unit" ] || rm -f "/etc/systemd/system/$unit"
  done
  rm -rf /usr/local/lib/fleet-cluster /usr/local/bin/fleet-cluster-{swap,uninstall}
  rm -f "$share"/man/man1/fleet-cluster{,-*}.1 "$share/bash-completion/completions/fleet-cluster" \
    "$share/zsh/site-functions/_fleet-cluster" "$share/fish/vendor_completions.d/fleet-cluster.fish"
}

# Replaces an installation of scripts/install by the package.
take_over_from_script() {
  local program link
  [ -e /usr/local/bin/fleet-guard ] || return 0
  # A running guard looks for its new program at the path with which the guard was started.
  for program in "${programs[@]}"; do put_link "$in_use/$program" "/usr/local/bin/$program"; done
  for link in /etc/systemd/system/*.wants/fleet-{cluster,guard@}*; do
    [[ $(readlink "$link") != /etc/* ]] || put_link "/usr/lib$(readlink "$link" | cut -c 5-)" "$link"
  done
  remove_script_files
}
