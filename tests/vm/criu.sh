# shellcheck shell=bash disable=SC2154 # tests/vm.sh and initramfs.sh set cache, logs and small
# Dumps and restores subject.c with Godwit's CRIU in small guests, to show what differences of CPUs and kernels do to a process.
# criu-init.sh defines the steps that a guest runs.

# Lazy binding is what overflows the stack on x86, and some compilers turn it off by default. -O2 would remove the subject's frames.
SUBJECT_FLAGS=(-O1 -Wall -Wextra -pthread -z lazy)

# Emulating the architected cipher of pointer authentication would take most of the guest's time.
NEOVERSE_V1=neoverse-v1,pauth-impdef=on

# choose_criu_test NAME: sets the scenario and arch.
choose_criu_test() {
  case $1 in
    xsave) scenario=more_register_state_kills_a_process arch=amd64 ;;
    pauth) scenario=a_process_survives_gaining_pointer_authentication arch=arm64 ;;
    diag) scenario=a_dump_needs_only_the_diag_modules_of_its_sockets arch=amd64 ;;
    *) die "unknown test $1 (try --help)" ;;
  esac
}

test_criu() {
  choose_criu_test "$1"
  new_logs "criu-$1"
  new_small_guest "criu-$1" tests/vm/criu-init.sh
  add_modules modules virtio_pci virtio_blk tcp_diag veth crc32c_generic nf_tables nf_conntrack_netlink
  "add_programs_for_$arch"
  truncate -s 32M "$small/checkpoint"
  "$scenario"
  rm -rf "$small"
}

# glibc sizes the XSAVE area of its lazy binding once, at the start. On a CPU with more register state, XSAVE writes past that area
# into the stack. The restore succeeds, so Godwit must decline such a move beforehand.
more_register_state_kills_a_process() {
  steps Haswell 'start; dump'
  steps Haswell 'restore; answers'
  steps max 'restore; dies'
}

# The Cortex-A76 leaves return addresses unsigned, and the Neoverse-V1 would check them. CRIU turns the keys off, and they stay off
# over the next move. A thread in SVE code would lose its registers, so it is not dumped.
a_process_survives_gaining_pointer_authentication() {
  steps cortex-a76 'start; dump'
  steps "$NEOVERSE_V1" 'restore; answers; dump'
  steps "$NEOVERSE_V1" 'restore; answers; dump_is_refused sve'
}

# The guest starts with the diag modules for TCP alone, as Raspberry Pi OS has them.
a_dump_needs_only_the_diag_modules_of_its_sockets() {
  local others='unix udp packet netlink'
  add_modules diag "${DIAG_MODULES[@]}"
  steps max "criu check; start tcp raw; dump; restore; answers; dump_is_refused unix udp packet; load_diag_modules; start $others; dump; restore; answers"
}

# steps CPU STEPS: runs them in a new guest.
steps() {
  say "$1: $2"
  run_small_guest "$1" "$2" checkpoint >"$logs/last"
  cat "$logs/last" >>"$logs/console.log"
  grep -q '^steps passed' "$logs/last" || die "$(tail -n 40 "$logs/last")"
}

add_programs_for_amd64() {
  local criu
  criu=$(deploy/criu/build.sh)
  cc "${SUBJECT_FLAGS[@]}" -o "$small/subject" tests/vm/subject.c
  add_host_programs "$criu" "$small/subject"
}

# Cross-compiles in QEMU's root. Its glibc, like the subject, signs its return addresses.
add_programs_for_arm64() {
  local criu
  criu=/criu/$(criu_digest)
  install_in_qemu_root "${CRIU_TOOLS[@]}" "${CRIU_LIBRARIES[@]/%/:arm64}" crossbuild-essential-arm64
  [[ -x $cache/qemu$criu/criu/criu ]] || build_criu_for_arm64 "$criu"
  cp tests/vm/subject.c "$small"
  # shellcheck disable=SC2016 # expanded by the inner shell
  in_small_directory '
    aarch64-linux-gnu-strip -o root/usr/bin/criu "$1/criu/criu"
    shift
    aarch64-linux-gnu-gcc "$@" -mbranch-protection=standard -o root/usr/bin/subject subject.c
    qemu-aarch64 -E LD_TRACE_LOADED_OBJECTS=1 root/usr/bin/criu | grep -o "/[^ ]*\.so[^ ]*" | xargs cp --parents -t root' \
    "$criu" "${SUBJECT_FLAGS[@]}"
}

# build_criu_for_arm64 TREE: a path in QEMU's root.
build_criu_for_arm64() {
  say "building CRIU for arm64"
  rm -rf "$cache/qemu/criu"
  criu_fetch "$cache"
  criu_unpack "$cache" "$cache/qemu$1"
  cp deploy/criu/lib.sh "$cache/qemu/criu"
  # shellcheck disable=SC2016 # expanded by the inner shell
  in_root "$cache/qemu" bash -euc 'die() { echo "$*" >&2; exit 1; }; . /criu/lib.sh; criu_make_for aarch64 "$0" criu' "$1"
}
