# shellcheck shell=bash disable=SC2154
# Virtual Debian machines for cluster-tests/machines/run.
#
# Guest N has the name nN and the address 192.0.2.N. All guests share a bridge in a network namespace
# that has no route out. The caller sets `work` (a folder), `debian`, `guests` (their numbers) and `slow`,
# and either sets `accelerator` or calls `choose_accelerator`. With `spare_disk`, each guest has an empty
# disk of that size.

guest_packages=systemd-sysv,udev,dbus,iproute2,nftables,procps,openssh-server,restic,python3
guest_packages+=,linux-image-amd64,initramfs-tools,cryptsetup-bin,dmsetup,ca-certificates,libmagic1,libatomic1
guest_packages+=,poppler-utils

# Both addresses belong to the bridge. The setting `network` takes the first address for the internet.
public_address=192.0.2.254
private_address=10.87.0.254

inside() { ip netns exec "${work##*/}" "$@"; }

# Runs a command as root on a guest: on N COMMAND...
on() { inside ssh -n -F "$work/ssh_config" "n$1" "${@:2}"; }

# Writes standard input to a file of a guest: upload N FILE.
upload() { inside ssh -F "$work/ssh_config" "n$1" "cat >$2"; }

# Runs `FUNCTION N` for all guests at once, and fails if one of the calls fails.
on_all() {
  local guest job jobs=() failed=
  for guest in "${guests[@]}"; do
    "$1" "$guest" &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job" || failed=yes; done
  [ -z "$failed" ] || die "$1 failed on a guest"
}

# Repeats a command until it succeeds: await SECONDS_OF_A_GUEST FAILURE COMMAND...
#
# The limit is as long under KVM, because the guests still share the host's cores.
await() {
  local seconds=$(($1 * slow)) failure=$2
  local end=$((SECONDS + seconds))
  until "${@:3}" >"$work/awaited.$BASHPID" 2>&1; do
    if [ $SECONDS -ge $end ]; then
      cat "$work/awaited.$BASHPID" >&2
      die "$failure within $seconds s"
    fi
    sleep 2
  done
}

# Writes the settings of a guest into its unpacked file system.
configure_image() {
  local tree=$1 key=$2 number
  install -D -m 0600 "$key" "$tree/root/.ssh/authorized_keys"
  for number in 1 2 3; do
    printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=192.0.2.%s/24\nLinkLocalAddressing=no\n' \
      "$number" "$number" >"$tree/etc/systemd/network/n$number.network"
  done
  # The kernel's command line names the guest.
  rm -f "$tree/etc/hostname"
  : >"$tree/etc/resolv.conf"
  printf '/dev/vda / ext4 defaults 0 0\n/dev/vdb /mnt ext4 ro 0 0\n' >"$tree/etc/fstab"
  systemctl --quiet --root "$tree" enable systemd-networkd ssh
  systemctl --quiet --root "$tree" mask apt-daily.timer apt-daily-upgrade.timer e2scrub_reap.service \
    serial-getty@ttyS0.service
}

# Makes the disk from which all guests start, unless the build folder has the disk. Sets `image`.
make_image() {
  local suite=bookworm recipe new
  [ "$debian" = 12 ] || suite=trixie
  recipe=$({ echo "$guest_packages" && declare -f configure_image; } | sha256sum | cut -c 1-12)
  image=${CARGO_TARGET_DIR:-$root/target}/guests/$suite-$recipe
  [ ! -d "$image" ] || return 0
  need mmdebstrap mmdebstrap
  say "making the disk of Debian $debian"
  new=$work/image
  mkdir -p "$new" "${image%/*}"
  # A small initramfs boots much faster under emulation.
  # shellcheck disable=SC2016
  mmdebstrap --quiet --variant=minbase --include="$guest_packages" \
    --setup-hook='mkdir -p "$1/etc/initramfs-tools/conf.d" "$1/usr/share/initramfs-tools/modules.d"' \
    --setup-hook='echo MODULES=list >"$1/etc/initramfs-tools/conf.d/small"' \
    --setup-hook='printf "virtio_pci\nvirtio_blk\next4\n" >"$1/usr/share/initramfs-tools/modules.d/small"' \
    "$suite" "$work/tree" http://deb.debian.org/debian
  ssh-keygen -q -t ed25519 -N '' -f "$new/key"
  configure_image "$work/tree" "$new/key.pub"
  cp "$work"/tree/boot/vmlinuz-* "$new/kernel"
  cp "$work"/tree/boot/initrd.img-* "$new/initrd"
  mke2fs -q -t ext4 -d "$work/tree" "$new/disk" 8G
  rm -rf --one-file-system "$work/tree"
  mv -T "$new" "$image"
}

# Makes the network and the disks. Each guest sees the folder $work/mnt as /mnt.
make_guests() {
  local guest
  ip netns add "${work##*/}"
  inside ip link set lo up
  inside ip link add bridge up type bridge
  inside ip address add "$public_address/24" dev bridge
  inside ip address add "$private_address" dev bridge
  mke2fs -q -t ext4 -O ^has_journal -d "$work/mnt" "$work/mnt.disk" 4G
  for guest in "${guests[@]}"; do
    inside ip tuntap add "tap$guest" mode tap
    inside ip link set "tap$guest" master bridge up
    cp --sparse=always "$image/disk" "$work/n$guest.disk"
    [ -z "${spare_disk:-}" ] || truncate -s "$spare_disk" "$work/n$guest.spare"
    printf 'Host n%s\n  HostName 192.0.2.%s\n' "$guest" "$guest"
  done >"$work/ssh_config"
  cat >>"$work/ssh_config" <<CONFIG
Host *
  User root
  IdentityFile $image/key
  BatchMode yes
  StrictHostKeyChecking no
  UserKnownHostsFile /dev/null
  LogLevel error
  ConnectTimeout 30
  ControlMaster auto
  ControlPath $work/%n.ssh
  ControlPersist yes
CONFIG
}

