# shellcheck shell=bash disable=SC2154,SC2016
# The steps of cluster-tests/machines/run that install from an index of apt, and from a Git URL.

# Releases the ready programs under another version, which saves a build: release_as FOLDER VERSION.
release_as() {
  local old new program
  old=$("$built/fleet-cluster" --version | cut -d ' ' -f 2)
  new=$(tag_version "$1/clone" "$2")
  [ ${#old} = ${#new} ] || die "the version $old names no commit like $new: build the programs in a Git checkout"
  for program in "${programs[@]}"; do install -D "$built/$program" "$1/bin/$program"; done
  LC_ALL=C sed -i "s/$old/$new/g" "$1/bin/fleet-cluster"
  FLEET_BIN_DIR=$1/bin "$1/clone/scripts/release" "v$2" "$1/index" --sign test >"$1/source"
  # apt refuses an index from the future.
  catch_up_clock
}

# A machine installs from a signed index on a web server, and takes the next release while its agent goes on.
step_index() {
  local folder first second before list=/etc/apt/sources.list.d/fleet-cluster.list
  # The machine cannot reach Debian's mirror.
  local update='apt-get --error-on=any -o Dir::Etc::SourceList=/dev/null update'
  folder=$(mktemp -d "$work/index.XXX")
  first=$(source_version)
  second=$((${first%%.*} + 1)).${first#*.}
  need_blank_guests
  copy_checkout "$folder/clone"
  make_key "$folder/keys" test
  release_as "$folder" "$first"
  serve 8000 python3 -m http.server --directory "$folder/index" 8000
  upload 1 /etc/apt/keyrings/fleet-cluster.gpg <"$folder/index/fleet-cluster.gpg"
  sed "s|file:[^ ]*|http://$public_address:8000|" "$folder/source" | upload 1 "$list"
  on 1 "$update && $apt_install fleet-cluster && fleet-cluster init"
  create_agents
  before=$(agent_processes)
  release_as "$folder" "$second"
  on 1 "$update && apt-get upgrade --yes"
  says " $second\+" cli node get n1 || die "the daemon does not run $second"
  keeps_processes "$before"
  says " $first\+" on 1 apt-cache madison fleet-cluster || die "the index has lost $first"
  # Later steps would take the key for a file that the removal has left.
  on 1 rm "$list" /etc/apt/keyrings/fleet-cluster.gpg
}

# Clones a URL onto the disk of n1, which must be off, runs scripts/install there, and deletes the clone.
#
# The script runs in a chroot of the host, because the machine reaches no registry of packages.
install_from_git() {
  mkdir -p "$work/disk"
  unshare --mount --pid --fork bash -e -s "$work" "$1" "$(realpath "$built")" <<'SCRIPT'
mount -o loop "$1/n1.disk" "$1/disk"
cd "$1/disk"
mount -t proc proc proc
mount -t tmpfs tmpfs run
mount --rbind /dev dev
mount --bind -o ro "$3" mnt
for file in etc/{hosts,resolv.conf,ssl/certs/ca-certificates.crt}; do
  touch "$file"
  mount --bind -o ro "/$file" "$file"
done
rm -rf root/checkout
git clone --quiet "$2" root/checkout
roots=/etc/ssl/certs/ca-certificates.crt
FLEET_BIN_DIR=/mnt PIP_CERT=$roots NODE_EXTRA_CA_CERTS=$roots TMPDIR=/tmp \
  chroot . /root/checkout/scripts/install --runtime nanobot </dev/null
rm -r root/checkout
cd /
umount --recursive "$1/disk"
SCRIPT
}

# The bot of the tutorial answers on a machine whose checkout and build folder are gone.
step_git() {
  local folder slow=$((2 * slow))
  folder=$(mktemp -d "$work/git.XXX")
  switch_blank_guest_off
  copy_checkout "$folder/origin"
  install_from_git "file://$folder/origin"
  boot 1
  follow_tutorial < <(tutorial_lines | sed '/# apt install/d; /^Bot: /q')
  on 1 fleet-cluster-uninstall --delete "$all_data"
  has_nothing_left 1
  say "the programs alone, as cargo installs them, name the missing step"
  refuses 'FLEET_BIN_DIR=/mnt/archive/bin/ scripts/install' on 1 /mnt/archive/bin/fleet-cluster init
  on 1 '/mnt/archive/scripts/install && systemctl enable --now fleet-cluster'
  take_context
}
