#!/bin/busybox sh
# shellcheck shell=dash disable=SC2317 # the argument calls the functions
# The init of the small guests of criu.sh. Its argument is a list of the steps below, and it prints "steps passed" if all succeed.
# The disk carries a checkpoint from one guest to the next.
export PATH=/usr/bin:/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t sysfs sys /sys
mount -t devtmpfs dev /dev
mkdir /dev/pts
mount -t devpts devpts /dev/pts
for module in /modules/*; do insmod "$module"; done
echo 1 >/proc/sys/debug/exception-trace
dmesg -n 7
ip link set lo up

# The subject runs in a network namespace of its own, which CRIU leaves to its caller, as it does for a container.
touch /run/net
unshare --net=/run/net ip link set lo up
# Its process id must be free in the next guest.
first_pid=1000

# start [SOCKET...]: starts subject.c with sockets of these kinds.
start() {
  first_pid=$((first_pid + 1000))
  echo "$first_pid" >/proc/sys/kernel/ns_last_pid
  nsenter --net=/run/net subject "$@" </dev/null >/tmp/pid
  echo 200 >/proc/sys/kernel/ns_last_pid
}

run_criu() { criu "$@" --images-dir /tmp/images --log-file /tmp/criu.log -v4 --tcp-established --network-lock skip; }

try_dump() {
  rm -rf /tmp/images
  mkdir /tmp/images
  run_criu dump --tree "$(cat /tmp/pid)" --external "net[$(stat -c %i /run/net)]:net"
}

dump() {
  try_dump
  tar -c -f /dev/vda -C /tmp images pid
  sync
}

# dump_is_refused KIND...: for each kind, the dump of such a subject fails for that cause, and the subject runs on.
dump_is_refused() {
  for kind in "$@"; do
    start "$kind"
    if try_dump; then return 1; fi
    grep -E 'Sockets .* are not collected|in the middle of SVE code' /tmp/criu.log
    answers
  done
}

restore() {
  tar -x -f /dev/vda -C /tmp
  run_criu restore --restore-detached --inherit-fd 'fd[3]:net' 3</run/net
}

load_diag_modules() { for module in /diag/*; do grep -q "^$(basename "${module#*-}" .ko) " /proc/modules || insmod "$module"; done; }

# Asks the subject to check itself, and prints its answer, or "died".
ask() {
  rm -f /tmp/answer
  kill -USR1 "$(cat /tmp/pid)" || true
  until [ -s /tmp/answer ]; do
    grep -qs '^State:.[^Z]' "/proc/$(cat /tmp/pid)/status" || echo died >>/tmp/answer
    sleep 0.2
  done
  tee /dev/console </tmp/answer
}

answers() { [ "$(ask)" = intact ]; }
dies() { [ "$(ask)" = died ]; }

(
  set -e
  eval "$1"
)
# shellcheck disable=SC2181 # as a condition, the steps would ignore set -e
if [ $? = 0 ]; then echo "steps passed"; else grep -s -B3 Error /tmp/criu.log; fi
poweroff -f
