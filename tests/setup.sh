#!/usr/bin/env bash
# Installs what building and testing need on Debian or Ubuntu, as root. Safe to run again; says what it installs.
set -euo pipefail
cd "$(dirname "$0")/.."

say() { printf '%s\n' "$*" >&2; }
die() { say "setup: $*"; exit 1; }
# shellcheck source=deploy/lib/debian.sh
. deploy/lib/debian.sh

# clang: compiles RocksDB, and bindgen reads its C API with libclang. debootstrap, iproute2, iptables: the lab. strace: the order of
# fdatasync and send. jq: the scripts' reading of JSON. iputils-ping: the lab's test of vehicles. python3-venv: the
# lints and the image of the Python example. socat: the demo's dashboard on loopback. musl-tools: the test of names with musl.
packages=(build-essential clang libclang-dev debootstrap debian-archive-keyring iproute2 iptables nftables procps curl jq strace shellcheck ca-certificates e2fsprogs xfsprogs openssh-client iputils-ping python3-venv socat musl-tools)
# Reads the backups that sites have written.
packages+=(restic)
# For deploy/release.sh.
packages+=(apt-utils gpg gpg-agent)
# For deploy/criu/build.sh.
packages+=(pkgconf protobuf-c-compiler protobuf-compiler libprotobuf-dev libprotobuf-c-dev libbsd-dev libcap-dev libnet1-dev
  libnftables-dev libnl-3-dev libselinux1-dev uuid-dev xz-utils)
install_missing "${packages[@]}"

command -v npm >/dev/null || say "setup: the dashboard is not built without Node.js 26 or newer: https://nodejs.org"

command -v cargo >/dev/null || die "cargo is missing: install Rust 1.100 or newer from https://rustup.rs"
# Fails, too, if it is older than .config/nextest.toml asks for.
cargo nextest show-config version >/dev/null 2>&1 || {
  say "setup: installing cargo-nextest"
  cargo install --locked cargo-nextest >&2
}

# The linters of the Python example, in the build directory.
linters=${CARGO_TARGET_DIR:-target}/python-linters
"$linters/bin/python" -c 'import mypy, ruff' 2>/dev/null || {
  say "setup: installing ruff and mypy in $linters"
  python3 -m venv --clear "$linters"
  "$linters/bin/pip" install --quiet --no-compile ruff==0.17.9 mypy==2.5.0 >&2
}
