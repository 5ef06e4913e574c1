#!/usr/bin/env bash
# Builds a root file system for `docker import` for each application, from Debian's packages, with the application's
# configuration and clients:
#
#     tests/applications/images.sh DIR [APPLICATION...]
#
# As root; needs debootstrap and Debian's mirror. Prints DIR/KEY, which has a directory for each application; by default
# for those of the default suite. The key is a hash of this script. A second run only brings the applications' own files up to date.
# The roots with Debian's packages alone stay in $GODWIT_CACHE (default /var/cache/godwit-build), for other clones to copy.
set -euo pipefail
export LC_ALL=C
umask 022

declare -A PACKAGES=(
  [redis]="redis-server redis-tools"
  [postgresql]="postgresql"
  [nginx]="nginx-light wrk"
  [python]="python3-minimal libpython3-stdlib"
  [cases]="python3-minimal libpython3-stdlib"
  [web]="python3-psycopg2 python3-paho-mqtt"
  [php]="nginx-light php-fpm php-pgsql php-redis php-curl cron"
  [proxy]="caddy python3-websockets"
  [mosquitto]="mosquitto mosquitto-clients"
  [supervisors]="s6 runit busybox daemontools procps"
  [mariadb]="mariadb-server"
  [jvm]="default-jre-headless"
  [go]="golang-go"
  [nodejs]="nodejs"
  [onnx]="python3-onnxruntime python3-onnx python3-numpy"
)

# A command that runs in the root once its files are there.
declare -A BUILD=(
  [go]="cd /srv; CGO_ENABLED=0 GOCACHE=/tmp/cache go build -o service service.go; rm -rf /usr/lib/go* /usr/share/go* /tmp/cache"
)

here=$(dirname -- "$(readlink -f -- "${BASH_SOURCE[0]}")")
# shellcheck source=deploy/lab/lib/common.sh
. "$here/../../deploy/lab/lib/common.sh"
# shellcheck source=deploy/lab/lib/base.sh
. "$here/../../deploy/lab/lib/base.sh"

[ $# -ge 1 ] || { echo "usage: $0 DIR [APPLICATION...]" >&2; exit 2; }
applications=("${@:2}")
[ $# -gt 1 ] || applications=(redis cases)
check_root
mkdir -p "$1"
folder=$(realpath -- "$1")
key=$(sha256sum <"$here/images.sh" | cut -c1-16)

exec 8>"$folder/lock"
flock 8
find "$folder" -mindepth 1 -maxdepth 1 -type d ! -name "$key" -exec rm -rf --one-file-system {} + # of other keys, or unfinished
mkdir -p "$folder/$key"
log=$folder/build.log

cache=$(realpath -m "${GODWIT_CACHE:-/var/cache/godwit-build}")/applications
mkdir -p "$cache/$key"
exec 7>"$cache/lock"
flock 7
touch "$cache/$key"
find "$cache" -mindepth 1 -maxdepth 1 -type d -mtime +30 -exec rm -rf --one-file-system {} +

# in_root COMMAND: in a mount namespace of its own, so that no mount is left in the machine's table.
in_root() {
  # shellcheck disable=SC2016 # expanded there
  unshare --mount -- bash -euc '
    mount -t proc proc "$1/proc"
    DEBIAN_FRONTEND=noninteractive chroot "$1" sh -ec "$2"' - "$root" "$1" >>"$log" 2>&1 || die "$1 failed: $(tail -n 3 "$log")"
}

# The root that all others start from. Its packages start no daemon.
make_debian() {
  debian_root "$root" "$log"
  printf '#!/bin/sh\nexit 101\n' >"$root/usr/sbin/policy-rc.d"
  chmod 755 "$root/usr/sbin/policy-rc.d"
  printf 'path-exclude=/usr/share/%s/*\n' doc locale info >"$root/etc/dpkg/dpkg.cfg.d/small"
  echo force-unsafe-io >>"$root/etc/dpkg/dpkg.cfg.d/small"
  rm -rf "$root"/usr/share/{doc,locale,info} "$root"/var/cache/apt/archives/*.deb
  in_root 'apt-get -q -o Acquire::Languages=none update'
  mv "$root" "$cache/$key/debian"
}

# install_packages APPLICATION: makes its root in the cache, without its own files.
install_packages() {
  local root=$cache/.build
  rm -rf --one-file-system "$root"
  [ -d "$cache/$key/debian" ] || make_debian
  cp -a --reflink=auto -- "$cache/$key/debian" "$root"
  in_root "apt-get -q -y --no-install-recommends install ${PACKAGES[$1]}; apt-get clean"
  rm -rf "${root:?}"/var/lib/apt/lists/* "$root"/var/cache/{apt,debconf}/* "$root"/var/log/* "$root"/usr/share/man
  # It takes more room than all the rest, and is for PostgreSQL's JIT, which is off.
  rm -f "$root"/usr/lib/*/lib{LLVM,z3}.so*
  mv "$root" "$cache/$key/$1"
}

# is_current APPLICATION: whether its root has its present files. If it has no build step, they are copied again.
is_current() {
  local file
  [ -d "$here/$1" ] || return 0
  while read -r file; do
    cmp -s "$here/$1/$file" "$folder/$key/$1/$file" && continue
    [ -z "${BUILD[$1]:-}" ] || return 1
    install -D -m 644 "$here/$1/$file" "$folder/$key/$1/$file"
  done < <(find -L "$here/$1" -type f -printf '%P\n')
}

for application in "${applications[@]}"; do
  [ -n "${PACKAGES[$application]:-}" ] || die "there is no application $application, only ${!PACKAGES[*]}"
  if [ -d "$folder/$key/$application" ] && is_current "$application"; then continue; fi
  rm -rf --one-file-system "${folder:?}/$key/$application"
  say "building the root file system of $application in $folder (log: $log)"
  [ -d "$cache/$key/$application" ] || install_packages "$application"
  root=$folder/.build
  cp -a --reflink=auto -- "$cache/$key/$application" "$root"
  if [ -d "$here/$application" ]; then cp -RL -- "$here/$application/." "$root/"; fi
  [ -z "${BUILD[$application]:-}" ] || in_root "${BUILD[$application]}"
  mv "$root" "$folder/$key/$application"
done
echo "$folder/$key"
