# shellcheck shell=bash disable=SC2154
# Takes fleet-cluster off this machine, for scripts/uninstall and for the Debian package. Needs machine.sh.

leaving_settings=/run/fleet-cluster.leaving.toml
leaving_drop_in=/run/systemd/system/fleet-cluster.service.d/zz-leaving.conf
# A package that refused the settings has not taken over from scripts/install.
[ -x "$in_use/fleet-cluster" ] || in_use=/usr/local/bin
# These values are read first, while the program and the data are still there.
data_dir=$(setting data_dir /var/lib/fleet-cluster)
guard_dir=$(setting guard_dir /run/fleet-guard)
cgroup=$(setting cgroup fleet-cluster)
node_name=$(sed -n 's/.*"name": *"\([^"]*\)".*/\1/p' "$data_dir/node.json" 2>/dev/null || true)

# Agents that were started before an upgrade may still be outside the group of fleet-agents.service.
has_agents() {
  grep -q -s 'populated 1' "$(cgroup2_mount)"/{"$cgroup",system.slice/fleet-agents.service}/*/*.*/cgroup.events
}

# Stops the agents with the time that their runtimes allow, and hands them over to other nodes.
#
# The daemon does so only with `on_shutdown = "stop"`, so it runs once more with that setting.
hand_agents_over() {
  local printed
  printed=$("$in_use/fleet-cluster" run --config "$config" --print-config) ||
    die "agents run here, and the daemon needs valid settings to hand them over. Nothing was removed. \
Correct the settings, and run the same command again"
  say "stopping the agents of this node, and handing them over"
  put_text "${printed/on_shutdown = \"[a-z][a-z][a-z][a-z]\"/on_shutdown = \"stop\"}" "$leaving_settings"
  put_text "[Service]"$'\n'"ExecStart="$'\n'"ExecStart=$in_use/fleet-cluster run --config $leaving_settings" \
    "$leaving_drop_in"
  systemctl daemon-reload
  timeout 60 systemctl restart fleet-cluster.service ||
    say "the node has no lease, so its agents end without a hand-over; their HOMEs stay"
  systemctl stop fleet-cluster.service
}

stop_services() {
  local unit
  if has_systemd; then
    ! has_agents || hand_agents_over
    for unit in fleet-cluster-page.{socket,service} fleet-cluster-backup.{timer,service} fleet-cluster.service \
      "${guards[@]}" fleet-agents.service; do
      [ "$(systemctl is-active "$unit")" = inactive ] || systemctl stop "$unit"
      systemctl reset-failed "$unit" 2>/dev/null || true
    done
  elif [ -n "$(find /proc -maxdepth 2 -name exe -lname "$in_use/fleet-guard*" 2>/dev/null)" ]; then
    die "fleet-guard runs without systemd: stop the daemon and the guards, and run the same command again"
  fi
  rm -f /etc/systemd/system/*.wants/{fleet-cluster{.service,-backup.timer,-page.socket},fleet-guard@*.service}
}

# Deletes the rules that keep agents from blocked addresses. The ranges are the uids of agents.
remove_routing_rules() {
  local family uids
  for family in -4 -6; do
    for uids in 1879048192-2147352575 2000000-1879048191; do
      while ip "$family" rule delete priority 1000 protocol kernel uidrange "$uids" prohibit 2>/dev/null; do :; done
    done
  done
}

# Undoes the daemon's two settings. The kernel may have merged the agents' ports with other reserved ports.
restore_network_settings() {
  local file=/proc/sys/net/ipv4/ip_local_reserved_ports own others
  own=$(cat "$data_dir/reserved-ports" 2>/dev/null) || return 0
  others=$(tr , '\n' <"$file" | awk -F - -v first="${own%-*}" -v last="${own#*-}" '
    NF && $1 < first { print $1 "-" ($NF < first ? $NF : first - 1) }
    NF && $NF > last { print ($1 > last ? $1 : last + 1) "-" $NF }' | paste -s -d ,)
  echo "$others" >"$file"
  # The value is the kernel's default, unless the machine's own settings have another one.
  echo 0 >/proc/sys/net/ipv4/tcp_orphan_retries
  [ ! -x /lib/systemd/systemd-sysctl ] || /lib/systemd/systemd-sysctl --prefix net.ipv4.tcp_orphan_retries \
    --prefix net.ipv4.ip_local_reserved_ports
  rm "$data_dir/reserved-ports"
}

remove_control_groups() {
  local mount end=$((SECONDS + 30))
  # The kernel needs a moment to end the processes of a stopped guard.
  while has_agents && [ $SECONDS -lt $end ]; do sleep 0.5; done
  while read -r mount; do
    [ ! -d "$mount/$cgroup" ] || find "$mount/$cgroup" -depth -type d -delete ||
      say "the control group $mount/$cgroup is still in use, and stays until the machine restarts"
  done < <(awk '$3 ~ /^cgroup2?$/ { print $2 }' /proc/self/mounts)
}

# Stops everything, and undoes what the installation and the daemon set. Deletes no data.
leave_machine() {
  local program
  stop_services
  [ ! -e "$swap_unit" ] || "$root/scripts/swap" off
  remove_routing_rules
  restore_network_settings
  remove_control_groups
  rm -rf "${guard_dir:?}"/{strict,sticky,pinned,cgroup} /run/fleet-secrets "$in_use_by_package" "$previous"
  rm -f "$needrestart_settings" "$cgroup_drop_in" "$restart_marker" /run/fleet-cluster.install \
    "$leaving_settings" "$leaving_drop_in" /var/lib/systemd/timers/stamp-fleet-cluster-backup.timer
  for program in "${programs[@]}"; do rm -f "/usr/local/bin/$program"{,.new}; done
  remove_script_files
  rmdir "$guard_dir" "${cgroup_drop_in%/*}" "${leaving_drop_in%/*}" /etc/fleet-cluster/runtimes /etc/fleet-cluster \
    /etc/needrestart/conf.d /etc/needrestart 2>/dev/null || true
  ! has_systemd || systemctl daemon-reload
}

data_kinds=(state homes backups settings context)

# Prints the place of a kind of data.
place_of() {
  case $1 in
    state) echo "$data_dir" ;;
    homes) echo /var/lib/fleets ;;
    backups) echo /var/backups/fleet-cluster ;;
    settings) echo /etc/fleet-cluster ;;
    context) echo "${XDG_CONFIG_HOME:-/root/.config}/fleet-cluster" ;;
  esac
}

# Names the data that is still on the machine, and the step that the cluster still needs.
report_leftovers() {
  local kind place
  for kind in "${data_kinds[@]}"; do
    place=$(place_of "$kind")
    [ -z "$(ls -A "$place" 2>/dev/null)" ] || say "kept $kind: $place"
  done
  [ -z "$node_name" ] || say "if the cluster goes on, run there: fleet-cluster node remove $node_name"
}
