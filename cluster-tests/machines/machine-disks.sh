# shellcheck shell=bash disable=SC2154,SC2016
# The steps of cluster-tests/machines/run for encrypted disks. Each guest has the empty disk /dev/vdc.
#
# n1 is the only voter and also the key server, which saves a third machine. Only n2 boots again.

# Prints the blocks of commands in a section of the guide: encryption_commands HEADING.
encryption_commands() {
  awk -v wanted="## $1" '
    /^## / { in_section = $0 == wanted }
    /^```/ { in_block = $0 == "```sh"; next }
    in_section && in_block
  ' "$root/docs/guides/encryption.md" | grep . || die "the guide on encryption has no command below '$1'"
}

# Types the guide's commands for a node, with the values of these machines. Needs `thumbprint`.
encrypt_disk() {
  local heading commands=''
  for heading in 'Encrypt the disk' 'Mount the folders' 'Refuse plain disks'; do
    commands+=$(encryption_commands "$heading")$'\n'
  done
  on "$1" "set -e; $(sed "s|/dev/sdb|/dev/vdc|; s|10.80.0.9|192.0.2.1|; s|PASTE_IT_HERE|$thumbprint|" <<<"$commands")"
  on "$1" /mnt/archive/scripts/install
}

has_encrypted_folders() { [ "$(cli node get "n$1" | grep -c -E '^/var/lib/fleet[-a-z]+ +encrypted$')" = 2 ]; }

# Succeeds if the diary runs on a guest, and has a word: diary_has N WORD.
diary_has() { says "^f/diary +ready +n$1 " cli agent list && says "$2" cli agent exec -n f/diary -- cat diary; }

# Boots n2 while the key server is down, and requires that nothing begins in the empty mount points.
boot_without_key() {
  local fault='/var/lib/fleet-cluster is not encrypted, because the disk vda.*/var/lib/fleets is not encrypted'
  boot 2 "$(on 1 date -u +%FT%T)"
  set_clock 2
  await 90 "n2 does not ask for its key" on 2 'ls /run/systemd/ask-password/ask.*'
  refuses "$fault" on 2 fleet-cluster run
  refuses "$fault" on 2 fleet-cluster init --skip-checks
  refuses 'blocks +dm-crypt +/var/lib/fleets is not encrypted' on 2 fleet-cluster doctor
  says '^inactive' on 2 systemctl is-active fleet-cluster || die "the daemon of n2 does not wait for its disk"
  [ -z "$(on 2 find /var/lib/fleet-cluster /var/lib/fleets -mindepth 1)" ] || die "n2 has written to its plain disk"
  says ' n2 +worker +fenced' cli node list || die "n2 is not down"
  says '=infinity' on 2 systemctl show -p JobRunningTimeoutUSec dev-mapper-fleet.device ||
    die "n2 would give up on its key"
}

# The guide's commands keep a guest's words off the raw disks. A node without its key stays down.
step_encryption() {
  local thumbprint guest word=rhubarb$SRANDOM control=control$SRANDOM
  thumbprint=$(on 1 "set -e; $(encryption_commands 'Set up the key server')" | tail -n 1)
  on_all encrypt_disk
  on 1 fleet-cluster init --context /encrypted/context.json
  (umask 077 && on 1 cat /encrypted/context.json >"$work/context.json")
  cli token create --role worker --quiet | inside ssh -F "$work/ssh_config" n2 fleet-cluster join 192.0.2.1 --token-file -
  for guest in "${guests[@]}"; do
    await 90 "the folders of n$guest are not encrypted" has_encrypted_folders "$guest"
  done
  says 'ok +dm-crypt +/var/lib/fleets is encrypted' on 2 fleet-cluster doctor || die "doctor doubts the encryption"
  cli placement set --rebalance false
  cli fleet create f
  cli node cordon n1
  create_small f/diary command --allow-overcommit -- tee -a diary
  cli node uncordon n1
  says "$word-first" cli agent send f/diary "$word-first"
  diary_has 2 "$word-first"
  await 90 "n1 has no copy of the diary" on 1 'grep -r -q rhubarb /var/lib/fleets/.homes'

  say "n2 boots while the key server is down"
  on 1 systemctl stop tangd.socket
  on 2 sync
  cut_power 2
  await 180 "the diary does not continue on n1" diary_has 1 "$word-first"
  boot_without_key
  says "$word-second" cli agent send f/diary "$word-second"

  say "the key server returns"
  on 1 systemctl start tangd.socket
  await 180 "n2 does not return" says ' n2 +worker +active' cli node list
  cli node uncordon n2
  cli agent move f/diary --to n2 --no-wait
  await 180 "the diary does not return to n2" diary_has 2 "$word-second"
  says "$word-third" cli agent send f/diary "$word-third"
  on 1 systemctl start fleet-cluster-backup

  for guest in "${guests[@]}"; do
    on "$guest" "echo $control >/root/control && sync"
    grep -q -F "$control" "$work/n$guest.disk" || die "the search misses a word on the plain disk of n$guest"
    ! grep -l -F "$word" "$work/n$guest".{disk,spare} || die "a raw disk of n$guest has a guest's word"
  done
}

# The real kernel gives the verdicts that the unit test expects of the recording.
step_stacks() {
  local line folder said expected
  upload 1 stack-disks <"$root/cluster-tests/machines/stack-disks"
  on 1 bash stack-disks >"$work/disks.txt"
  while read -r line; do
    folder=${line% is *}
    case ${line#* is } in
      encrypted) expected=" $folder is encrypted" ;;
      plain*) expected=" $folder is not encrypted" ;;
      *) expected=" $folder is not known to be encrypted" ;;
    esac
    said=$(on 1 "echo 'data_dir = \"$folder\"' >stack.toml; /mnt/archive/bin/fleet-cluster doctor --config stack.toml") || true
    [[ $said == *"$expected"* ]] || die "doctor does not say '$expected': $said"
  done < <(sed -n 's/^? //p' "$root/crates/kernel/process/fixtures/disks.txt")
}
