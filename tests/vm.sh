#!/usr/bin/env bash
# Installs the package on two stock guests under QEMU and moves redis between them. Run it as root.
#
#   tests/vm.sh [--keep] [--kubernetes] [--cpu1 MODEL] [--cpu2 MODEL] [NAME...]     default: debian13 debian12
#   tests/vm.sh reboot                          shutdowns by systemd, which drain the guests
#   tests/vm.sh release upgrade                 the install script, on new machines and on sites of the last release
#   tests/vm.sh firewalld                       a published port of a guest with firewalld
#   tests/vm.sh watchdog                        only debian13's step in which systemd restarts a stopped daemon
#   tests/vm.sh --criu [xsave|pauth|diag]...    small guests with only CRIU
#   tests/vm.sh --quotas                        a small guest with the tests of project quotas
#   tests/vm.sh --tracking [bookworm|trixie]... small guests with the tests of the tracking of file changes
#   tests/vm.sh --baseline [haswell|nehalem]... a move from this host to a poorer CPU, by the debug build or $GODWIT_BIN
#
# NAME is a system: debian13, debian12, sid, arm64 (Debian 13) or arm64-16k (with 16 KiB pages). Or it is a pair of unlike guests:
# kernels, processors, diag, or unlike for those three in one. --cpu1 and --cpu2 give a guest one of QEMU's CPU models. --keep leaves
# the guests running after a failure. --kubernetes makes each guest the node of a cluster, and moves a Pod; it needs micromamba.
#
# The package is built first, unless $GODWIT_DEB names one. The guests are emulated, on a bridge in a network namespace with no way
# out. Their disks are cached in $GODWIT_CACHE (default /var/cache/godwit-build), and their logs go to target/vm/.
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
# shellcheck source=deploy/criu/lib.sh
. deploy/criu/lib.sh
# shellcheck source=tests/vm/image.sh
. tests/vm/image.sh
# shellcheck source=tests/vm/guests.sh
. tests/vm/guests.sh
# shellcheck source=tests/vm/checks.sh
. tests/vm/checks.sh
# shellcheck source=tests/vm/kubernetes.sh
. tests/vm/kubernetes.sh
# shellcheck source=tests/vm/unlike.sh
. tests/vm/unlike.sh
# shellcheck source=tests/vm/reboot.sh
. tests/vm/reboot.sh
# shellcheck source=deploy/release/testing.sh
. deploy/release/testing.sh
# shellcheck source=tests/vm/release.sh
. tests/vm/release.sh
# shellcheck source=tests/vm/diag.sh
. tests/vm/diag.sh
# shellcheck source=tests/vm/initramfs.sh
. tests/vm/initramfs.sh
# shellcheck source=tests/vm/criu.sh
. tests/vm/criu.sh
# shellcheck source=tests/vm/quotas.sh
. tests/vm/quotas.sh
# shellcheck source=tests/vm/tracking.sh
. tests/vm/tracking.sh
# shellcheck source=tests/vm/lab.sh
. tests/vm/lab.sh
# shellcheck source=tests/vm/baseline.sh
. tests/vm/baseline.sh
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh

cache=${GODWIT_CACHE:-/var/cache/godwit-build}/vm
keep=no mode=docker chosen_cpus=()

