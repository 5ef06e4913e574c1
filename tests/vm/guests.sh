# shellcheck shell=bash disable=SC2154 # tests/vm.sh and image.sh set cache, logs, image and arch
# Starts, reaches and stops the two guests. Guest N is called gN and has the address 192.0.2.N; the host is 192.0.2.254.

NETNS=godwit-vm

on_bridge() { ip netns exec "$NETNS" "$@"; }

# on N COMMAND: runs a shell command in a guest.
on() {
  on_bridge timeout 900 ssh -F /dev/null -i "$cache/key" -o BatchMode=yes -o StrictHostKeyChecking=no -o LogLevel=ERROR \
    -o UserKnownHostsFile=/dev/null -o ConnectTimeout=30 -o ServerAliveInterval=20 -o ControlMaster=auto -o ControlPersist=120 \
    -o "ControlPath=$cache/run/ssh-$1" "root@192.0.2.$1" "set -eu; $2"
}

# both FUNCTION: calls it for both guests side by side, with the guest's number.
both() {
  local first second status=0
  "$1" 1 &
  first=$!
  "$1" 2 &
  second=$!
  wait "$first" || status=$?
  wait "$second" || status=$?
  return "$status"
}

# eventually WHAT COMMAND...: repeats the command until it succeeds.
eventually() {
  local deadline=$((SECONDS + 600))
  until "${@:2}" >"$logs/last-try" 2>&1; do
    ((SECONDS < deadline)) || die "timed out waiting until $1: $(tail -n 5 "$logs/last-try")"
    sleep 2
  done
}

# qemu PROGRAM ARGUMENT...: runs one of QEMU's programs in its root, where the cache is /vm.
qemu() {
  # shellcheck disable=SC2016 # expanded by the inner shell
  on_bridge unshare --mount -- sh -euc '
    mount --rbind /dev "$0/qemu/dev"
    mount -t proc proc "$0/qemu/proc"
    mount --bind "$0" "$0/qemu/vm"
    exec chroot "$0/qemu" "$@"' "$cache" "$@"
}

start_guests() {
  stop_guests
  mkdir "$cache/run"
  ip netns add "$NETNS"
  on_bridge ip link add br0 address 52:54:00:00:00:fe up type bridge
  on_bridge ip address add 192.0.2.254/24 dev br0
  both boot
  both await_boot
}

boot() {
  local disks=/vm/${image##*/} machine console
  case $arch in
    amd64) machine=(qemu-system-x86_64 -machine q35 -cpu max) console=ttyS0 ;;
    arm64) machine=(qemu-system-aarch64 -machine virt -cpu cortex-a76) console=ttyAMA0 ;;
  esac
  on_bridge ip tuntap add "tap$1" mode tap
  on_bridge ip link set "tap$1" master br0 up
  qemu qemu-img create -q -f qcow2 -F raw -b "$disks/disk.raw" "/vm/run/g$1.qcow2"
  # With 1 GiB, /run is smaller than a checkpoint may be.
  qemu "${machine[@]}" -accel tcg -smp 1 -m 1024 -nodefaults -display none -daemonize \
    -kernel "$disks/vmlinuz" -initrd "$disks/initrd" \
    -append "root=/dev/vda ro console=$console systemd.hostname=g$1" \
    -drive "file=/vm/run/g$1.qcow2,if=none,id=disk,cache=unsafe" -device virtio-blk-pci,drive=disk -device virtio-rng-pci \
    -netdev "tap,id=net,ifname=tap$1,script=no,downscript=no" -device "virtio-net-pci,netdev=net,romfile=,mac=52:54:00:00:00:0$1" \
    -serial "file:/vm/run/g$1.console"
}

await_boot() { eventually "g$1 has booted" on "$1" 'systemctl is-active docker.service'; }

collect_logs() {
  [[ -d $cache/run && -n ${logs:-} ]] || return 0
  local n
  for n in 1 2; do
    cp "$cache/run/g$n.console" "$logs" || true
    on "$n" 'journalctl --no-pager' >"$logs/g$n.journal" 2>&1 || true
  done
  say "the guests' logs are in $logs"
}

# Ends all that runs in the guests' network namespace, which is this test's alone.
stop_guests() {
  if [[ -e /run/netns/$NETNS ]]; then
    disconnect_clients
    ip netns pids "$NETNS" | xargs -r kill -KILL || true
    ip netns delete "$NETNS"
  fi
  rm -rf "$cache/run"
}
