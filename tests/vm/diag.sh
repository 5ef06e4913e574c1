# shellcheck shell=bash disable=SC2154 # tests/vm.sh and image.sh set image, suite and kernels
# Takes from g1 the socket diag modules that Raspberry Pi OS lacks, and gives it those that deploy/diag-modules.sh builds.

DIAG_MODULES=(unix_diag udp_diag raw_diag af_packet_diag netlink_diag)

remove_diag_modules() { on 1 "modprobe --remove --all ${DIAG_MODULES[*]}; rm \$(modinfo -F filename ${DIAG_MODULES[*]})"; }

add_diag_modules() {
  local archive
  archive=$image/diag-${kernels[1]}-$(sha256sum <deploy/diag-modules.sh | cut -c1-12).tar
  [[ -e $archive ]] || build_diag_modules "${kernels[1]}" "$archive"
  on 1 'tar -x -C /usr/lib/modules' <"$archive"
}

# build_diag_modules SUITE ARCHIVE: runs the script for that suite's kernel, and packs the modules with depmod's index. It runs in
# the tree from which the disk was made, because a guest has no network and compiles slowly.
build_diag_modules() {
  local root=$image/root log=$image/diag.log release source
  say "building the diag modules by DKMS (log: $log)"
  release=$(cat "$image/version.$1")
  # shellcheck disable=SC2016 # dpkg-query's own syntax
  source=linux-source-$(cut -d. -f1,2 <<<"$release")=$(in_root "$root" dpkg-query -W -f '${Version}' "linux-image-$release")
  [[ $1 == "$suite" ]] || echo "deb $(root_mirror "$root") $1 main" >"$root/etc/apt/sources.list.d/kernel.list"
  install deploy/diag-modules.sh "$root/diag-modules"
  # shellcheck disable=SC2016 # expanded by the inner shell
  {
    root_apt "$root" update && root_apt "$root" --no-install-recommends install dkms "linux-headers-$release" "$source" &&
      in_root "$root" sh -euc '
        /diag-modules --remove
        for module; do find "/usr/lib/modules/$0" -name "$module.ko*" -delete; done
        /diag-modules --kernel "$0"' "$release" "${DIAG_MODULES[@]}"
  } >"$log" 2>&1 || die "building the modules failed (if apt lacks this kernel by now, delete $image): $(tail -n 5 "$log")"
  (cd "$root/usr/lib/modules" && tar -c "$release"/{updates,modules.*}) >"$2.new"
  mv "$2.new" "$2"
}
