# shellcheck shell=bash disable=SC2154,SC2034 # tests/vm.sh and initramfs.sh set cache, logs and small; guests.sh reads subnet
# Makes a mesh of s1, a lab's site on the host's own CPU and kernel, and the guest g2, which boots a copy of that site's files with
# Debian 12's kernel. Both run the programs of a debug build, with the runc engine.

# The lab's backbone is the network namespace of guests.sh.
lab() { GODWIT_LAB_NAME=${NETNS#godwit-} deploy/lab/lab "$@"; }

# at SITE COMMAND: runs a shell command in s1 or g2.
at() {
  if [[ $1 == s1 ]]; then lab exec s1 timeout 900 bash -euc "$2"; else on 2 "$2"; fi
}

# start_lab_and_guest CPU
start_lab_and_guest() {
  local arch=amd64
  subnet=10.99.0
  stop_lab_and_guest
  mkdir "$cache/run"
  lab up 1 --no-engine --bin "${GODWIT_BIN:-${CARGO_TARGET_DIR:-target}/debug/godwit}"
  new_small_guest lab tests/vm/lab-init.sh bookworm
  add_modules modules virtio_pci virtio_blk virtio_net virtio_rng crc32c_generic ext4 overlay tun nf_conntrack_netlink
  # A restore needs the cgroup hierarchies of the dump. A new hierarchy without controllers takes the option `none`.
  at s1 'cat /proc/mounts' |
    awk '$2 ~ "^/sys/fs/cgroup" { sub(/name=/, "none,name=", $4); print $3, $2, ($3 == "cgroup" ? $4 : "rw") }' >"$small/root/cgroups"
  copy_site_to_disk
  boot_on_backbone "$1"
  eventually "g2 has booted" on 2 true
  say "g2: CPU $1, Linux $(on 2 'uname -r')"
}

copy_site_to_disk() {
  local root=$cache/run/root
  mkdir "$root"
  at s1 "tar -c --one-file-system --exclude 'docker*' --exclude 'containerd*' -C / . opt/godwit" | tar -x --numeric-owner -C "$root"
  cp -al "$cache/qemu$small_kernel/lib/modules" "$root/usr/lib"
  cp --remove-destination "$small/root/bin/busybox" "$root/usr/sbin/modprobe"
  make_key
  install -D -m 600 "$cache/key.pub" "$root/root/.ssh/authorized_keys"
  mke2fs -q -t ext4 -E lazy_itable_init=0 -d "$root" "$cache/run/g2.raw" 8G >/dev/null
}

# boot_on_backbone CPU: without AppArmor, whose tools the lab's files lack.
boot_on_backbone() {
  local machine console
  choose_machine "$1"
  pack_initramfs
  on_bridge ip tuntap add tap2 mode tap
  on_bridge ip link set tap2 master mesh up
  qemu "${machine[@]}" -m 1024 -daemonize -kernel "$small_kernel/vmlinuz" -initrd "/small/${small##*/}/initrd" \
    -append "$FAST_KERNEL cryptomgr.notests apparmor=0 console=$console -- $subnet.2" \
    -drive file=/vm/run/g2.raw,format=raw,if=virtio,cache=unsafe -device virtio-rng-pci \
    -netdev tap,id=net,ifname=tap2,script=no,downscript=no -device virtio-net-pci,netdev=net,romfile= \
    -serial file:/vm/run/g2.console 2>"$logs/g2.qemu" || die "QEMU does not start: $(tail -n 3 "$logs/g2.qemu")"
}

found_mesh_with_guest() {
  say "founding a mesh"
  local site
  for site in s1 g2; do at "$site" "godwit init --name $site --address $subnet.${site#?}"; done >"$logs/members" 2>"$logs/init"
  at s1 'godwit genesis create --name harbour --clock-bound-ms 5000 -' <"$logs/members" >"$logs/genesis.toml"
  for site in s1 g2; do
    at "$site" 'cat >/etc/godwit/genesis.toml' <"$logs/genesis.toml"
    printf '%s\n' 'engine = "runc"' "deadline_scale = $DEADLINE_SCALE" 'cpu_threshold = 1000' "routed_networks = ['$subnet.0/24']" |
      at "$site" 'cat >>/etc/godwit/godwit.toml; setsid --fork godwit run </dev/null &>/var/log/godwit.log'
  done
  eventually "s1 hears g2" guest_has_room
  on_bridge ip route add 10.77.0.0/16 via "$subnet.1"
}

guest_has_room() { at s1 'godwit sites --json' | other_site_has_room; }

collect_site_logs() {
  cp "$cache/run/g2.console" "$logs" || return 0
  local site
  for site in s1 g2; do at "$site" 'cat /var/log/godwit.log' >"$logs/$site.log" 2>&1 || true; done
  say "the sites' logs are in $logs"
}

stop_lab_and_guest() {
  stop_guests
  lab down
}
