# shellcheck shell=bash disable=SC2154 # tests/vm.sh sets cache, deb, logs, suite, arch, kernel and kernel_suites
# Builds what tests/vm.sh boots: QEMU, a stock Debian with Docker, and what is copied into it later.

# QEMU has a root file system of its own: on some hosts, installing it would replace other QEMU packages.
install_qemu() {
  local root=$cache/qemu log=$cache/qemu.log
  [[ ! -d $root ]] || return 0
  say "installing QEMU in $root"
  rm -rf --one-file-system "$root.new"
  debian_root "$root.new" "$log"
  { root_apt "$root.new" update && root_apt "$root.new" --no-install-recommends install qemu-{system-x86,system-arm,user,utils}; } \
    >>"$log" 2>&1 || die "installing QEMU failed: $(tail -n 3 "$log")"
  mkdir "$root.new/vm"
  mv "$root.new" "$root"
}

# Sets `image` to a directory with disk.raw, the kernels, redis.tar, and the .debs that the guests have no network to fetch.
# The tree from which the disk was made stays in its directory `root`.
make_image() {
  image=$cache/$suite-$kernel
  local needs recipe
  needs=$(dpkg-deb --field "$deb" Depends | sed 's/ ([^)]*)//g; s/,//g')
  recipe=$(cat tests/vm/image.sh - <<<"$needs" | sha256sum)
  make_key
  [[ $(cat "$image/recipe" 2>/dev/null) != "$recipe" ]] || return 0
  say "building the disk of $suite for $arch (log: $image/log)"
  rm -rf --one-file-system "$image"
  mkdir -p "$image"
  (
    local root=$image/root
    [[ $arch == "$(dpkg --print-architecture)" ]] || emulate_programs
    debian_root "$root" "$image/log" "" "$suite" "--arch=$arch"
    exec >>"$image/log" 2>&1
    install_system "$root"
    install_kernels "$root"
    configure_system "$root"
    write_disk "$root"
    # shellcheck disable=SC2086 # a list of packages
    download "$root" needed $needs
    download "$root" conmon conmon
    download "$root" firewalld firewalld
    download "$root" cni containernetworking-plugins
    pack_redis "$root"
  )
  echo "$recipe" >"$image/recipe"
}

make_key() { [[ -e $cache/key ]] || ssh-keygen -q -t ed25519 -N '' -C godwit-vm -f "$cache/key"; }

# Lets this host run arm64 programs until the calling subshell ends, unless it can already.
emulate_programs() {
  local registry=/proc/sys/fs/binfmt_misc
  [[ -e $registry/register ]] || mount -t binfmt_misc binfmt_misc "$registry"
  [[ ! -e $registry/qemu-aarch64 && ! -e $registry/godwit-aarch64 ]] || return 0
  awk -F: -v OFS=: -v qemu="$cache/qemu/usr/bin/qemu-aarch64" '{ $2 = "godwit-aarch64"; $7 = qemu; $8 = "F"; print }' \
    "$(find "$cache/qemu/usr" -name qemu-aarch64.conf | head -n 1)" >"$registry/register"
  trap 'echo -1 >/proc/sys/fs/binfmt_misc/godwit-aarch64' EXIT
}

install_system() {
  local packages=(systemd systemd-sysv dbus udev kmod apparmor initramfs-tools zstd iproute2 openssh-server procps docker.io)
  [[ $suite == bookworm ]] || packages+=(docker-cli linux-sysctl-defaults)
  forbid_daemons "$1"
  mkdir -p "$1/etc/initramfs-tools/conf.d"
  printf 'MODULES=list\nRESUME=none\n' >"$1/etc/initramfs-tools/conf.d/vm"
  root_apt "$1" update
  root_apt "$1" --no-install-recommends install "${packages[@]}"
  printf '%s\n' virtio_pci virtio_blk ext4 crc32c >>"$1/etc/initramfs-tools/modules"
}

# Installs the kernel of each suite in kernel_suites, and copies it out as vmlinuz.SUITE and initrd.SUITE.
install_kernels() {
  local from list=$1/etc/apt/sources.list.d/kernel.list version
  for from in "${kernel_suites[@]}"; do
    if [[ $from != "$suite" ]]; then
      echo "deb $(root_mirror "$1") $from main" >"$list"
      root_apt "$1" update
    fi
    version=$(in_root "$1" apt-cache show "linux-image-$kernel/$from" | sed -n 's/^Depends:.* linux-image-\([^ ,]*\).*/\1/p' | tail -n 1)
    root_apt "$1" --no-install-recommends install "linux-image-$version"
    rm -f "$list"
    cp "$1/boot/vmlinuz-$version" "$image/vmlinuz.$from"
    cp "$1/boot/initrd.img-$version" "$image/initrd.$from"
    echo "$version" >"$image/version.$from"
  done
  root_apt "$1" clean
}

configure_system() {
  local n
  for n in 1 2; do
    printf '[Match]\nMACAddress=52:54:00:00:00:0%s\n[Network]\nAddress=192.0.2.%s/24\nGateway=192.0.2.254\n' "$n" "$n" \
      >"$1/etc/systemd/network/guest$n.network"
  done
  in_root "$1" systemctl enable systemd-networkd
  # Profiles of desktop programs take minutes to compile under emulation.
  find "$1/etc/apparmor.d" -maxdepth 1 -type f ! -name runc -delete
  rm -f "$1/etc/hostname"
  : >"$1/etc/machine-id"
  echo '/dev/vda / ext4 defaults 0 1' >"$1/etc/fstab"
  echo '127.0.0.1 localhost' >"$1/etc/hosts"
  install -D -m 600 "$cache/key.pub" "$1/root/.ssh/authorized_keys"
}

write_disk() {
  rm "$1/usr/sbin/policy-rc.d"
  : >"$1/etc/resolv.conf"
  mv "$1/var/lib/apt/lists" "$image/lists"
  mke2fs -q -t ext4 -d "$1" "$image/disk.raw" 8G
  mv "$image/lists" "$1/var/lib/apt/lists"
  forbid_daemons "$1"
}

# download ROOT NAME PACKAGE...: puts what the root lacks of these packages into the directory debs/NAME.
download() {
  mkdir -p "$image/debs/$2"
  root_apt "$1" --no-install-recommends --download-only install "${@:3}"
  mv "$1"/var/cache/apt/archives/*.deb "$image/debs/$2"
}

# A root file system with redis, sleep and chmod, and their libraries.
pack_redis() {
  root_apt "$1" --no-install-recommends install redis-server
  # shellcheck disable=SC2016 # expanded by the inner shell
  in_root "$1" sh -c 'set -- /usr/bin/redis-server /usr/bin/sleep /usr/bin/chmod
    { printf "%s\n" "$@"; ldd "$@" | grep -o "/[^ ]*\.so[^ ]*"; } | sort -u | tar -c --dereference -T -' >"$image/redis.tar"
}
