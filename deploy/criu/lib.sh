# shellcheck shell=bash
# Fetches, patches and compiles CRIU. The caller defines `die`, and has read deploy/lib/debian.sh if it fetches.

# The upstream archive of Debian's source package. $GODWIT_CRIU_SOURCE names another place to get it from.
CRIU_VERSION=4.2.1
CRIU_ARCHIVE=criu_$CRIU_VERSION.orig.tar.xz
CRIU_SHA256=29ec0ee09e296479fe7048c80980e8ef1d0684d0b0204c2b101dfea19f6725b9

# Sites announce this level. Raise it, with `Terms::NEWEST`, when a release changes what the images may hold, or what can be dumped.
CRIU_PATCH_LEVEL=4

# The Debian packages that a build needs for the building machine, and for the machine that will run CRIU.
# shellcheck disable=SC2034 # for the callers
CRIU_TOOLS=(build-essential pkgconf protobuf-c-compiler protobuf-compiler libprotobuf-dev xz-utils) \
  CRIU_LIBRARIES=(libbsd-dev libcap-dev libnet1-dev libnftables-dev libnl-3-dev libprotobuf-c-dev libselinux1-dev uuid-dev)

CRIU_HOME=$(realpath -- "$(dirname -- "${BASH_SOURCE[0]}")")

# Identifies a build by its recipe and patches.
criu_digest() { find "$CRIU_HOME" -name '*.patch' -print0 -o -name '*.sh' -print0 | LC_ALL=C sort -z | xargs -0 cat | sha256sum | cut -c1-12; }

# criu_fetch DIR: downloads the archive into the directory, unless it is there.
criu_fetch() {
  local file=$1/$CRIU_ARCHIVE mirror url
  [[ ! -e $file ]] || return 0
  mirror=$(debian_mirror)
  url=${GODWIT_CRIU_SOURCE:-${mirror:-https://deb.debian.org/debian}/pool/main/c/criu/$CRIU_ARCHIVE}
  mirror_proxy
  curl -fsSL -o "$file.new" "$url" ||
    die "cannot download $url; set GODWIT_CRIU_SOURCE to a URL of $CRIU_ARCHIVE (snapshot.debian.org keeps every version)"
  sha256sum --check --status <<<"$CRIU_SHA256  $file.new" || die "$url does not have the SHA-256 $CRIU_SHA256"
  mv "$file.new" "$file"
}

# criu_unpack DIR TREE: makes TREE the patched source, from the archive in DIR.
criu_unpack() {
  local patch
  rm -rf -- "$2"
  mkdir -p "$2"
  tar -C "$2" --strip-components=1 --no-same-owner -xf "$1/$CRIU_ARCHIVE"
  for patch in "$CRIU_HOME"/patches/*.patch; do
    patch --directory "$2" --strip 1 --fuzz 0 --quiet --no-backup-if-mismatch <"$patch" || die "$patch does not apply"
  done
}

# criu_make TREE ARGUMENT...: leaves out GnuTLS and links libnet statically, because their packages have another name on each system.
# Only CRIU's page server uses GnuTLS.
criu_make() {
  mkdir -p "$1/libnet"
  ln -sf "$("${CROSS_COMPILE:-}gcc" -print-file-name=libnet.a)" "$1/libnet/"
  make -C "$1" -j "$(nproc)" NO_GNUTLS=1 GITID="godwit-$CRIU_PATCH_LEVEL" USERCFLAGS="-g0 -L$1/libnet" "${@:2}" >"$1/log" 2>&1 ||
    die "CRIU does not compile: $(tail -n 20 "$1/log")"
}

# criu_make_for MACHINE TREE ARGUMENT...: compiles for x86_64 or aarch64, with Debian's compiler and libraries for that machine.
criu_make_for() {
  CROSS_COMPILE=$1-linux-gnu- PKG_CONFIG_PATH=/usr/lib/$1-linux-gnu/pkgconfig criu_make "$2" ARCH="${1/x86_64/x86}" "${@:3}"
}
