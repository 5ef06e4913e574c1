#!/usr/bin/env bash
# Builds the socket diag modules that a kernel lacks, by DKMS, from the kernel's own source. Run it as root.
#
#   diag-modules [--kernel RELEASE] [--source PATH]
#   diag-modules --remove
#
# CRIU reads a container's sockets through these modules: unix_diag, udp_diag, raw_diag, af_packet_diag and netlink_diag.
#
#   --kernel RELEASE   build for this installed kernel, named as by `uname -r`, instead of the running one
#   --source PATH      the kernel's source, as a directory or a tar archive. The default is the installed package
#                      linux-source-X.Y, or else `apt-get source` of the kernel's package
#   --remove           remove all modules that this script has built
#
# DKMS builds the first three again for each new kernel of the same series X.Y. af_packet_diag and netlink_diag read private
# structures that change within a series, so they are built for one kernel, from exactly its version of the source.
# Run this script again when `godwit doctor` names a missing module after an upgrade.
set -euo pipefail
umask 022
PATH=$PATH:/usr/sbin:/sbin

MODULES=(unix_diag udp_diag raw_diag af_packet_diag netlink_diag)
declare -A SOURCE_FILE=(
  [unix_diag]=net/unix/diag.c [udp_diag]=net/ipv4/udp_diag.c [raw_diag]=net/ipv4/raw_diag.c
  [af_packet_diag]=net/packet/diag.c [netlink_diag]=net/netlink/diag.c
)

say() { printf 'diag-modules: %s\n' "$*" >&2; }
die() {
  say "$*"
  exit 1
}

main() {
  local action=install_modules
  release=$(uname -r) source=
  while (($#)); do
    case $1 in
      --kernel | --source)
        [[ -n ${2:-} ]] || die "$1 needs a value (try --help)"
        if [[ $1 == --kernel ]]; then release=$2; else source=$2; fi
        shift
        ;;
      --remove) action=remove_modules ;;
      -h | --help)
        sed -n '2,16s/^# \{0,1\}//p' "$0"
        return
        ;;
      *) die "unknown argument $1 (try --help)" ;;
    esac
    shift
  done
  ((EUID == 0)) || die "run as root"
  "$action"
}