# choose NAME: sets the installation, the scenario, the disk and the guests. A disk has a suite, an arch, Debian's name for its kernel's flavour, and
# the kernels of kernel_suites. Guest N has the CPU model cpus[N], and boots the kernel of the suite kernels[N].
choose() {
  installation=install_package scenario=with_docker suite=trixie arch=amd64 kernel=amd64 kernel_suites=(trixie bookworm) cpus=() kernels=()
  case $1 in
    debian13) ;;
    debian12) suite=bookworm kernel_suites=(bookworm) ;;
    sid) scenario=only_moves suite=sid kernel_suites=(sid) ;;
    arm64 | arm64-16k) arch=arm64 kernel=$1 kernel_suites=(trixie) cpus=([1]=cortex-a76 [2]=cortex-a76) ;;
    reboot) scenario=shutdowns_drain ;;
    release) installation=install_from_release scenario=join_and_move ;;
    upgrade) installation=install_last_release scenario=upgrade_by_apt ;;
    firewalld) scenario=moves_behind_firewalld ;;
    watchdog) scenario=only_watchdog ;;
    kernels) scenario=redis_returns_to_the_older_kernel kernels[1]=bookworm ;;
    processors) scenario=redis_stays_off_a_cpu_with_more_registers cpus[1]=Haswell ;;
    diag) scenario=redis_moves_without_diag_modules ;;
    unlike) scenario=all_differences kernels[1]=bookworm cpus=([1]=Haswell [2]=Haswell) ;;
    *) die "unknown guests $1 (try --help)" ;;
  esac
  [[ $mode != kubernetes ]] || scenario=a_pod_moves_between_clusters
  local n
  for n in 1 2; do cpus[n]=${chosen_cpus[n]:-${cpus[n]:-max}} kernels[n]=${kernels[n]:-$suite}; done
}

# new_logs NAME: sets `logs` to an empty directory.
new_logs() {
  logs=$PWD/target/vm/$1
  rm -rf "$logs"
  mkdir -p "$logs"
}

test_guests() {
  choose "$1"
  new_logs "$1"
  deb=${GODWIT_DEB:-$(deploy/package.sh --arch "$arch" | grep '/godwit_.*\.deb$')}
  make_image
  say "$1: booting"
  start_guests
  "$installation"
  "$scenario" "$1"
  stop_guests
}

with_docker() {
  lab_leaves_cgroups_as_they_were
  found_mesh
  deploy_redis
  redis_moves_there_and_back
  upgrade_leaves_containers_running
  if [[ $1 == debian13 ]]; then
    stopped_event_loop_is_restarted
    runc_engine_confines_containers
    reboot_does_not_wait_for_containers
  fi
  purge_keeps_the_data_and_its_commands_leave_nothing
}

only_moves() {
  found_mesh_with_redis_image
  deploy_redis
  redis_moves_there_and_back
}

only_watchdog() {
  found_mesh_with_redis_image
  deploy_redis
  stopped_event_loop_is_restarted
}

# finish COLLECT STOP: after a failure, calls the functions that save the logs and end the guests.
finish() {
  (($? != 0)) || return 0
  "$1"
  if [[ $keep == yes ]]; then say "the guests keep running in the network namespace $NETNS"; else "$2"; fi
}

names=()
while (($#)); do
  case $1 in
    --keep) keep=yes ;;
    --kubernetes | --criu | --quotas | --tracking | --baseline) mode=${1#--} ;;
    --cpu[12])
      chosen_cpus[${1#--cpu}]=${2:?$1 takes a CPU model}
      shift
      ;;
    -h | --help)
      sed -n '2,19s/^# \{0,1\}//p' "$0"
      exit 0
      ;;
    *) names+=("$1") ;;
  esac
  shift
done
case $mode in
  quotas) run=test_quotas names=(quotas) ;;
  tracking)
    run=test_tracking
    ((${#names[@]})) || names=(bookworm trixie)
    ;;
  criu)
    run=test_criu
    ((${#names[@]})) || names=(xsave pauth diag)
    for name in "${names[@]}"; do choose_criu_test "$name"; done
    ;;
  baseline)
    run=test_baseline
    ((${#names[@]})) || names=(haswell nehalem)
    for name in "${names[@]}"; do choose_baseline "$name"; done
    require_cpuid_faulting
    ;;
  *)
    run=test_guests
    ((${#names[@]})) || names=(debian13 debian12)
    for name in "${names[@]}"; do choose "$name"; done
    ;;
esac
((EUID == 0)) || die "run as root"
tests/setup.sh
mkdir -p "$cache"
install_qemu
case $run in
  test_guests) trap 'finish collect_logs stop_guests' EXIT ;;
  test_baseline) trap 'finish collect_site_logs stop_lab_and_guest' EXIT ;;
esac
trap 'exit 1' INT TERM
for name in "${names[@]}"; do
  "$run" "$name"
  say "$name: passed"
done
echo "vm: ${#names[@]} passed, 0 failed"
