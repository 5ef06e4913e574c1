# shellcheck shell=bash
# Shifts the wall clock of `godwit` in one site. All sites share the kernel's clock, so `lab exec` preloads clock.c there.

clock_command() {
  [ $# -eq 2 ] || die "clock: SITE and OFFSET"
  check_root
  check_site "$1"
  [[ $2 =~ ^([+-]?)(0|[1-9][0-9]{0,9})([smhd]?)$ ]] || die "clock: offset '$2': for example +90, -10m or +1d"
  local seconds=${BASH_REMATCH[1]}${BASH_REMATCH[2]}
  case ${BASH_REMATCH[3]} in
    m) seconds=$((seconds * 60)) ;;
    h) seconds=$((seconds * 3600)) ;;
    d) seconds=$((seconds * 86400)) ;;
  esac
  take_lock
  install_library clock
  # In place and at a fixed width, because running daemons have the file mapped.
  printf '%20d\n' "$seconds" 1<>"$RUN/bin/clock-$1"
}