install_modules() {
  local module built=() left=()
  find_missing
  if ((${#missing[@]} == 0)); then
    say "Linux $release has all socket diag modules"
    # A module that Secure Boot refuses is installed, but of no use.
    load "${MODULES[@]}"
    return
  fi
  check_tools
  work=$(mktemp -d -p /var/tmp)
  trap 'rm -rf "$work"' EXIT
  find_source
  for module in "${missing[@]}"; do
    if reads_private_structures "$module" && [[ $source_version != "$version" ]]; then
      left+=("$module")
    else
      build "$module"
      built+=("$module")
    fi
  done
  if ((${#built[@]})); then
    load "${built[@]}"
    say "installed ${built[*]}. A running site notices them after: systemctl restart godwit"
  fi
  ((${#left[@]} == 0)) || die "did not build ${left[*]}: the source is Linux $source_version, and these need exactly $version. $(source_advice)"
}

reads_private_structures() { [[ $1 == af_packet_diag || $1 == netlink_diag ]]; }

# kernel_has MODULE: as a file, or built in.
kernel_has() { modinfo -k "$release" "$1" &>/dev/null; }

# Sets `missing` to the modules that the kernel lacks.
find_missing() {
  local module
  command -v modinfo >/dev/null || die "modinfo is missing: apt-get install kmod"
  [[ -e /lib/modules/$release/modules.dep ]] || die "Linux $release is not installed. After an upgrade, reboot, or pass one of /lib/modules to --kernel"
  kernel_has tcp_diag || die "Linux $release lacks tcp_diag, which this script cannot build: use a kernel with CONFIG_INET_DIAG"
  missing=()
  for module in "${MODULES[@]}"; do kernel_has "$module" || missing+=("$module"); done
}

# Sets `version` to the kernel's X.Y.Z, which its release need not show, and `series` to its X.Y.
check_tools() {
  local header=/lib/modules/$release/build/include/generated/uapi/linux/version.h
  command -v dkms >/dev/null || die "DKMS is missing: apt-get install dkms"
  [[ -e $header ]] || die "the headers of Linux $release are missing: apt-get install linux-headers-$release"
  version=$(awk '$2 ~ /^LINUX_VERSION_(MAJOR|PATCHLEVEL|SUBLEVEL)$/ { print $3 }' "$header" | paste -sd .)
  [[ $version == *.*.* ]] || die "$header does not name the kernel's version: use Linux 5.12 or newer"
  series=${version%.*}
}

source_advice() {
  echo "Install linux-source-$series in the kernel's version; or install dpkg-dev, add deb-src to the kernel's entry in apt's sources" \
    "and run apt-get update; or pass --source"
}

# Sets `tree` to the kernel's source, and `source_version` to its X.Y.Z.
find_source() {
  local packaged=/usr/src/linux-source-$series.tar.xz
  tree='' source_version=''
  if [[ -n $source ]]; then
    use_source "$source"
  else
    [[ ! -e $packaged ]] || use_source "$packaged"
    [[ $source_version == "$version" ]] || download_source
  fi
  [[ -n $tree ]] || die "found no source of Linux $series. $(source_advice)"
  [[ ${source_version%.*} == "$series" ]] || die "the source is Linux $source_version, and the kernel needs that of $series. $(source_advice)"
}

# use_source PATH: a directory, or an archive with one directory.
use_source() {
  [[ -e $1 ]] || die "$1 does not exist"
  tree=$1
  if [[ ! -d $1 ]]; then
    say "unpacking $1"
    tree=$(mktemp -d -p "$work")
    tar -x -f "$1" -C "$tree" --strip-components 1 --no-same-owner --wildcards --no-wildcards-match-slash '*/Makefile' '*/net' ||
      die "$1 is not an archive of the kernel's source"
  fi
  [[ -e $tree/Makefile && -e $tree/${SOURCE_FILE[unix_diag]} ]] || die "$1 is not the kernel's source"
  source_version=$(awk '$1 ~ /^(VERSION|PATCHLEVEL|SUBLEVEL)$/ && $2 == "=" { print $3 }' "$tree/Makefile" | paste -sd .)
}

# Uses the source package of the kernel's headers, if apt has it. That of a signed kernel holds only signatures.
download_source() {
  local package
  # shellcheck disable=SC2016 # dpkg-query's own syntax
  package=$(dpkg-query -W -f '${source:Package}=${source:Version}' "linux-headers-$release" 2>/dev/null) || return 0
  say "running apt-get source $package, which needs 2 GB in /var/tmp"
  mkdir "$work/apt"
  if (cd "$work/apt" && apt-get source --only-source "$package") >"$work/log" 2>&1; then
    use_source "$(find "$work/apt" -mindepth 1 -maxdepth 1 -type d)"
  else
    say "apt-get source failed: $(tail -n 1 "$work/log")"
  fi
}

# build MODULE: makes it a DKMS package of its own, whose version names the kernels that it fits.
build() {
  local name=godwit-${1//_/-} fits=$series pattern="^${series/./[.]}[.]" file=$tree/${SOURCE_FILE[$1]} to
  if reads_private_structures "$1"; then fits=${release//-/.} pattern="^${release//+/[+]}\$"; fi
  to=/usr/src/$name-$fits
  say "building $1"
  mkdir -p "$to"
  find "${file%/*}" -maxdepth 1 -name '*.h' -exec cp -t "$to" {} +
  cp "$file" "$to/$1.c"
  echo "obj-m := $1.o" >"$to/Makefile"
  cat >"$to/dkms.conf" <<CONF
PACKAGE_NAME=$name
PACKAGE_VERSION=$fits
BUILT_MODULE_NAME[0]=$1
DEST_MODULE_LOCATION[0]=/updates/dkms
BUILD_EXCLUSIVE_KERNEL='$pattern'
AUTOINSTALL=yes
CONF
  dkms install --force "$name/$fits" -k "$release" >"$work/log" 2>&1 && return
  cat "$work/log" "/var/lib/dkms/$name/$fits/build/make.log" >&2 || true
  # Otherwise DKMS would fail again during each upgrade of the kernel.
  remove_package "$to"
  die "DKMS cannot build $1 from the source of Linux $source_version. $(source_advice)"
}

# load MODULE...: if the kernel is the running one.
load() {
  local error
  [[ $release == "$(uname -r)" ]] || return 0
  error=$(LC_ALL=C modprobe --all "$@" 2>&1) && return
  [[ $error != *"Key was rejected"* && $error != *"key not available"* ]] ||
    die "Secure Boot refuses DKMS's signature. Run mokutil --import /var/lib/dkms/mok.pub, reboot, and enrol the key when the firmware asks"
  die "the kernel does not load the modules (see dmesg): $error"
}

remove_modules() {
  local module directory
  for module in "${MODULES[@]}"; do
    for directory in "/usr/src/godwit-${module//_/-}"-*; do
      [[ -d $directory ]] || continue
      remove_package "$directory"
      say "removed ${directory##*/}"
    done
  done
}

# remove_package DIRECTORY: from all kernels. A module that is loaded stays until the next reboot.
remove_package() {
  local package=${1##*/}
  package=${package%-*}/${package##*-}
  [[ -z $(dkms status "$package") ]] || dkms remove "$package" --all >/dev/null
  rm -rf "$1"
}

main "$@"
