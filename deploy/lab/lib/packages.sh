# shellcheck shell=bash
# Debian packages beyond the base, for benchmarks and debugging. They come from the sources that the base was built from.

add_command() {
  [ $# -ge 1 ] || die "add: PACKAGE..."
  check_machine
  local package
  for package in "$@"; do
    [[ $package =~ ^[a-z0-9][a-z0-9.+-]+(/[a-z]+)?$ ]] || die "add: '$package' is no package's name"
  done
  [ -d "$RUN" ] || die "lab '$LAB_NAME' is not up"
  take_lock
  packages_add "$@"
}

packages_add() {
  local kept site
  kept=$(packages_kept "$@")
  for site in $(sites); do
    site_dead "$site" || packages_install "$site" "$kept"
  done
}

# packages_kept PACKAGE...: prints the directory with their files, and downloads them first if necessary. Needs the lock.
packages_kept() {
  local kept
  kept=$LAB_DIR/base/packages/$BASE_RECIPE/$(printf '%s\n' "$@" | sort -u | paste -sd _ | tr / @)
  [ -d "$kept" ] || packages_fetch "$kept" "$@" >&2
  echo "$kept"
}

# packages_install SITE DIRECTORY
packages_install() {
  local site=$1 kept=$2 pid
  pid=$(running "$site")
  # Those that are there are left as they are: the engine is one of them. The site's network namespace keeps the packages' scripts
  # from the machine's firewall. dpkg does not sort by Pre-Depends, so further passes install those that came too early.
  tar -c -C "$kept" . | nsenter --target "$pid" --mount --pid --net -- env -i PATH="$SITE_PATH" DEBIAN_FRONTEND=noninteractive sh -euc '
    mkdir -p /tmp/packages && tar -x -C /tmp/packages
    pass() { dpkg --install --skip-same-version --force-unsafe-io /tmp/packages/*.deb; }
    pass || pass || pass
    dpkg --configure --pending
    rm -r /tmp/packages' >"$RUN/sites/$site/add.log" 2>&1 ||
    die "site $site: $(tail -n 2 "$RUN/sites/$site/add.log")"
}

# packages_fetch FOLDER PACKAGE...: with all that they need and the base lacks. In a mount namespace of its own, on a copy
# of the base that is in memory and gone afterwards.
packages_fetch() {
  local log=$LAB_DIR/base/packages.log
  mirror_proxy
  rm -rf "$1.new"
  mkdir -p "$1.new"
  say "downloading ${*:2} (log: $log)"
  unshare --mount -- bash -euc '
    mount -t tmpfs tmpfs /mnt
    mkdir /mnt/upper /mnt/work /mnt/root
    mount -t overlay overlay -o "lowerdir=$1,upperdir=/mnt/upper,workdir=/mnt/work" /mnt/root
    mount -t proc proc /mnt/root/proc
    cat /etc/resolv.conf >/mnt/root/etc/resolv.conf
    for package in "${@:3}"; do
      [[ $package != */* ]] || sed "s/ sid / ${package#*/} /" /mnt/root/etc/apt/sources.list.d/sid.list >>/mnt/root/etc/apt/sources.list
    done
    export DEBIAN_FRONTEND=noninteractive LC_ALL=C
    chroot /mnt/root apt-get -q -o Acquire::Check-Valid-Until=false -o Acquire::Languages=none update
    chroot /mnt/root apt-get -q -y --no-install-recommends --download-only install "${@:3}"
    cp /mnt/root/var/cache/apt/archives/*.deb "$2"' - "$BASE_ROOT" "$1.new" "${@:2}" >"$log" 2>&1 9>&- ||
    die "downloading ${*:2} failed: $(grep -E '^(E:|Err:)' "$log" | tail -n 3)"
  mv "$1.new" "$1"
}