# Starts a stand-in for api.openai.com on the bridge, with a CA of its own.
#
# Call this before the guests start, because their slow clocks would find a later certificate not yet valid.
start_provider() {
  mkdir "$work/provider"
  ip netns exec "${work##*/}" python3 -B "$root/cluster-tests/agents/provider/recorder.py" "$work/provider" 0.0.0.0 443 \
    </dev/null >"$work/provider/log" 2>&1 &
  echo $! >"$work/provider/pid"
  await 30 "the provider did not start" test -e "$work/provider/requests"
}

# Runs a server on the bridge until the step ends, and waits for its port: serve PORT COMMAND...
serve() {
  ip netns exec "${work##*/}" "${@:2}" </dev/null >"$work/server-$1.log" 2>&1 &
  servers+=($!)
  trap 'kill "${servers[@]}"' EXIT
  await 30 "$2 does not listen on port $1" inside bash -c ": </dev/tcp/$public_address/$1"
}

fetch() { inside curl --silent --show-error --fail --noproxy '*' --max-time 60 "$@"; }

trust_provider() {
  local roots=/etc/ssl/certs/ca-certificates.crt
  upload "$1" provider.pem <"$work/provider/ca.pem"
  on "$1" "cat provider.pem >>$roots && echo $public_address api.openai.com >>/etc/hosts && sync /etc/hosts $roots"
}

# Sets `accelerator` to kvm if the guests' kernel runs a program there in time, or else to tcg: choose_accelerator SECONDS.
#
# A look at /dev/kvm is not enough, because some nested hosts open the device and then never start Linux.
choose_accelerator() {
  local console
  # shellcheck disable=SC2016
  console=$(timeout --foreground --signal KILL "$1" qemu-system-x86_64 -accel kvm -cpu host -m 512M -nodefaults \
    -no-reboot -display none -serial stdio -kernel "$image/kernel" -initrd "$image/initrd" \
    -append 'console=ttyS0 quiet panic=-1 rdinit=/bin/sh -- -c "echo sum $((40+2)); sleep 1"' </dev/null 2>&1) || true
  if [[ $console == *'sum 42'* ]]; then
    accelerator=kvm
  else
    accelerator=tcg
    say "KVM is missing or has not started Linux within $1 s, so the machines are emulated"
  fi
}

# Starts a guest, and waits until it answers: boot N [TIME_OF_ITS_CLOCK].
#
# An emulated kernel is told a rate of the processor's counter that is `slow` times too high, so that all clocks of
# the guest are slow. Otherwise an emulated node would miss its lease of 6 s. Under KVM, the clocks are true.
boot() {
  local guest=$1 time=${2:-utc} processor=host khz options
  options="root=/dev/vda rw console=ttyS0 quiet mitigations=off systemd.hostname=n$guest"
  if [ "$accelerator" = tcg ]; then
    processor=qemu64
    khz=$(awk -v slow="$slow" '/^cpu MHz/ { printf "%d", $4 * 1000 * slow; exit }' /proc/cpuinfo)
    options+=" tsc=reliable tsc_early_khz=$khz"
    # These options spare the emulator the clearing of pages, and new translations of the same code.
    options+=" init_on_alloc=0 norandmaps"
  fi
  inside qemu-system-x86_64 -accel "$accelerator" -cpu $processor -m "${memory:-1G}" -nodefaults -no-reboot -display none \
    -daemonize -pidfile "$work/n$guest.pid" -serial "file:$work/n$guest.console" -rtc "base=$time" \
    -kernel "$image/kernel" -initrd "$image/initrd" -append "$options" \
    -drive "file=$work/n$guest.disk,format=raw,if=virtio,cache=unsafe" \
    -drive "file=$work/mnt.disk,format=raw,if=virtio,readonly=on" -device virtio-rng-pci \
    ${spare_disk:+-drive "file=$work/n$guest.spare,format=raw,if=virtio,cache=unsafe"} \
    -netdev "tap,id=net,ifname=tap$guest,script=no,downscript=no" \
    -device "virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0$guest"
  await 150 "n$guest did not start" on "$guest" true
}

# Sets the clock of a guest to the time of the first guest, because slow clocks fall behind the host's.
set_clock() { [ "$1" = 1 ] || on "$1" date --set "@$(on 1 date +%s.%N)" >/dev/null; }

# Gives n1 the time of the host, so that n1 accepts what the host has just signed.
catch_up_clock() { on 1 date --set "@$((EPOCHSECONDS + 1))" >/dev/null; }

is_off() { ! grep -q -s -F "$work/n$1.disk" "/proc/$(cat "$work/n$1.pid" 2>/dev/null || echo 0)/cmdline"; }

disconnect() { inside ssh -F "$work/ssh_config" -O exit "n$1" 2>/dev/null || true; }

# Kills the emulator, so that the guest loses its page cache.
cut_power() {
  is_off "$1" || kill -KILL "$(cat "$work/n$1.pid")"
  await 10 "n$1 did not go off" is_off "$1"
  disconnect "$1"
}

remove_guests() {
  local guest provider
  for guest in "${guests[@]}"; do cut_power "$guest"; done
  provider=$(cat "$work/provider/pid" 2>/dev/null || echo 0)
  ! grep -q -s -F "$work/provider" "/proc/$provider/cmdline" || kill "$provider"
  ip netns delete "${work##*/}" 2>/dev/null || true
  rm -rf --one-file-system "$work"
}
