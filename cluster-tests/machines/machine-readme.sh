# shellcheck shell=bash disable=SC2154,SC2016
# The steps of cluster-tests/machines/run that type the commands of README.md.
#
# The folders /mnt/nanobot and /mnt/openclaw of a guest have the package and the package of that runtime.

provider_key=sk-key-of-the-test

# Prints the commands of a numbered step in the README's section on three machines: readme_commands NUMBER.
readme_commands() {
  awk -v wanted="$1." '
    /^## / { in_section = /three machines/ }
    /^[^ ]/ { in_step = in_section && $1 == wanted }
    !in_step { next }
    /^ *```/ { in_block = !in_block; next }
    in_block { sub(/^ */, ""); print; next }
    { count = split($0, parts, "`"); for (at = 2; at < count; at += 2) print parts[at] }
  ' "$root/README.md" | grep . || die "the README's section on three machines has no command in step $1"
}

# Installs the packages of a folder in /mnt, and forms the cluster: follow_readme FOLDER.
follow_readme() {
  local folder=$1 install create guest line
  install=$(readme_commands 1)
  create=$(readme_commands 2)
  need_blank_guests
  # shellcheck disable=SC2317
  install_by_readme() { on "$1" "cd /mnt/$folder && echo y | $install" >"$work/n$1.apt" || ! cat "$work/n$1.apt"; }
  on_all install_by_readme
  line=$(on 1 "set -e; $create" | tail -n 1)
  for guest in "${guests[@]:1}"; do inside ssh -F "$work/ssh_config" "n$guest" bash <<<"$line"; done
}

step_install() {
  follow_readme package
  create_agents
  says ' voter +active ' on "${guests[-1]}" fleet-cluster status
  touch "$work/has-cluster"
}

# Requires that a call with the route's key and with these words has reached the provider: provider_got PATTERN.
provider_got() {
  grep -q -E "\"authorization\": \"Bearer $provider_key\".*$1" "$work/provider/requests" ||
    die "no call with the key and with '$1' has reached the provider"
}

# Types the last step of the README.
create_first_agent() {
  local commands
  commands=$(readme_commands 4)
  take_context
  on_all trust_provider
  : >"$work/provider/requests"
  on 1 "echo $provider_key >key.txt; set -e -x; $commands" | tee "$work/answer"
  [ "$(tail -n 1 "$work/answer")" = recorded ] || die "the last command has not printed the provider's answer"
  provider_got hello
}

# Unpacks the package of OpenClaw onto the disk of n1, which must be off. The guest's apt then configures the package.
#
# An emulated machine is too slow to unpack 58,000 files, and to build the compile cache.
unpack_openclaw() {
  mkdir -p "$work/disk"
  unshare --mount sh -e -c 'mount -o loop "$0/n1.disk" "$0/disk"
    dpkg --root "$0/disk" --log /dev/null --force-unsafe-io --path-exclude "*/tuning/build-cache" \
      --unpack "$0"/mnt/openclaw/fleet-runtime-*.deb
    umount "$0/disk"' "$work"
}

# OpenClaw from its package answers by the README's unchanged commands, on a machine without Node.js and internet.
step_runtime() {
  # shellcheck disable=SC2034
  local memory=4G slow=$((4 * slow))
  switch_blank_guest_off
  unpack_openclaw
  boot 1
  # apt refuses to begin while an unpacked package lacks a dependency.
  on 1 'dpkg --unpack /mnt/openclaw/fleet-cluster_*.deb'
  follow_readme openclaw
  create_first_agent
  says 'drain=315000ms' cli agent logs shop/support --lines 1000 || die "the gateway would end its turns early"
  refuses 'still run openclaw' on 1 dpkg --remove "fleet-runtime-openclaw-$openclaw_version"
}
