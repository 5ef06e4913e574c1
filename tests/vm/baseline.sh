# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets cache and logs
# shellcheck disable=SC2016 # commands in single quotes are expanded in a site
# Moves baseline.c from the host's CPU, under real CPUID faulting, to a poorer CPU that QEMU emulates.

BASELINE_BRAND='Godwit baseline CPU'

# choose_baseline NAME: sets the guest's CPU model, and the highest baseline that this model has.
choose_baseline() {
  case $1 in
    haswell) model=Haswell baseline=x86-64-v3 ;;
    nehalem) model=Nehalem baseline=x86-64-v2 ;;
    *) die "unknown CPU $1 (try --help)" ;;
  esac
}

# 77 is the usual exit status of a skipped test.
require_cpuid_faulting() {
  ! grep -qw cpuid_fault /proc/cpuinfo || return 0
  say "baselines were NOT TESTED: this host has no CPUID faulting (the flag cpuid_fault in /proc/cpuinfo)"
  exit 77
}

test_baseline() {
  choose_baseline "$1"
  new_logs "baseline-$1"
  start_lab_and_guest "$model"
  found_mesh_with_guest
  load_hasher_image
  a_container_without_a_baseline_is_declined
  a_container_with_a_baseline_runs_on_the_poorer_cpu
  collect_site_logs
  stop_lab_and_guest
}

a_container_without_a_baseline_is_declined() {
  deploy_hasher plain
  [[ $(ask_hasher started) != "$BASELINE_BRAND" ]] || die "a container without a baseline is shown the baseline's CPU"
  ! move_to_guest plain || die "the container has moved without a baseline"
  local words
  for words in "its CPU lacks" "--baseline $baseline"; do
    grep -qF -e "$words" "$logs/plain.move" || die "the error lacks '$words': $(cat "$logs/plain.move")"
  done
  expect "the number of freezes" 0 "$(freezes_at_s1)"
  hasher_is_intact
  at s1 'godwit rm --force plain >/dev/null'
  eventually "s1 has removed it" at s1 '! pgrep -x hasher'
}

a_container_with_a_baseline_runs_on_the_poorer_cpu() {
  deploy_hasher masked --baseline "$baseline"
  expect "the CPU at s1" "$BASELINE_BRAND" "$(ask_hasher cpu)"
  expect_supervisor s1
  move_to_guest masked || die "the move failed: $(tail -n 5 "$logs/masked.move")"
  expect "the number of freezes" 1 "$(freezes_at_s1)"
  eventually "s1 has released it" at s1 '! pgrep -x "hasher|godwit-baseline"'
  hasher_is_intact
  expect_supervisor g2
  expect "the CPU at the start" "$BASELINE_BRAND" "$(ask_hasher started)"
  at g2 'cat /proc/$(pgrep -x hasher)/root/proc/cpuinfo' >"$logs/cpuinfo"
  grep -q "^model name.*$BASELINE_BRAND" "$logs/cpuinfo" || die "/proc/cpuinfo at g2 is not the baseline's"
  # QEMU has no CPUID faulting, so the process now sees the guest's own CPU.
  [[ $(ask_hasher cpu) == *"$model"* ]] || die "the process does not run on a $model, but on '$(ask_hasher cpu)'"
  # The thread would compete with runc for the container's CPU quota.
  expect "the working thread's exit" ok "$(ask_hasher stop)"
  expect "the digest by exec" "$digest  /data" "$(at g2 'godwit exec masked -- /bin/sha256sum /data' </dev/null)"
}

# Loads the image at s1, and sets `digest` to the SHA-256 of its data.
load_hasher_image() {
  local root=$cache/run/hasher
  mkdir -p "$root/bin"
  cc "${SUBJECT_FLAGS[@]}" -fno-builtin -o "$root/bin/hasher" tests/vm/baseline.c -l:libcrypto.so.3
  cp /bin/sh /bin/sha256sum "$root/bin"
  copy_libraries "$root" "$root"/bin/*
  head -c 1M /dev/urandom >"$root/data"
  read -r digest _ < <(sha256sum "$root/data")
  tar -c -f "$root.tar" -C "$root" .
  arch=amd64 guest_image hasher:latest '["/bin/hasher"]' "$root.tar" | at s1 'cat >/tmp/hasher.tar; godwit load /tmp/hasher.tar >/dev/null'
}

# deploy_hasher NAME [OPTION...]: at s1. Sets `address`.
deploy_hasher() {
  say "deploying $*"
  at s1 "godwit deploy --memory 64m --cpus 0.2 --name $* hasher:latest >/dev/null"
  address=$(at s1 'godwit ps --json' | jq -r --arg name "$1" '.[] | select(.name == $name) | .address')
  eventually "$1 listens" ask_hasher worker
  expect "the count" 1 "$(ask_hasher count)"
}

ask_hasher() { on_bridge timeout 120 bash -ec 'exec 3<>"/dev/tcp/$0/7000"; printf %s "$1" >&3; cat <&3' "$address" "$1"; }

move_to_guest() {
  say "asking to move $1 to g2"
  eventually "g2 can take containers" guest_has_room
  at s1 "godwit migrate $1 --to g2 --wait" >"$logs/$1.move" 2>&1
}

freezes_at_s1() { at s1 'grep -ac "begin.* action=Freeze" /var/log/godwit.log || true'; }

hasher_is_intact() {
  expect "the count" 2 "$(ask_hasher count)"
  expect "the digest of a copy" "$digest" "$(ask_hasher hash)"
  expect "the digest by a new process" "$digest  -" "$(ask_hasher spawn)"
  expect "the working thread" ok "$(ask_hasher worker)"
}

# expect_supervisor SITE
expect_supervisor() {
  expect "the tracer of all threads at $1" godwit-baseline \
    "$(at "$1" 'sed -n "s|^TracerPid:\t\(.*\)|/proc/\1/comm|p" /proc/$(pgrep -x hasher)/task/*/status | sort -u | xargs cat 2>&1')"
}
