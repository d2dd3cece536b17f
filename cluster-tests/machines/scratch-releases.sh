# shellcheck shell=bash disable=SC2154
# Scratch repositories and keys, so that tests of releases leave no tag in the checkout and no key in HOME.

# Runs git without the developer's settings and hooks: scratch_git FOLDER ARGUMENT...
scratch_git() { GIT_CONFIG_GLOBAL=/dev/null git -C "$1" -c user.name=test -c user.email=test@example.com "${@:2}"; }

# Makes a repository with the files of the checkout, including uncommitted edits: copy_checkout FOLDER.
copy_checkout() {
  mkdir "$1"
  git -C "$root" ls-files -z --cached --others --exclude-standard |
    tar -C "$root" --null --ignore-failed-read --files-from - -c | tar -C "$1" -x
  scratch_git "$1" init --quiet --initial-branch main
  scratch_git "$1" add --all
  scratch_git "$1" commit --quiet --message copy
}

# Commits and tags a version, and prints the version that its programs must have: tag_version FOLDER VERSION.
tag_version() {
  sed -i "0,/^version = .*/s//version = \"$2\"/" "$1/Cargo.toml"
  scratch_git "$1" commit --quiet --all --allow-empty --message "$2"
  scratch_git "$1" tag --force --annotate --message "$2" "v$2" >/dev/null
  echo "$2+$(scratch_git "$1" rev-parse --short=7 HEAD)"
}

# Makes a signing key, and points GnuPG at its folder: make_key FOLDER NAME. GnuPG's agent ends with the folder.
make_key() {
  need gnupg gpg
  export GNUPGHOME=$1
  install -d -m 700 "$GNUPGHOME"
  gpg --quiet --batch --passphrase '' --quick-generate-key "$2" ed25519 sign never
}
