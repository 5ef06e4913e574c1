# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets cache and arch
# shellcheck disable=SC2016 # commands in single quotes are expanded in QEMU's root
# Builds and boots small guests: Debian's kernel with an initramfs that holds BusyBox and a test.
# A guest's directory is in QEMU's root, and its subdirectory `root` becomes the initramfs.

# install_in_qemu_root PACKAGE...: a package for arm64 has the suffix :arm64.
install_in_qemu_root() {
  local root=$cache/qemu log=$cache/qemu.log
  ! in_root "$root" dpkg --status "$@" &>/dev/null || return 0
  say "installing $* in QEMU's root"
  { in_root "$root" dpkg --add-architecture arm64 && root_apt "$root" update && root_apt "$root" --no-install-recommends install "$@"; } \
    >>"$log" 2>&1 || die "the installation failed: $(tail -n 3 "$log")"
}

# install_small_kernel SUITE: unpacks its kernel and BusyBox for $arch, and sets `small_kernel` to their directory in QEMU's root.
install_small_kernel() {
  local root=$cache/qemu log=$cache/qemu.log
  small_kernel=/kernels/$1-$arch
  [[ ! -e $root$small_kernel/vmlinuz ]] || return 0
  install_in_qemu_root cpio kmod xz-utils
  say "fetching the kernel of $1 for $arch"
  grep -qw "$1" "$root/etc/apt/sources.list" || echo "deb $(root_mirror "$root") $1 main" >"$root/etc/apt/sources.list.d/$1.list"
  root_apt "$root" update >>"$log" 2>&1 || die "apt-get update failed: $(tail -n 3 "$log")"
  in_root "$root" sh -euc '
    rm -rf "$2"; mkdir -p "$2"; cd "$2"
    apt-get download "busybox-static:$0" $(apt-cache depends "linux-image-cloud-$0:$0/$1" | sed -n "s/ *Depends: //p")
    for deb in *.deb; do dpkg-deb -x "$deb" .; rm "$deb"; done
    [ -e lib ] || ln -s usr/lib lib
    depmod -b . "$(ls lib/modules)"
    mv boot/vmlinuz-* vmlinuz' "$arch" "$1" "$small_kernel" >>"$log" 2>&1 || die "fetching the kernel failed: $(tail -n 3 "$log")"
}

# new_small_guest NAME INIT [SUITE]: sets `small` to the directory of a new guest, which runs the script INIT.
new_small_guest() {
  install_small_kernel "${3:-trixie}"
  small=$cache/qemu/small/$1
  rm -rf "$small"
  mkdir -p "$small"/root/{bin,dev,proc,run,sys,tmp,usr/bin,var/tmp}
  cp "$cache/qemu$small_kernel/usr/bin/busybox" "$small/root/bin"
  install "$2" "$small/root/init"
}

# in_small_directory COMMAND [ARGUMENT...]: runs a shell command in QEMU's root, in the guest's directory.
in_small_directory() { in_root "$cache/qemu" sh -euc "cd /small/${small##*/}; $1" - "${@:2}"; }

# add_modules DIRECTORY MODULE...: copies the modules and their dependencies into the guest. The files sort in the order of loading.
add_modules() {
  in_small_directory '
    kernel=$1 to=root/$2
    shift 2
    mkdir -p "$to"
    modprobe -d "$kernel" -S "$(ls "$kernel/lib/modules")" --show-depends -a "$@" >modules
    awk "/^insmod/ && !seen[\$2]++ { print 100 + NR, \$2 }" modules |
      while read -r number module; do xz -dcf "$module" >"$to/$number-$(basename "$module" .xz)"; done' "$small_kernel" "$@"
}

# add_host_programs PROGRAM...: copies programs of this host into the guest's /usr/bin, and their libraries to their own paths.
add_host_programs() {
  [[ $(dpkg --print-architecture) == "$arch" ]] || die "this test runs the host's programs in a guest for $arch"
  cp "$@" "$small/root/usr/bin"
  copy_libraries "$small/root" "$@"
}

# copy_libraries ROOT PROGRAM...
copy_libraries() { ldd "${@:2}" | grep -o '/[^ ]*\.so[^ ]*' | sort -u | xargs cp --parents -t "$1"; }

pack_initramfs() { in_small_directory '(cd root; find . | cpio --quiet -o -H newc) >initrd'; }

# run_small_guest CPU ARGUMENT DISK...: boots the guest and prints its console. Its init gets the argument; the disks are files in
# its directory. The guest has no network device.
run_small_guest() {
  local machine console disk drives=()
  choose_machine "$1"
  for disk in "${@:3}"; do drives+=(-drive "file=$disk,format=raw,if=virtio,cache=unsafe"); done
  pack_initramfs
  in_small_directory 'exec "$@"' \
    timeout --foreground 900 "${machine[@]}" -m 512 -no-reboot -serial stdio -kernel "$small_kernel/vmlinuz" -initrd initrd \
    -append "console=$console quiet panic=-1 -- \"$2\"" "${drives[@]}" </dev/null 2>&1 || true
}
