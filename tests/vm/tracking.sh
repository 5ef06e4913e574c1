# shellcheck shell=bash disable=SC2154,SC2034 # tests/vm.sh and initramfs.sh set logs and small, and read arch
# Runs the model tests of the tracking of file changes in a small guest.

# test_tracking SUITE
test_tracking() {
  local arch=amd64 program
  program=${GODWIT_TRACKING_TESTS:-$(cargo build "${SELECTION[@]}" --test tracking --message-format json |
    sed -n 's|.*"executable":"\([^"]*/out/tracking-[^"]*\)".*|\1|p')}
  new_logs "tracking-$1"
  new_small_guest tracking tests/vm/tracking-init.sh "$1"
  add_modules modules virtio_pci virtio_blk crc32c_generic ext4 xfs loop overlay
  add_host_programs "$program" /usr/sbin/mkfs.{ext4,xfs}
  install -D -m 644 -t "$small/root/etc" /etc/mke2fs.conf
  truncate -s 2G "$small/disk"
  mkfs.ext4 -q "$small/disk"
  run_small_guest max "/usr/bin/${program##*/}" disk >"$logs/console.log"
  rm -rf "$small"
  grep -q "tracking has passed" "$logs/console.log" || die "tracking on $1: $(tail -n 60 "$logs/console.log")"
}
