#!/usr/bin/env bash
# Installs the package on two stock guests under QEMU and moves redis there and back. Run it as root.
#
#   tests/vm.sh [--keep] [--kubernetes] [GUEST...]     default: debian13 debian12
#   tests/vm.sh --quotas                               only the tests of project quotas, on Debian's kernel
#
# GUEST is debian13, debian12, arm64 (Debian 13) or arm64-16k (Debian 13 with 16 KiB pages). The package is built first,
# unless $GODWIT_DEB names one. The guests are emulated, on a bridge in a network namespace with no way out. Their disks are
# cached in $GODWIT_CACHE (default /var/cache/godwit-build), and their logs go to target/vm/. --keep leaves the guests
# running after a failure. --kubernetes makes each guest the node of a cluster, and moves a Pod; it needs micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."
umask 022

say() { printf 'vm [%d:%02d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) "$*" >&2; }
die() {
  say "FAILED: $*"
  exit 1
}

# shellcheck source=deploy/lib/debian.sh
. deploy/lib/debian.sh
# shellcheck source=tests/vm/image.sh
. tests/vm/image.sh
# shellcheck source=tests/vm/guests.sh
. tests/vm/guests.sh
# shellcheck source=tests/vm/checks.sh
. tests/vm/checks.sh
# shellcheck source=tests/vm/kubernetes.sh
. tests/vm/kubernetes.sh
# shellcheck source=tests/vm/quotas.sh
. tests/vm/quotas.sh
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh

cache=${GODWIT_CACHE:-/var/cache/godwit-build}/vm
keep=no scenario=with_docker

# choose GUEST: sets suite, arch, and kernel, which is Debian's name for the kernel's flavour.
choose() {
  case $1 in
    debian13) suite=trixie arch=amd64 kernel=amd64 ;;
    debian12) suite=bookworm arch=amd64 kernel=amd64 ;;
    arm64) suite=trixie arch=arm64 kernel=arm64 ;;
    arm64-16k) suite=trixie arch=arm64 kernel=arm64-16k ;;
    *) die "unknown guest $1 (try --help)" ;;
  esac
}

test_guest() {
  choose "$1"
  logs=$PWD/target/vm/$1
  rm -rf "$logs"
  mkdir -p "$logs"
  deb=${GODWIT_DEB:-$(deploy/package.sh --arch "$arch" | grep '/godwit_.*\.deb$')}
  make_image
  say "$1: booting"
  start_guests
  install_package
  "$scenario" "$1"
  stop_guests
  say "$1: passed"
}

with_docker() {
  lab_leaves_cgroups_as_they_were
  found_mesh
  redis_moves_there_and_back
  upgrade_leaves_containers_running
  if [[ $1 == debian13 ]]; then
    runc_engine_confines_containers
    reboot_does_not_wait_for_containers
  fi
  purge_leaves_nothing
}

finish() {
  (($? != 0)) || return 0
  collect_logs
  if [[ $keep == yes ]]; then say "the guests keep running in the network namespace $NETNS"; else stop_guests; fi
}

guests=()
for argument in "$@"; do
  case $argument in
    --keep) keep=yes ;;
    --kubernetes) scenario=a_pod_moves_between_clusters ;;
    --quotas) scenario=test_quotas ;;
    -h | --help)
      sed -n '2,10s/^# \{0,1\}//p' "$0"
      exit 0
      ;;
    *) choose "$argument" && guests+=("$argument") ;;
  esac
done
((${#guests[@]})) || guests=(debian13 debian12)
((EUID == 0)) || die "run as root"
tests/setup.sh
mkdir -p "$cache"
install_qemu
if [[ $scenario == test_quotas ]]; then
  logs=$PWD/target/vm/quotas
  test_quotas
  exit
fi
trap finish EXIT
trap 'exit 1' INT TERM
for guest in "${guests[@]}"; do test_guest "$guest"; done
echo "vm: ${#guests[@]} passed, 0 failed"
