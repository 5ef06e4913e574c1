#!/usr/bin/env bash
# Packs a built godwit-client into a .deb and a tarball. deploy/package/build.sh runs it in the build root.
#
#   client.sh ARCH VERSION PROGRAM OUTPUT_DIRECTORY
set -euo pipefail
umask 022
arch=$1 version=$2 program=$3 out=$4
src=$(cd "$(dirname "$0")/../.." && pwd)
files=$src/deploy/package/client

main() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  local stage=$work/stage name=godwit-client_${version}_$arch
  rm -f "$out"/godwit-client_*_"$arch".{deb,tar.gz}
  install_into "$stage/usr"
  # The unit names /usr/local/bin, where the tarball is unpacked.
  tar -C "$stage/usr" --owner=0 --group=0 --sort=name -czf "$out/$name.tar.gz" bin lib share
  sed -i 's,/usr/local/bin/,/usr/bin/,' "$stage/usr/lib/systemd/system/godwit-client.service"
  write_control "$stage"
  dpkg-deb --root-owner-group -Zxz --build "$stage" "$out/$name.deb" >/dev/null
}

install_into() {
  local to=$1 machine
  machine=$(dpkg-architecture -A "$arch" -q DEB_TARGET_GNU_CPU)
  install -D --strip "--strip-program=$machine-linux-gnu-strip" "$program" "$to/bin/godwit-client"
  install -D -m 644 -t "$to/lib/systemd/system" "$src/deploy/godwit-client.service"
  install -D -m 644 -t "$to/share/man/man1" "$files/godwit-client.1"
  gzip -9n "$to/share/man/man1/godwit-client.1"
  install -D -m 644 -t "$to/share/doc/godwit-client" "$src"/{CHANGELOG.md,LICENSE,docs/signals.md} "$files/copyright"
}

write_control() {
  local stage=$1 libraries
  install -D -t "$stage/DEBIAN" "$files"/{postinst,prerm,postrm}
  # dpkg-shlibdeps wants to be in a source package.
  install -D /dev/null "$work/debian/control"
  libraries=$(cd "$work" && DEB_HOST_ARCH=$arch dpkg-shlibdeps -O --warnings=0 "$stage/usr/bin/godwit-client")
  sed "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@SIZE@/$(du -sk "$stage/usr" | cut -f1)/; s/@LIBRARIES@/${libraries#*=}/" \
    "$files/control" >"$stage/DEBIAN/control"
  (cd "$stage" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
}

main
