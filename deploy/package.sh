#!/usr/bin/env bash
# Builds a .deb, a tarball and an SBOM each of godwit and godwit-client into target/package/. Run it as root on Debian or Ubuntu.
#
#   deploy/package.sh [--arch amd64|arm64]
#
# Everything is compiled in a Debian 12 root file system, so the result runs on Debian from 12 and on Ubuntu from 22.04,
# whatever the host is. That root and the compiled dependencies stay in $GODWIT_CACHE (default
# /var/cache/godwit-build). The host needs npm, and a Rust toolchain of rustup, which is mounted into the root.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

say() { printf 'package: %s\n' "$*" >&2; }
die() {
  say "$*"
  exit 1
}

# shellcheck source=deploy/lib/debian.sh
. deploy/lib/debian.sh
# shellcheck source=deploy/criu/lib.sh
. deploy/criu/lib.sh

TOOLS=("${CRIU_TOOLS[@]}" clang libclang-dev)
LIBRARIES=("${CRIU_LIBRARIES[@]}" libstdc++-12-dev)

main() {
  host=$(dpkg --print-architecture) || die "dpkg is missing: build on Debian or Ubuntu"
  arch=$host
  while (($#)); do
    case $1 in
      --arch)
        arch=${2:-}
        [[ $arch == amd64 || $arch == arm64 ]] || die "--arch takes amd64 or arm64"
        shift 2
        ;;
      -h | --help)
        sed -n '2,8s/^# \{0,1\}//p' "$0"
        return
        ;;
      *) die "unknown argument $1 (try --help)" ;;
    esac
  done
  ((EUID == 0)) || die "run as root: the build uses debootstrap and chroot"
  find_rust
  command -v npm >/dev/null || die "npm is missing: the dashboard needs Node.js 26 or newer from https://nodejs.org"
  install_missing curl debian-archive-keyring debootstrap jq

  cache=${GODWIT_CACHE:-/var/cache/godwit-build}/package
  root=$cache/root
  mkdir -p "$cache/work" target/package
  exec 9>"$cache/lock"
  flock 9
  make_root
  install_toolchain
  criu_fetch "$cache/work"
  cargo fetch --locked --quiet
  build_dashboard
  build
}

# Debian 12's own Rust is too old, so the root borrows the host's.
find_rust() {
  local machine=${arch/amd64/x86_64} triple
  triple=${machine/arm64/aarch64}-unknown-linux-gnu
  command -v cargo >/dev/null || die "cargo is missing: install Rust 1.100 or newer from https://rustup.rs"
  sysroot=$(rustc --print sysroot)
  # A distribution's Rust needs the host's libraries, and its bin would hide the root's compilers.
  [[ $sysroot != /usr && -x $sysroot/bin/cargo ]] ||
    die "the Rust in $sysroot cannot run in the build root: install Rust 1.100 or newer from https://rustup.rs"
  compgen -G "$sysroot/lib/rustlib/$triple/lib/libstd-*.rlib" >/dev/null ||
    die "Rust's standard library for $arch is missing: run \`rustup target add $triple\`"
}

# The build root has no network and no Node.js. An unchanged result keeps its dates, or cargo would compile godwit again.
build_dashboard() {
  local built dist=node/interface/dashboard/dist
  built=$(realpath "$cache")/dashboard
  npm --prefix node/interface/dashboard ci --silent --prefer-offline
  npm --prefix node/interface/dashboard run --silent build -- --logLevel warn --outDir "$built" --emptyOutDir
  diff -qr "$built" "$dist" &>/dev/null || { rm -rf "$dist" && mv "$built" "$dist"; }
}

make_root() {
  [[ ! -d $root ]] || return 0
  say "creating the build root in $root"
  rm -rf --one-file-system "$root.new"
  debian_root "$root.new" "$cache/root.log" "" bookworm
  echo "deb $(root_mirror "$root.new")-security bookworm-security main" >>"$root.new/etc/apt/sources.list"
  forbid_daemons "$root.new"
  mkdir "$root.new"/{src,work,out,cargo} "$root.new/cargo/registry"
  mv "$root.new" "$root"
}

install_toolchain() {
  # One stamp serves all architectures, because installing libnet1-dev for one removes it for the other.
  local packages=("${TOOLS[@]}" "${LIBRARIES[@]/%/:$arch}") stamp=$root/toolchain
  # QEMU runs the cross-built godwit, which writes its own man pages and completions.
  [[ $arch == "$host" ]] || packages+=("crossbuild-essential-$arch" qemu-user)
  [[ $(cat "$stamp" 2>/dev/null) != "${packages[*]}" ]] || return 0
  say "installing the toolchain for $arch (log: $cache/root.log)"
  rm -f "$stamp"
  {
    in_root "$root" dpkg --add-architecture "$arch" && root_apt "$root" update &&
      root_apt "$root" --no-install-recommends install "${packages[@]}" && root_apt "$root" clean
  } >>"$cache/root.log" 2>&1 || die "installing the toolchain failed: $(tail -n 5 "$cache/root.log")"
  echo "${packages[*]}" >"$stamp"
}

build() {
  local version committed libnet name
  version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml)
  # The commit's time makes a package of a later commit an upgrade.
  if committed=$(TZ=UTC git log -1 --format=%cd --date=format-local:%Y%m%d%H%M%S 2>/dev/null); then version+=+git$committed; fi
  mkdir -p "$root/rust"
  # shellcheck disable=SC2016 # expanded by the inner shell
  unshare --mount --net -- sh -euc '
    mount -t proc proc "$0/proc"
    mount --bind -o ro . "$0/src"
    mount --bind target/package "$0/out"
    mount --bind "$1" "$0/work"
    mount --bind "$2" "$0/cargo/registry"
    mount --bind -o ro "$3" "$0/rust"
    shift 3
    exec chroot "$0" env -i PATH=/rust/bin:/usr/sbin:/usr/bin LC_ALL=C.UTF-8 CARGO_HOME=/cargo bash /src/deploy/package/build.sh "$@"' \
    "$root" "$cache/work" "${CARGO_HOME:-$HOME/.cargo}/registry" "$sysroot" "$arch" "$version"
  # shellcheck disable=SC2016 # a format of dpkg
  libnet=$(in_root "$root" dpkg-query -W -f '${source:Upstream-Version}' "libnet1-dev:$arch")
  for name in godwit godwit-client; do
    rm -f target/package/"$name"_*_"$arch".cdx.json
    LIBNET_VERSION=$libnet deploy/package/sbom.sh "$name" "$version" "$arch" >"target/package/${name}_${version}_$arch.cdx.json"
  done
  printf '%s\n' target/package/{godwit,godwit-client}"_${version}_$arch".{deb,tar.gz,cdx.json}
}

main "$@"
