#!/usr/bin/env bash
# Installs or upgrades fleet-cluster from a download. Nothing changes unless each file has its signed sum.
#
# scripts/make-download fills in the values below. All work is in `main`, so that a script that was cut off does nothing.
set -euo pipefail

version=@VERSION@
address=@ADDRESS@
# The public key that has signed the sums, in Base64.
key=@KEY@
# Each line has a processor, one of its parts, and the part's file.
files=@FILES@
# Each line has a processor, and a system for which its parts were built.
systems=@SYSTEMS@

die() { printf 'error: %s\n' "$*" >&2 && exit 1; }
refuse() { die "$*. Nothing was changed"; }

usage() {
  cat <<TEXT
Installs fleet-cluster $version, with nanobot.

  --runtime NAME   this runtime in place of nanobot, or none; may be repeated
  --archive        installs nothing, and unpacks the archive with the quickstart into the current folder
  --from URL       downloads from a mirror; the signature must still be the release's
TEXT
}

read_options() {
  parts=() only_archive=''
  while [ $# -gt 0 ]; do
    case $1:${2:-} in
      --runtime:[a-z]*) parts+=("$2") && shift ;;
      --from:*://*) address=${2%/} && shift ;;
      --archive:*) only_archive=yes ;;
      --help:* | -h:*) usage && exit ;;
      *) usage >&2 && refuse "'$1' is no option, or lacks its value" ;;
    esac
    shift
  done
  if [ -n "$only_archive" ]; then
    [ ${#parts[@]} = 0 ] || refuse "--archive installs no runtime: leave out --runtime"
    parts=(archive)
  else
    [[ " ${parts[*]} " != *' archive '* ]] || refuse "archive is no runtime: write --archive"
    mapfile -t parts < <(printf '%s\n' fleet-cluster "${parts[@]:-nanobot}" | grep -v -x none | sort -u)
  fi
}

# Sets `chosen` to the files for this machine.
choose_files() {
  local system processor part file
  # shellcheck source=/dev/null
  system=$(. /etc/os-release && echo "${ID:-linux}-${VERSION_ID:-testing}") || system=unknown
  processor=$(dpkg --print-architecture 2>/dev/null || uname -m)
  grep -q -x -F "$processor $system" <<<"$systems" ||
    refuse "this machine has $system on $processor, and the release is for: ${systems//$'\n'/, }. Build from the sources"
  chosen=()
  for part in "${parts[@]}"; do
    file=$(awk -v processor="$processor" -v part="$part" '$1 == processor && $2 == part { print $3 }' <<<"$files")
    [ -n "$file" ] || refuse "the release has no runtime $part, only: $(awk -v processor="$processor" \
      '$1 == processor && $2 != "archive" && $2 != "fleet-cluster" { printf "%s, ", $2 }' <<<"$files")none"
    chosen+=("$file")
  done
}

# Downloads a file, and gives up on a server that stalls: download FILE MOST_BYTES OPTION...
download() {
  curl --fail --location --globoff --retry 2 --connect-timeout 30 --speed-limit 1000 --speed-time 60 \
    --max-filesize "$2" "${@:3}" --output "$work/$1" -- "$address/$1" ||
    refuse "$address/$1 could not be downloaded: try again"
}

check_signature() {
  base64 --decode <<<"$key" >"$work/key.gpg"
  # apt needs one of the two programs. Debian 13 has only sqv.
  if command -v gpgv >/dev/null; then
    gpgv --homedir "$work" --keyring "$work/key.gpg" "$work"/SHA256SUMS{.asc,}
  else
    sqv --keyring "$work/key.gpg" --signature-file "$work"/SHA256SUMS{.asc,}
  fi >"$work/log" 2>&1 || {
    cat "$work/log" >&2
    refuse "$address/SHA256SUMS does not have the release's signature"
  }
}

# The name of each file has the release's version, so the signed sums of another release do not pass.
fetch_checked() {
  local signed
  signed=$(awk -v file="$1" '$2 == file { print $1 }' "$work/SHA256SUMS")
  [ -n "$signed" ] || refuse "the signed sums lack $1, so $address has another release than $version"
  echo "downloading $1" >&2
  download "$1" 2G --progress-bar
  [ "$(sha256sum <"$work/$1" | cut -d ' ' -f 1)" = "$signed" ] ||
    refuse "$1 differs from its signed sum: the download is damaged or forged"
}

unpack_archive() {
  local unpacked
  unpacked=$(mktemp -d "$folder.XXXXXX")
  if ! tar --extract --no-same-owner --strip-components 1 --directory "$unpacked" --file "$work/${chosen[0]}"; then
    rm -rf "$unpacked"
    refuse "the archive could not be unpacked into $PWD"
  fi
  chmod 755 "$unpacked"
  mv -T "$unpacked" "$folder"
  echo "The archive is in $folder. Next, as root: $folder/scripts/quickstart"
}

install_packages() {
  # apt reads the files as a user of its own.
  chmod -R a+rX "$work"
  apt-get update </dev/null || echo "apt-get update has failed, so apt uses the lists that it has" >&2
  DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-remove -o DPkg::Lock::Timeout=600 "${chosen[@]/#/$work/}" </dev/null ||
    die "apt has not installed the packages: remove the cause above, and run this script again"
  echo "fleet-cluster $version is installed. On a new machine, run fleet-cluster setup, or paste the line that joins a cluster."
}

main() {
  local file
  read_options "$@"
  choose_files
  folder=./fleet-cluster-$version
  if [ -n "$only_archive" ]; then
    [ ! -e "$folder" ] || refuse "$folder exists: move it away"
  else
    [ "$(id -u)" = 0 ] || refuse "installing needs root"
  fi
  command -v curl >/dev/null || refuse "curl is missing: run apt install curl"
  # /tmp may be in memory.
  work=$(mktemp -d "${TMPDIR:-/var/tmp}/fleet-download.XXXXXX")
  trap 'rm -rf "$work"' EXIT
  download SHA256SUMS 1M --silent --show-error
  download SHA256SUMS.asc 1M --silent --show-error
  check_signature
  for file in "${chosen[@]}"; do fetch_checked "$file"; done
  if [ -n "$only_archive" ]; then unpack_archive; else install_packages; fi
}

# The braces keep a part of this line from running without the options.
{ main "$@"; }
