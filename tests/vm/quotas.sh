# shellcheck shell=bash disable=SC2154,SC2034 # tests/vm.sh and initramfs.sh set logs and small, and read arch
# Runs the tests of node/util/os on XFS and ext4 with project quotas, in a small guest.

test_quotas() {
  local arch=amd64 program system
  program=${GODWIT_DISK_TESTS:-$(cargo build "${SELECTION[@]}" --test disk --message-format json |
    sed -n 's|.*"executable":"\([^"]*/out/disk-[^"]*\)".*|\1|p')}
  new_logs quotas
  new_small_guest quotas tests/vm/quotas-init.sh
  add_modules modules virtio_pci virtio_blk crc32c_generic ext4 xfs quota_v2 overlay
  add_host_programs "$program" /usr/bin/setpriv
  install_in_qemu_root e2fsprogs xfsprogs
  in_small_directory 'truncate -s 320M ext4 xfs; mkfs.ext4 -q -b 4096 -I 256 -O quota,project ext4; mkfs.xfs -q xfs'
  run_small_guest max "/usr/bin/${program##*/}" ext4 xfs >"$logs/console.log"
  rm -rf "$small"
  for system in ext4 xfs; do
    grep -q "passed on $system" "$logs/console.log" || die "quotas on $system: $(tail -n 60 "$logs/console.log")"
  done
}
