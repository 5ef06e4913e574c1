#!/usr/bin/env bash
# Builds a root file system for `docker import` for each application, from Debian's packages, with the application's
# configuration and clients:
#
#     tests/applications/images.sh DIR
#
# As root; needs debootstrap and Debian's mirror. Prints their location: DIR/KEY/{redis,postgresql,nginx,python}. The key
# is a hash of this script's directory, so that a second run does nothing.
set -euo pipefail
export LC_ALL=C
umask 022

declare -A PACKAGES=(
  [redis]="redis-server redis-tools"
  [postgresql]="postgresql"
  [nginx]="nginx-light wrk"
  [python]="python3-minimal libpython3-stdlib"
)

here=$(dirname -- "$(readlink -f -- "${BASH_SOURCE[0]}")")
# shellcheck source=deploy/lab/lib/common.sh
. "$here/../../deploy/lab/lib/common.sh"
# shellcheck source=deploy/lab/lib/base.sh
. "$here/../../deploy/lab/lib/base.sh"

[ $# -eq 1 ] || { echo "usage: $0 DIR" >&2; exit 2; }
check_root
mkdir -p "$1"
folder=$(realpath -- "$1")
key=$(cd "$here" && find . -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum | cut -c1-16)

exec 8>"$folder/lock"
flock 8
if [ -d "$folder/$key" ]; then
  echo "$folder/$key"
  exit
fi
find "$folder" -mindepth 1 -maxdepth 1 -type d -exec rm -rf --one-file-system {} + # of other keys, or unfinished
build=$folder/.build
log=$folder/build.log
mkdir "$build"

# install_into ROOT PACKAGES...: no daemon starts. A mount namespace of its own: no mount is left in the machine's table.
install_into() {
  # shellcheck disable=SC2016 # expanded there
  unshare --mount -- bash -euc '
    mount -t proc proc "$1/proc"
    export DEBIAN_FRONTEND=noninteractive
    chroot "$1" apt-get -q -y --no-install-recommends install "${@:2}"
    chroot "$1" apt-get clean' - "$@" >>"$log" 2>&1 || die "installing ${*:2} failed: $(tail -n 3 "$log")"
}

say "building the applications' root file systems in $folder (log: $log)"
debian_root "$build/debian" "$log"
printf '#!/bin/sh\nexit 101\n' >"$build/debian/usr/sbin/policy-rc.d"
chmod 755 "$build/debian/usr/sbin/policy-rc.d"
printf 'path-exclude=/usr/share/%s/*\n' doc man locale info >"$build/debian/etc/dpkg/dpkg.cfg.d/small"
rm -rf "$build"/debian/usr/share/{doc,man,locale,info} "$build"/debian/var/cache/apt/archives/*.deb
chroot "$build/debian" apt-get -q -o Acquire::Languages=none update >>"$log" 2>&1 || die "apt-get update failed: $(tail -n 3 "$log")"

for application in "${!PACKAGES[@]}"; do
  root=$build/$application
  cp -a --reflink=auto -- "$build/debian" "$root"
  read -r -a packages <<<"${PACKAGES[$application]}"
  install_into "$root" "${packages[@]}"
  rm -rf "${root:?}"/var/lib/apt/lists/* "$root"/var/cache/{apt,debconf}/* "$root"/var/log/*
  # It takes more room than all the rest, and is for PostgreSQL's JIT, which is off.
  rm -f "$root"/usr/lib/*/lib{LLVM,z3}.so*
  if [ -d "$here/$application" ]; then cp -R -- "$here/$application/." "$root/"; fi
done
rm -rf --one-file-system "$build/debian"
mv "$build" "$folder/$key"
say "the applications' root file systems are ready"
echo "$folder/$key"
