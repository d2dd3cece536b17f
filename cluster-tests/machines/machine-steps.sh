# shellcheck shell=bash disable=SC2154,SC2016
# The steps of cluster-tests/machines/run. Each step sets up the state that it needs, so that it can run alone.
#
# Guests find these folders in /mnt: `package` (the output of scripts/package), `archive` (its archive,
# unpacked), `newer` (a later package with other programs), `broken` (programs and a package whose daemon fails)
# and `release` (the archive of the last release). The other files machine-*.sh have further steps.

apt_install='apt-get install --yes'
settings=/etc/fleet-cluster/config.toml
all_data=state,homes,backups,settings,context
# The agent prints what it saved when it was stopped the last time.
saver='trap "echo bye >>saved; exit" TERM; echo up $(cat saved 2>/dev/null); sleep 1000000 & wait'

# Runs the command line on the operator's machine, which is much faster than on a guest.
cli() { inside "$built/fleet-cluster" --context "$work/context.json" --connect-timeout 60 "$@"; }

# Prints a command's standard error and then its standard output, because ssh can mix the two within a line.
output_of() {
  local output status=0
  { output=$("$@") || status=$?; } 2>&1
  printf '%s\n' "$output"
  return $status
}

# Succeeds if the output of a command has a line that matches: says PATTERN COMMAND...
says() {
  local output
  output=$(output_of "${@:2}") || true
  grep -q -E -- "$1" <<<"$output" || { printf '%s\n' "$output" >&2 && false; }
}

# Requires that a command fails, and names the reason: refuses PATTERN COMMAND...
refuses() {
  local output
  if output=$(output_of "${@:2}"); then die "'${*:2}' succeeded: $output"; fi
  grep -q -E -- "$1" <<<"$output" || die "'${*:2}' failed without saying '$1': $output"
}

has_new_line() {
  local line
  line=$(cli agent logs "$1" --lines 1) && [ "$line" != "$2" ]
}

is_quiet_about() {
  local output
  output=$(cli status 2>&1) || [ $? = 6 ] || return 1
  ! grep -E "$1" <<<"$output"
}

