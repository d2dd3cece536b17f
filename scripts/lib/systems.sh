# shellcheck shell=bash disable=SC2154
# The systems for which packages can be made, and temporary root folders of these systems.

# Each system's suite, and the newest versions of symbols in its libraries for C and C++.
declare -A known_systems=(
  [debian-12]='bookworm GLIBC_2.36 GLIBCXX_3.4.30'
  [debian-13]='trixie GLIBC_2.41 GLIBCXX_3.4.33'
  [ubuntu-24.04]='noble GLIBC_2.39 GLIBCXX_3.4.33'
)

# Prints the system of this machine, like debian-12.
own_system() (
  # shellcheck source=/dev/null
  . /etc/os-release
  echo "$ID-${VERSION_ID:-testing}"
)

check_system_name() {
  [[ $1 =~ ^[a-z0-9.-]+$ && -n ${known_systems[$1]:-} ]] ||
    die "'$1' is no known system: choose from $(printf '%s\n' "${!known_systems[@]}" | sort | paste -s -d ' ')"
}

# Refuses programs that need newer libraries than a system has: check_symbols SYSTEM PROGRAM...
check_symbols() {
  local system=$1 offered needed
  need binutils readelf
  for offered in ${known_systems[$system]#* }; do
    needed=$({ echo "$offered" && { readelf --version-info "${@:2}" 2>/dev/null || true; }; } |
      grep -o "${offered%_*}_[0-9][0-9.]*" | sort --version-sort | tail -n 1)
    [ "$needed" = "$offered" ] ||
      die "the programs need $needed, and $system has only $offered: build them on $system, or leave it out of --for"
  done
}

# Fills a folder with a minimal system for this machine's processor: make_system SYSTEM FOLDER PACKAGE,...
make_system() {
  local mirror=(http://deb.debian.org/debian) keyring=/usr/share/keyrings/${1%-*}-archive-keyring.gpg file
  [ "$(id -u)" = 0 ] || die "a root folder of $1 needs root: run this as root, or write only --for $(own_system)"
  need mmdebstrap mmdebstrap --no-install-recommends
  if [[ $1 = ubuntu-* ]]; then
    [ -e "$keyring" ] || die "$keyring is missing, which checks Ubuntu's packages: copy it from a machine with Ubuntu"
    mirror=("--components=main,universe" http://archive.ubuntu.com/ubuntu)
    [ "$(uname -m)" = x86_64 ] || mirror[1]=http://ports.ubuntu.com/ubuntu-ports
  else
    need debian-archive-keyring "$keyring"
  fi
  say "making a root folder of $1"
  mmdebstrap --quiet --variant=apt --keyring="$keyring" --include="ca-certificates,mount,$3" --dpkgopt=force-unsafe-io \
    "${known_systems[$1]%% *}" "$2" "${mirror[@]}" >&2 || die "mmdebstrap did not make a root folder of $1"
  # The system reaches the registries in the same way as this machine.
  for file in /etc/{hosts,resolv.conf,ssl/certs/ca-certificates.crt} ${PIP_CERT:+"$PIP_CERT"}; do
    [ ! -e "$file" ] || install -D -m 644 "$file" "$2/$file"
  done
}

# Runs a command in such a folder, where /mnt is the checkout, and ends what it leaves running: in_system FOLDER COMMAND...
in_system() {
  # shellcheck disable=SC2016
  PATH=/usr/sbin:/usr/bin:/sbin:/bin TMPDIR=/tmp HOME=/root unshare --mount --pid --fork --kill-child bash -ec '
    mount --bind "$1" "$1"
    cd "$1"
    mount --bind -o ro "$0" mnt
    mount -t proc proc proc
    mount --rbind /dev dev
    mount --rbind /sys sys
    pivot_root . media
    umount --lazy /media
    cd /
    "${@:2}"
    exit' "$root" "$@"
}
