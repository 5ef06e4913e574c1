# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets logs
# The scenarios in which the two guests differ: in their kernel, their CPU, their socket diag modules, or userfaultfd.

redis_returns_to_the_older_kernel() {
  found_mesh_with_redis_image
  deploy_redis
  redis_visits_the_newer_kernel
}

redis_stays_off_a_cpu_with_more_registers() {
  found_mesh_with_redis_image
  deploy_redis
  more_register_state_is_refused
}

redis_moves_without_diag_modules() {
  remove_diag_modules
  found_mesh_with_redis_image
  doctor_warns 1 "socket diag" unix_diag
  deploy_redis
  redis_moves_there_and_back
  a_unix_socket_needs_its_diag_module
}

# The three scenarios above in one mesh, because booting and founding take most of their time. g2 lacks userfaultfd besides.
all_differences() {
  remove_diag_modules
  refuse_userfaultfd
  found_mesh_with_redis_image
  doctor_warns 1 "socket diag" unix_diag
  doctor_warns 2 "CRIU: memory" userfaultfd
  deploy_redis
  redis_visits_the_newer_kernel
  a_unix_socket_needs_its_diag_module
  move 2 1 redis
  change_cpu 2 max
  eventually "g2 is back" hears_other 2
  more_register_state_is_refused
}

redis_visits_the_newer_kernel() {
  expect "the kernels" "6.1 6.12" "$(for n in 1 2; do on "$n" 'uname -r | cut -d. -f1,2'; done | xargs)"
  expect_verdict live-and-back
  redis_moves_there_and_back
}

# `tests/vm.sh --criu xsave` shows that this move would kill a process.
more_register_state_is_refused() {
  move_is_refused "register state"
  expect_verdict restart-only
}

# doctor_warns GUEST CHECK WORD
doctor_warns() {
  jq -e --arg name "$2" --arg word "$3" '.[] | select(.name == $name) | .verdict == "warn" and (.found | contains($word))' \
    "$logs/g$1.doctor" >/dev/null || die "the doctor does not warn of $3: see $logs/g$1.doctor"
}

# The kernel of g2 fails the system call until its next boot.
refuse_userfaultfd() {
  cc -O2 -Wall -static -o "$logs/no-userfaultfd" tests/vm/no-userfaultfd.c
  on 2 'cat >no-userfaultfd; chmod +x no-userfaultfd; ./no-userfaultfd /sys/fs/cgroup; rm -f /run/criu.kdat' <"$logs/no-userfaultfd"
}

# Replaces redis by one with a UNIX socket, and leaves that at g2.
a_unix_socket_needs_its_diag_module() {
  disconnect_clients
  on 1 'godwit rm --force redis >/dev/null'
  deploy_redis --unixsocket /redis.sock
  move_is_refused unix_diag
  add_diag_modules
  on 1 'systemctl restart godwit'
  eventually "the site is back" hears_other 2
  move 1 2 redis
  redis_is_intact
}

# expect_verdict VERDICT: what `godwit check` says of a move of redis from g1 to g2.
expect_verdict() {
  eventually "g2 can take containers" hears_other 1
  # The command fails if the container cannot move.
  on 1 'godwit check redis --json || true' >"$logs/check.json"
  expect "the verdict on g2" "$1" "$(jq -r '.sites[] | select(.name == "g2") | .verdict' "$logs/check.json")"
}

# move_is_refused WORDS: a move of redis from g1 fails with these words, before the freeze.
move_is_refused() {
  say "trying to move redis from g1"
  local before
  eventually "g2 can take containers" hears_other 1
  before=$(freezes 1)
  ! on 1 'godwit migrate redis --wait' >"$logs/refusal" 2>&1 || die "redis has moved"
  grep -qF "$1" "$logs/refusal" || die "the error lacks '$1': $(cat "$logs/refusal")"
  expect "the number of freezes" "$before" "$(freezes 1)"
  on 1 'pgrep -x redis-server >/dev/null' || die "redis does not run at g1"
  redis_is_intact
}