# Succeeds if each guest has one line that matches: each_guest_is PATTERN COMMAND...
each_guest_is() {
  local output
  output=$("${@:2}") && echo "$output" && [ "$(grep -c -E "$1" <<<"$output")" = ${#guests[@]} ]
}

await_cluster() {
  await 90 "not all nodes are active" each_guest_is ' voter +active ' cli node list
  await 90 "not all agents are ready" each_guest_is '^f/a[0-9] +ready ' cli agent list
}

agent_processes() {
  local guest
  for guest in "${guests[@]}"; do echo "n$guest:" "$(on "$guest" "pgrep -f '^sleep 1000000$'")"; done
}

keeps_processes() {
  local now
  now=$(agent_processes)
  [[ $1 == *': '[0-9]* && $now = "$1" ]] || die "agents were started again: they were $1, and are $now"
}

# Prints the identity of the installed files and the process of the daemon.
installation_of() {
  on "$1" "stat -L -c '%n %i %Y' /usr/local/bin/fleet-* /usr/lib/fleet-cluster/active/* \
    /etc/systemd/system/fleet-* 2>/dev/null; systemctl show -p MainPID fleet-cluster"
}

guest_of() { cli agent list | awk -v agent="$1" '$1 == agent { print substr($3, 2) }'; }

# Takes the operator's context, and waits for all nodes.
take_context() {
  (umask 077 && on 1 cat .config/fleet-cluster/context.json >"$work/context.json")
  await 90 "not all nodes are active" each_guest_is ' voter +active ' cli node list
}

# Gives each node an agent.
create_agents() {
  local guest
  take_context
  on 1 fleet-cluster fleet create f
  for guest in "${guests[@]}"; do
    on 1 "fleet-cluster agent create f/a$guest --runtime exec --request-memory 16M --no-wait -- sh -c '$saver'"
  done
  await_cluster
}

wipe() { on "$1" "[ ! -e /etc/needrestart/conf.d/fleet-cluster.conf ] || /mnt/archive/scripts/uninstall --delete $all_data"; }

need_blank_guests() {
  rm -f "$work/has-cluster"
  on_all wipe
}

# Prepares n1 for changes that the host makes to its disk.
switch_blank_guest_off() {
  ! is_off 1 || return 0
  need_blank_guests
  on 1 sync
  cut_power 1
}

need_cluster() { [ -e "$work/has-cluster" ] || step_install; }

install_package() { on "$1" "$apt_install /mnt/package/fleet-cluster_*.deb" >/dev/null; }
install_newer() { on "$1" "$apt_install /mnt/newer/fleet-cluster_*.deb" >/dev/null; }
install_release() { on "$1" /mnt/release/scripts/install; }

# Requires that an upgrade with a mistake in the settings changes nothing: refuses_typo N COMMAND.
refuses_typo() {
  local before
  before=$(installation_of "$1")
  on "$1" "touch $settings && cp $settings /root/good.toml && echo 'certficate = 1' >>$settings"
  refuses certficate on "$1" "$2"
  [ "$(installation_of "$1")" = "$before" ] || die "the refused upgrade replaced a file or restarted the daemon"
  on "$1" "cp /root/good.toml $settings"
}

has_nothing_left() {
  local left
  left=$(on "$1" "find /usr /etc /opt /run /sys/fs/cgroup -name '*fleet-*' -o -name 'openclaw*' \
      | grep -v -E '^/etc/fleet-cluster|^/run/systemd/'
    systemctl list-units --all --plain --no-legend 'fleet-*'; pgrep -a -f '^sleep 1000000$|^/usr.*/fleet-'
    ip -4 rule | grep uidrange; ip -6 rule | grep uidrange
    grep -H -v -x -e 0 -e '' -e 8080 /proc/sys/net/ipv4/{tcp_orphan_retries,ip_local_reserved_ports}; true")
  [ -z "$left" ] || die "the removal left on n$1: $left"
}

step_linters() {
  need lintian lintian --no-install-recommends
  need ansible-lint ansible-lint --no-install-recommends
  lintian --allow-root --fail-on error --tag-display-limit 3 "$work"/mnt/package/fleet-cluster_*.deb
  (cd "$root/examples/ansible" && XDG_CACHE_HOME=$work ansible-lint --offline --strict cluster.yml </dev/null 2>&1 | cat)
}

# The archive: a power cut right after scripts/install, under a strict umask.
step_script() {
  local before
  need_blank_guests
  on 1 "umask 077; /mnt/archive/scripts/install"
  cut_power 1
  boot 1 "$([ ${#guests[@]} = 1 ] || on 2 date -u +%FT%T)"
  on_all set_clock
  on 1 "cd /mnt/archive; for file in bin/*; do cmp \$file /usr/local/\$file || exit; done
    for file in scripts/systemd/*; do cmp \$file /etc/systemd/system/\${file##*/} || exit; done"
  await 60 "the guards do not run" on 1 systemctl is-active fleet-guard@strict
  on 1 fleet-cluster init
  before=$(installation_of 1)
  on 1 /mnt/archive/scripts/install
  [ "$(installation_of 1)" = "$before" ] || die "a second installation replaced a file or restarted the daemon"
  on 1 fleet-cluster-uninstall --delete "$all_data"
  has_nothing_left 1
}

form_release_cluster() {
  local guest
  need_blank_guests
  on_all install_release
  on 1 fleet-cluster init --advertise 192.0.2.1
  for guest in "${guests[@]:1}"; do
    on 1 fleet-cluster token create --quiet | inside ssh -F "$work/ssh_config" "n$guest" \
      fleet-cluster join 192.0.2.1 --advertise "192.0.2.$guest" --token-file -
  done
  create_agents
}

# A cluster of the last release is upgraded node by node, and the package takes over.
step_release() {
  local guest last=${guests[-1]} before
  form_release_cluster
  before=$(agent_processes)
  refuses_typo "$last" /mnt/archive/scripts/install
  refuses_typo 1 "$apt_install /mnt/package/fleet-cluster_*.deb"
  [ "$last" = 1 ] || on "$last" /mnt/archive/scripts/install
  for guest in "${guests[@]}"; do
    install_package "$guest"
    on "$guest" 'for unit in fleet-cluster fleet-guard@{strict,sticky,pinned}; do
      readlink /proc/$(systemctl show --value -p MainPID $unit)/exe | grep -q "^/usr/lib/fleet-cluster/active/[a-z-]*$" &&
      systemctl show -p FragmentPath $unit | grep -q /lib/ && systemctl -q is-enabled $unit || exit; done' ||
      die "the package has not taken over on n$guest"
  done
  keeps_processes "$before"
  refuses 'has the Debian package' on 1 /mnt/archive/scripts/install
  await_cluster
  touch "$work/has-cluster"
}

# Requires that an upgrade of n1 fails, and leaves the daemon and the guards of the last release: returns COMMAND.
returns() {
  refuses 'n1 has returned to' on 1 "$1"
  on 1 'for unit in fleet-cluster fleet-guard@{strict,sticky,pinned}; do
    cmp /proc/$(systemctl show --value -p MainPID $unit)/exe /mnt/release/bin/${unit%@*} || exit; done' ||
    die "n1 does not run the last release"
  await_cluster
}

# A node whose new daemon fails returns to the last release, unless its state has a new format.
step_return() {
  local script='env FLEET_BIN_DIR=/mnt/broken/bin /mnt/archive/scripts/install'
  local guest package="$apt_install /mnt/broken/fleet-cluster_*.deb"
  form_release_cluster
  say "the new daemon hangs, and the script is killed"
  on 1 'echo "kill -KILL -\$(cat /run/installer); sleep 9999" >/root/fault'
  refuses 'restarting the daemon' on 1 "setsid --fork --wait sh -c 'echo \$\$ >/run/installer; exec $script'"
  on 1 'echo sleep 1 >/root/fault'
  returns "$script"
  say "the daemon of the package fails"
  returns "$package"
  say "the daemon of the package fails after a change of the format"
  on 1 'echo "echo 99 1 >/var/lib/fleet-cluster/raft/rules-raised; sleep 5" >/root/fault'
  refuses 'which has a new format' on 1 "$package"
  on 1 'cmp /usr/lib/fleet-cluster/{bin,active}/fleet-cluster'
  for guest in "${guests[@]}"; do install_package "$guest"; done
  on 1 '[ ! -e /usr/lib/fleet-cluster-previous ]' || die "the upgrade has left the previous programs"
  await_cluster
  touch "$work/has-cluster"
}

# Runs the playbook with the packages of a folder, and prints its report.
play() {
  local names=("${guests[@]/#/n}")
  printf '%s\n' '[fleet_cluster]' "${names[@]}" >"$work/inventory.ini"
  ANSIBLE_SSH_ARGS="-F $work/ssh_config" ANSIBLE_PIPELINING=1 ANSIBLE_TIMEOUT=120 \
    ANSIBLE_HOME=$work/ansible LC_ALL=C.UTF-8 inside ansible-playbook -u root -i "$work/inventory.ini" \
    -e "fleet_packages=$work/mnt/$1" -e ansible_python_interpreter=/usr/bin/python3 \
    "$root/examples/ansible/cluster.yml" </dev/null 2>&1 | tee >(cat >&2)
}

step_playbook() {
  local before
  need ansible-core ansible-playbook --no-install-recommends
  need_blank_guests
  play package >/dev/null
  create_agents
  before=$(agent_processes)
  play newer >/dev/null
  on "${guests[-1]}" 'dpkg-query --show fleet-cluster | grep -q +newer' || die "the playbook has not upgraded"
  each_guest_is 'changed=0 .*failed=0' play newer >/dev/null || die "the second run of the playbook changed something"
  keeps_processes "$before"
  touch "$work/has-cluster"
}

# The playbook stops at a node whose agent has ended, and goes on in its next run.
step_ended() {
  local drop_in=/run/systemd/system/fleet-cluster.service.d/end.conf pids
  need ansible-core ansible-playbook --no-install-recommends
  ! on 1 'dpkg-query --show fleet-cluster | grep -q +newer' || rm -f "$work/has-cluster"
  need_cluster
  pids=$(on 1 "pgrep -d ' ' -f '^sleep 1000000$'") || die "n1 has no agent"
  on 1 "mkdir -p ${drop_in%/*} && printf '[Service]\nExecStartPre=-/bin/kill $pids\n' >$drop_in"
  refuses 'agents ended during the upgrade.*run the playbook again' play newer
  on 1 "rm -r ${drop_in%/*} && systemctl daemon-reload"
  [ ${#guests[@]} = 1 ] || on 2 '! dpkg-query --show fleet-cluster | grep +newer' || die "the playbook went on"
  play newer >/dev/null
}

step_limits() {
  local guest before node
  need_cluster
  # Nothing leaves a guest by this interface, so a connection that is not refused waits in vain.
  for guest in "${guests[@]}"; do
    on "$guest" "ip link add blocked up type dummy && ip address add 198.51.100.1/24 dev blocked &&
      echo 'blocked_addresses = [\"198.51.100.2\"]' >>$settings && systemctl restart fleet-cluster"
  done
  create() { cli agent create "f/$1" --runtime exec --request-memory 16M --no-wait "${@:2}"; }
  create greedy --memory 64M -- python3 -c $'b = bytearray()\nwhile True: b += bytes(1 << 20)'
  await 60 "no end for want of memory" says 'its memory limit is reached' cli agent get f/greedy
  cli agent delete f/greedy
  create careful --memory 64M -- sh -c 'python3 -c "import time; time.sleep(2); bytes([1]) * (99 << 20)"
    echo tool ended with $?; exec sleep infinity'
  await 60 "an agent does not outlive its greedy tool" says 'tool ended with 137' cli agent logs f/careful
  cli agent delete f/careful
  create busy --cpus 0.2 -- sh -c 'while :; do :; done'
  await 60 "f/busy does not start" says '^f/busy +ready' cli agent list
  node=$(cli agent list | awk '$1 == "f/busy" { print $3 }')
  await 60 "f/busy is not held back" says 'nr_throttled [1-9]' \
    on "${node#n}" "find /sys/fs/cgroup -path '*/f.busy/cpu.stat' -exec cat {} +"
  cli agent delete f/busy
  create curious -- bash -c 'while :; do
    if timeout 20 bash -c ": </dev/tcp/198.51.100.2/80" 2>/dev/null; then echo got there
    elif [ $? = 124 ]; then echo waited in vain
    else echo refused $SECONDS
    fi; sleep 1; done'
  await 60 "f/curious says nothing" says refused cli agent logs f/curious
  for guest in "${guests[@]}"; do on "$guest" systemctl restart systemd-networkd; done
  before=$(cli agent logs f/curious --lines 1)
  await 60 "f/curious says nothing more" has_new_line f/curious "$before"
  ! cli agent logs f/curious | grep -v refused || die "an agent reaches a blocked address"
  cli agent delete f/curious
  for guest in "${guests[@]}"; do on "$guest" "ip link delete blocked && sed -i /^blocked_addresses/d $settings"; done
}

# Gives a guest encrypted swap, and so little memory for agents that the node uses the swap.
add_swap() {
  on "$1" "touch $settings && { [ -e /root/roomy.toml ] || cp $settings /root/roomy.toml; } &&
    printf 'memory_bytes = \"100M\"\ntimers = { idle_after_ms = 2000 }\n' | cat - /root/roomy.toml >$settings &&
    fleet-cluster-swap on 256M"
}

remove_swap() { on "$1" "mv /root/roomy.toml $settings && fleet-cluster-swap off && [ ! -e /var/lib/fleet-swap ]"; }

has_encrypted_marker() {
  on "$1" "grep -q -a markermarker /dev/mapper/fleet-swap && ! grep -q -a markermarker /var/lib/fleet-swap" ||
    die "the disk has the agent's memory in plain text, or the swap lacks it"
}

# Idle agents give their memory to encrypted swap, under control groups of version 2.
step_swap() {
  local guest node group pid
  local hoard=$'import os, time\nkept = b"fleet-" + b"marker" * (10 << 20)\nprint("up", flush=True)\ntime.sleep(1e6)'
  need_cluster
  refuses 'is not empty' on 1 fleet-cluster-swap on /dev/vdb
  refuses 'would leave less' on 1 fleet-cluster-swap on 9T
  for guest in "${guests[@]}"; do
    add_swap "$guest"
    on "$guest" fleet-cluster-swap on 256M
  done
  await_cluster
  cli agent create f/hoard --runtime exec --idle sleep --memory 200M --request-memory 128M \
    --request-resting-memory 16M --allow-overcommit --no-wait -- python3 -c "$hoard"
  cli agent create f/firm --runtime exec --memory 200M --allow-overcommit --no-wait -- python3 -c "$hoard"
  await 120 "f/hoard does not sleep" says 'rest +asleep' cli agent get f/hoard
  node=$(cli agent list | awk '$1 == "f/hoard" { print $3 }')
  guest=${node#n}
  # The guest's own agents need not fill its share of memory.
  [ ${#guests[@]} = 1 ] || cli agent move f/firm --to "$node" || true
  await 120 "f/hoard keeps its memory" says 'uses +[0-9.]+[KM] of memory and [5-9][0-9.]+M in swap' \
    cli agent get f/hoard
  group=$(on "$guest" "find /sys/fs/cgroup -name f.hoard")
  [ "$(on "$guest" cat "$group/memory.swap.max")" = $((400 << 20)) ] || die "the swap of f/hoard has no limit"
  ! says 'in swap' cli agent get f/firm 2>/dev/null || die "an agent that stays has lost memory"
  has_encrypted_marker "$guest"
  pid=$(on "$guest" cat "$group/cgroup.procs")
  on "$guest" "systemctl restart fleet-cluster && grep -q 'frozen 1' $group/cgroup.events" ||
    die "a new daemon woke f/hoard"
  await 60 "f/hoard does not wake" cli agent exec f/hoard -- true
  on "$guest" grep -q -x "$pid" "$group/cgroup.procs" || die "f/hoard was started again"
  cli agent delete f/hoard f/firm

  cut_power "$guest"
  boot "$guest" "$([ ${#guests[@]} = 1 ] || on $((guest % 3 + 1)) date -u +%FT%T)"
  on_all set_clock
  await_cluster
  await 60 "the swap is gone after a power cut" says ' of 25[0-9.]+M ' cli node get "$node"
  on "$guest" "fallocate -l 16M /plain && chmod 600 /plain && mkswap /plain >/dev/null && swapon /plain"
  await 60 "unencrypted swap is no problem" says 'its swap /plain is not encrypted.*SWAP_LOST' cli status
  refuses 'to /plain, which is not encrypted' on "$guest" fleet-cluster-swap on 256MiB
  on "$guest" "swapoff /plain && rm /plain && fleet-cluster-swap off && modprobe scsi_debug dev_size_mb=64 num_parts=1"
  await 30 "the emulated disk has no partition" on "$guest" 'ls /dev/disk/by-id/*-part1'
  refuses 'is not empty' on "$guest" fleet-cluster-swap on /dev/sda
  on "$guest" "fleet-cluster-swap on /dev/sda1 && fleet-cluster-swap on /dev/sda1 && grep -q dm- /proc/swaps"
  for guest in "${guests[@]}"; do remove_swap "$guest"; done
  await_cluster
}

# The units of the page work as the guide says, and the page runs without root.
step_page() {
  need_cluster
  on 1 'set -e
    fleet-cluster access grant page --role viewer --fleet no-fleet --for forever --save /etc/fleet-cluster/page.json
    echo URL=https://bots.example.com >/etc/fleet-cluster/page.env
    systemctl enable --now fleet-cluster-page.socket
    token=$(fleet-cluster access grant maria --role owner --fleet f --token)
    exec 3<>/dev/tcp/127.0.0.1/7480
    printf "GET /data/fleet/fleets/f HTTP/1.0\r\nHost: bots.example.com\r\nCookie: __Host-fleet=$token\r\n\r\n" >&3
    timeout 60 grep -q fleets/f/agents/ <&3
    [ $(ps -o uid= -p $(systemctl show --value -p MainPID fleet-cluster-page)) != 0 ]'
}

# An upgrade from package to package stops at a mistake in the settings, and works after the correction.
step_typo() {
  local before
  need_cluster
  before=$(agent_processes)
  refuses_typo 1 "$apt_install --reinstall /mnt/newer/fleet-cluster_*.deb"
  install_newer 1
  on 1 'cmp /usr/lib/fleet-cluster/{bin,active}/fleet-cluster &&
    [ /proc/$(systemctl show --value -p MainPID fleet-cluster)/exe -ef /usr/bin/fleet-cluster ]'
  keeps_processes "$before"
}

# An agent of the rebooted machine goes on with the file that it saved on SIGTERM.
step_reboot() {
  local agent node guest other=1
  need_cluster
  read -r agent node < <(cli agent list | awk '$1 ~ /^f\/a/ { print $1, $3 }' | sort -k 2 | tail -n 1)
  guest=${node#n}
  [ "$guest" != 1 ] || other=2
  on "$guest" systemctl reboot || true
  await 180 "$node did not shut down" is_off "$guest"
  disconnect "$guest"
  [ ${#guests[@]} = 1 ] || await 60 "$agent has not moved with its file" says '^up bye' cli agent logs "$agent"
  boot "$guest" "$([ ${#guests[@]} = 1 ] || on "$other" date -u +%FT%T)"
  on_all set_clock
  await_cluster
  await 60 "$agent lacks its file" says '^up bye' cli agent logs "$agent"
  await 60 "a unit failed" says '^running' on "$guest" systemctl is-system-running
}

# All machines lose their power right after an upgrade of one of them.
step_power-cut() {
  local guest
  need_cluster
  on "${guests[-1]}" "$apt_install --reinstall /mnt/newer/fleet-cluster_*.deb" >/dev/null
  on_all cut_power
  on_all boot
  on_all set_clock
  await_cluster
  for guest in "${guests[@]}"; do
    on "$guest" 'diff -r /usr/lib/fleet-cluster/{bin,active} && [ -z "$(dpkg --audit)" ]' ||
      die "the installation on n$guest is damaged"
    await 60 "a unit failed" says '^running' on "$guest" systemctl is-system-running
  done
}

step_port() {
  need_cluster
  on 3 "nft 'add table inet test; add chain inet test in { type filter hook input priority 0; };
    add rule inet test in iifname != lo tcp dport 7400 drop'"
  await 120 "status does not name the port" says 'cannot reach .*n3.*:7400' cli status
  on 3 nft delete table inet test
  await 120 "status still names the port" is_quiet_about 'cannot reach'
}

# Prints the warnings of all daemons.
warnings() {
  local guest
  for guest in "${guests[@]}"; do on "$guest" journalctl --priority warning --unit fleet-cluster; done
}

step_clock() {
  need_cluster
  on 3 "date --set '+1 hour'" >/dev/null
  await 120 "status does not name the clock" says 'clock of .*n3' cli status
  says 'clock of a node differs node=n3' warnings || die "the journal has no warning that names n3"
  [[ $(warnings) != *'this node is ready'* ]] || die "the journal shows good news as a warning"
  set_clock 3
  await 120 "status still names the clock" is_quiet_about 'clock of'
}

step_removal() {
  local last=${guests[-1]} guest
  need_cluster
  rm "$work/has-cluster"
  refuses 'no kind of data' on "$last" fleet-cluster-uninstall --delete everything
  for guest in "${guests[@]}"; do
    on "$guest" 'file=/proc/sys/net/ipv4/ip_local_reserved_ports; echo "8080,$(cat $file)" >$file'
  done
  on "$last" "fleet-cluster agent create f/last --runtime exec --request-memory 16M -- sh -c '$saver'"
  guest=$(guest_of f/last)
  says 'kept homes' on "$guest" apt-get purge --yes fleet-cluster
  has_nothing_left "$guest"
  on "$guest" 'test -s /var/lib/fleet-cluster/node.json && find /var/lib/fleets -path "*last*" -name saved | grep -q .' ||
    die "the purge deleted data, or did not let the agent save its file"
  [ ${#guests[@]} = 1 ] || await 60 "f/last has not moved with its file" says '^up bye' cli agent logs f/last
  on_all remove_everything
}

remove_everything() {
  on "$1" "\$(command -v fleet-cluster-uninstall || echo /mnt/archive/scripts/uninstall) --delete $all_data"
  has_nothing_left "$1"
  on "$1" 'grep -q -x 8080 /proc/sys/net/ipv4/ip_local_reserved_ports' || die "the reserved port of another program is gone"
  [ -z "$(on "$1" "find /etc /var/lib /var/backups /root -maxdepth 2 -name 'fleet*' -not -path '/var/lib/dpkg/*'")" ] ||
    die "data is left on n$1"
}
