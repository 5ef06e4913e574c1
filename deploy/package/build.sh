#!/usr/bin/env bash
# The part of deploy/package.sh that runs in the build root, without a network: /src is the checkout, /rust the host's
# toolchain, /work the cache and /out the result.
set -euo pipefail
arch=$1 version=$2

# Ubuntu 22.04 has the oldest C library of the supported systems.
GLIBC_MAX=2.35

say() { printf 'package: %s\n' "$*" >&2; }
die() {
  say "$*"
  exit 1
}

# shellcheck source=deploy/criu/lib.sh
. /src/deploy/criu/lib.sh

machine=$(dpkg-architecture -A "$arch" -q DEB_TARGET_GNU_CPU)
triple=$machine-unknown-linux-gnu
tools=$machine-linux-gnu-
# In one directory, the two architectures would overwrite each other's build scripts and macros, and all would be compiled each time.
target=/work/target-$arch
programs=$target/$triple/release
criu=/work/criu-$(criu_digest)-$arch
upper=${triple^^}
export "CARGO_TARGET_${upper//-/_}_LINKER=${tools}gcc" CARGO_NET_OFFLINE=true

main() {
  build_criu
  build_godwit
  local stage=/work/stage name=godwit_${version}_$arch
  rm -rf "$stage" /out/godwit_*_"$arch".{deb,tar.gz}
  install_into "$stage/usr"
  install_demo "$stage/usr"
  check_glibc "$stage/usr"
  # The units name /usr/local/bin, where the tarball is unpacked.
  tar -C "$stage/usr" --owner=0 --group=0 --sort=name -czf "/out/$name.tar.gz" bin lib share
  sed -i 's,/usr/local/bin/,/usr/bin/,' "$stage"/usr/lib/systemd/system/*.service
  write_control "$stage"
  dpkg-deb --root-owner-group -Zxz -z1 --build "$stage" "/out/$name.deb" >/dev/null
  bash /src/deploy/package/client.sh "$arch" "$version" "$programs/godwit-client" /out
}

build_criu() {
  [[ ! -e $criu/built ]] || return 0
  say "building CRIU $CRIU_VERSION for $arch"
  criu_unpack /work "$criu"
  criu_make_for "$machine" "$criu" PLUGINDIR=/usr/lib/godwit/criu-plugins criu cuda_plugin
  touch "$criu/built"
}

build_godwit() {
  say "building Godwit $version for $arch"
  cargo_build godwit
  # In a call of its own, so that its dependencies get none of the features that the site needs.
  cargo_build godwit-client
}

cargo_build() {
  cd /src
  env GODWIT_DASHBOARD=prebuilt "CC_${triple//-/_}=${tools}gcc" "CXX_${triple//-/_}=/src/.cargo/c++.sh" \
    cargo build --release --frozen --target "$triple" --target-dir "$target" --package "$1" --bins
}

# godwit ARGUMENT...: runs the program that was just built.
godwit() {
  if [[ $machine == "$(uname -m)" ]]; then "$programs/godwit" "$@"; else "qemu-$machine" "$programs/godwit" "$@"; fi
}

install_into() {
  local to=$1 strip=(--strip "--strip-program=${tools}strip")
  install -D "${strip[@]}" -t "$to/bin" "$programs"/{godwit,godwit-runtime}
  install -D "${strip[@]}" -t "$to/lib/godwit" "$criu/criu/criu"
  install -D "${strip[@]}" -m 644 -t "$to/lib/godwit/criu-plugins" "$criu/plugins/cuda/cuda_plugin.so"
  install /src/deploy/diag-modules.sh "$to/lib/godwit/diag-modules"

  install -D -m 644 -t "$to/lib/systemd/system" /src/deploy/{godwit,godwit-forwarding}.service /src/deploy/godwit-reboot.{service,timer}
  install -D -m 644 /src/deploy/godwit-networkd.conf "$to/lib/systemd/networkd.conf.d/godwit.conf"
  install -D -m 644 /src/deploy/godwit-sysctl.conf "$to/lib/sysctl.d/60-godwit.conf"

  mkdir -p "$to"/share/{bash-completion/completions,zsh/vendor-completions,fish/vendor_completions.d}
  godwit completions bash >"$to/share/bash-completion/completions/godwit"
  godwit completions zsh >"$to/share/zsh/vendor-completions/_godwit"
  godwit completions fish >"$to/share/fish/vendor_completions.d/godwit.fish"
  godwit man "$to/share/man/man1"
  install -m 644 /src/deploy/package/godwit-runtime.1 "$to/share/man/man1"
  gzip -9n "$to"/share/man/man1/*.1

  local docs=$to/share/doc/godwit
  install -D -m 644 -t "$docs" /src/{README.md,CHANGELOG.md,LICENSE} /src/deploy/config/godwit.toml
  install -d "$to/share/godwit"
  cp -r /src/deploy/helm/godwit "$to/share/godwit/helm"
  (cd /src && find docs -name '*.md' -exec install -D -m 644 {} "$docs/{}" \;)
  install -D -m 644 -t "$docs/criu-patches" /src/deploy/criu/patches/*.patch
  install -m 644 "$criu/COPYING" "$docs/LICENSE.criu"
  install -m 644 /usr/share/doc/libnet1-dev/copyright "$docs/LICENSE.libnet"
  sed "s/@CRIU_VERSION@/$CRIU_VERSION/g; s/@CRIU_SHA256@/$CRIU_SHA256/" /src/deploy/package/copyright >"$docs/copyright"
}

# The demo's scripts, with what a checkout would compile for them.
install_demo() {
  local to=$1/lib/godwit/demo
  install -D -t "$to" /src/deploy/demo.sh
  install -D -t "$to/lab" /src/deploy/lab/{lab,site-init}
  install -D -m 644 -t "$to/lab/lib" /src/deploy/lab/lib/*.sh
  install -D -m 644 -t "$to/lib" /src/deploy/lib/debian.sh
  "${tools}gcc" -O2 -s -shared -fPIC -o "$to/lab/limits.so" /src/deploy/lab/limits.c -ldl -lpthread
  IMAGE_TARGET=$triple CARGO_TARGET_DIR=/work/static /src/tests/workload/image.sh "$to/workload.tar" >/dev/null
  install -t "$to" "/work/static/$triple/release/workload"
  ln -s ../lib/godwit/demo/demo.sh "$1/bin/godwit-demo"
}

binaries() { printf '%s\n' "$1"/bin/{godwit,godwit-runtime} "$1"/lib/godwit/criu; }

check_glibc() {
  local needed
  needed=$(binaries "$1" | xargs "${tools}objdump" -T "$programs/godwit-client" | grep -oP 'GLIBC_\K[0-9.]+' | sort -V | tail -n 1)
  printf '%s\n' "$needed" "$GLIBC_MAX" | sort -CV && return
  say "the programs need glibc $needed, and Ubuntu 22.04 has $GLIBC_MAX"
  return 1
}

write_control() {
  local stage=$1 libraries
  install -D -t "$stage/DEBIAN" /src/deploy/package/{preinst,postinst,prerm,postrm}
  # dpkg-shlibdeps wants to be in a source package.
  mkdir -p /work/shlibdeps/debian
  touch /work/shlibdeps/debian/control
  libraries=$(cd /work/shlibdeps && binaries "$stage/usr" | DEB_HOST_ARCH=$arch xargs dpkg-shlibdeps -O --warnings=0)
  sed "s/@VERSION@/$version/; s/@ARCH@/$arch/; s/@SIZE@/$(du -sk "$stage/usr" | cut -f1)/; s/@LIBRARIES@/${libraries#*=}/" \
    /src/deploy/package/control >"$stage/DEBIAN/control"
  (cd "$stage" && find usr -type f -print0 | sort -z | xargs -0 md5sum >DEBIAN/md5sums)
}

main
