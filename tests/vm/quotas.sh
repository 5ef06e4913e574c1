# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets cache and logs
# Runs the tests of node/disk on XFS and ext4 with project quotas: Debian's kernel boots an initramfs that holds only them.

# Unpacks the kernel and BusyBox into QEMU's root, and installs the programs that make the disks.
install_quota_kernel() {
  local root=$cache/qemu
  [[ ! -e $root/quotas/ready ]] || return 0
  say "fetching Debian's kernel (log: $cache/quotas.log)"
  {
    root_apt "$root" update
    root_apt "$root" --no-install-recommends install busybox-static e2fsprogs xfsprogs kmod xz-utils
    # shellcheck disable=SC2016 # expanded by the inner shell
    in_root "$root" sh -euc '
      rm -rf /quotas; mkdir -p /quotas/modules; cd /quotas
      apt-get download $(apt-cache depends linux-image-cloud-amd64 | sed -n "s/ *Depends: //p")
      for deb in *.deb; do dpkg-deb -x "$deb" kernel; done
      [ -e kernel/lib ] || ln -s usr/lib kernel/lib
      version=$(ls kernel/lib/modules)
      depmod -b kernel "$version"
      modprobe -d kernel -S "$version" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 xfs quota_v2 overlay |
        awk "/^insmod/ && !seen[\$2]++ { print 100 + NR, \$2 }" |
        while read -r number module; do xz -dcf "$module" >"modules/$number.ko"; done
      mv kernel/boot/vmlinuz-* vmlinuz
      rm -r kernel ./*.deb
      touch ready'
  } >"$cache/quotas.log" 2>&1
}

# pack_quota_tests PROGRAM DIRECTORY: lays out the initramfs.
pack_quota_tests() {
  mkdir -p "$2"/{bin,dev,proc,var/tmp}
  cp "$1" "$2/tests"
  cp "$cache/qemu/usr/bin/busybox" "$2/bin"
  cp -r "$cache/qemu/quotas/modules" "$2"
  ldd "$1" /usr/bin/setpriv | grep -o '/[^ ]*\.so[^ ]*' | sort -u | xargs cp --parents -t "$2" /usr/bin/setpriv
  cat >"$2/init" <<'INIT'
#!/bin/busybox sh
export PATH=/bin
/bin/busybox --install -s /bin
mount -t proc proc /proc
mount -t devtmpfs dev /dev
for module in /modules/*; do insmod "$module"; done
uname -r
check() {
  mount -t "$1" -o prjquota "$2" /var/tmp && /tests --include-ignored --test-threads 1 --color never && echo "passed on $1"
  umount -l /var/tmp
}
check ext4 /dev/vda
check xfs /dev/vdb
poweroff -f
INIT
  chmod 755 "$2/init"
}

test_quotas() {
  local program run=$cache/qemu/quotas/run system
  [[ $(uname -m) == x86_64 ]] || die "the test of quotas runs this host's programs in an x86-64 guest"
  program=${GODWIT_DISK_TESTS:-$(cargo build "${SELECTION[@]}" --test disk --message-format json |
    sed -n 's|.*"executable":"\([^"]*/deps/disk-[^"]*\)".*|\1|p')}
  install_quota_kernel
  rm -rf "$run"
  mkdir -p "$logs"
  pack_quota_tests "$program" "$run/root"
  in_root "$cache/qemu" sh -euc '
    cd /quotas/run
    (cd root; find . | busybox cpio -o -H newc) >initrd
    truncate -s 320M ext4 xfs
    mkfs.ext4 -q -b 4096 -I 256 -O quota,project ext4
    mkfs.xfs -q xfs
    timeout --foreground 900 qemu-system-x86_64 -machine q35 -cpu max -accel tcg -m 512 -nodefaults -display none -no-reboot \
      -serial stdio -kernel ../vmlinuz -initrd initrd -append "console=ttyS0 quiet panic=-1" \
      -drive file=ext4,format=raw,if=virtio,cache=unsafe -drive file=xfs,format=raw,if=virtio,cache=unsafe' \
    </dev/null >"$logs/console.log" 2>&1 || true
  rm -rf "$run"
  for system in ext4 xfs; do
    grep -q "passed on $system" "$logs/console.log" || die "quotas on $system: $(tail -n 60 "$logs/console.log")"
  done
  say "quotas: passed"
}
