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

# Completes a folder of packages as scripts/release does: describe_release FOLDER COMMIT SYSTEM...
describe_release() (
  cd "$1" || exit
  echo "commit $2 with the options: none" >BUILD
  printf '%s\n' "${@:3}" >SYSTEMS
  rm -f SHA256SUMS
  sums=$(printf '%s\0' * | LC_ALL=C sort -z | xargs -0 sha256sum)
  echo "$sums" >SHA256SUMS
)

# Serves a folder on loopback, and sets `server` and `address`: serve_download FOLDER.
#
# The server cuts off each file that has a neighbour FILE.cut.
serve_download() {
  local port
  exec 5< <(exec python3 -c '
import http.server, os, shutil, sys
class Handler(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_): pass
    def copyfile(self, source, to):
        to.write(source.read(100)) if os.path.exists(source.name + ".cut") else shutil.copyfileobj(source, to)
server = http.server.HTTPServer(("127.0.0.1", 0), lambda *call: Handler(*call, directory=sys.argv[1]))
print(server.server_port, flush=True)
server.serve_forever()' "$1")
  # shellcheck disable=SC2034
  server=$!
  read -r port <&5
  # shellcheck disable=SC2034
  address=http://127.0.0.1:$port
}
