# shellcheck shell=bash disable=SC2154 # tests/vm.sh and image.sh set cache, logs, deb, image and arch
# The scenarios `release` and `upgrade`: the guests get Godwit from a signed release, which the host serves on their network.

RELEASE_URL=http://192.0.2.254:8000

# Version 0.4.0.
LAST_RELEASE=6dc1ea47

# The server ends with the guests' network namespace.
serve_release() {
  make_test_keys release
  install -D -t "$cache/run/packages" "$deb"
  deploy/release.sh --key release@example.org --url "$RELEASE_URL" --packages "$cache/run/packages" --out "$cache/run/release" >/dev/null
  remove_test_keys
  on_bridge python3 -m http.server --bind 192.0.2.254 --directory "$cache/run/release" 8000 >"$logs/server" 2>&1 &
  disown
  eventually "the release is served" on_bridge curl --noproxy '*' -fsI "$RELEASE_URL/install.sh"
}

# The guests reach no mirror of Debian, so the package's dependencies come as files.
install_dependencies() {
  tar -c -C "$image" debs | on "$1" 'tar -x'
  on "$1" '! command -v cc && ! command -v cargo && ! command -v npm || exit
    : >/etc/apt/sources.list
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends ./debs/needed/*.deb' >"$logs/g$1.dependencies" 2>&1 ||
    die "preparing g$1: $(tail -n 5 "$logs/g$1.dependencies")"
}

run_installer() {
  on "$1" "/usr/lib/apt/apt-helper download-file $RELEASE_URL/install.sh /tmp/install.sh; sh /tmp/install.sh" >"$logs/g$1.install" 2>&1
}

install_by_script() { run_installer "$1" || die "installing in g$1: $(tail -n 5 "$logs/g$1.install")"; }

restart_networkd() { on "$1" 'systemctl restart systemd-networkd'; }

install_from_release() {
  serve_release
  both install_dependencies
  say "installing a package with a changed byte"
  change_a_byte "$cache/run/release/${deb##*/}"
  ! run_installer 1 || die "g1 has installed it"
  grep -q 'Hash Sum mismatch' "$logs/g1.install" || die "g1 failed for another reason: $(tail -n 5 "$logs/g1.install")"
  on 1 '! command -v godwit'
  cp "$deb" "$cache/run/release"
  say "installing by the script"
  both install_by_script
  both restart_networkd
}

join_and_move() {
  both load_redis_image
  join_mesh
  on_bridge ip route add 10.77.0.0/16 via 192.0.2.1
  deploy_redis
  redis_moves_there_and_back
}

# Prints the path of the last release's package, which its own script builds once.
last_release_package() {
  local built=$cache/release-$LAST_RELEASE
  if ! compgen -G "$built/godwit_*_$arch.deb" >/dev/null; then
    say "building the package of $LAST_RELEASE"
    rm -rf "$built"
    mkdir -p "$built/source"
    git archive "$LAST_RELEASE" | tar -x -C "$built/source"
    "$built/source/deploy/package.sh" --arch "$arch" >&2 || return
    mv "$built"/source/target/package/godwit_*.deb "$built"
    rm -rf "$built/source"
  fi
  echo "$built"/godwit_*_"$arch".deb
}

install_last_release() {
  local old n
  old=$(last_release_package)
  serve_release
  both install_dependencies
  for n in 1 2; do
    on "$n" 'cat >old.deb; dpkg --install old.deb; systemctl restart systemd-networkd' <"$old" >"$logs/g$n.old" 2>&1 ||
      die "installing the last release in g$n: $(tail -n 5 "$logs/g$n.old")"
  done
}

upgrade_by_apt() {
  found_mesh_with_redis_image
  deploy_redis
  local n before
  before=$(on 1 'pgrep -x redis-server')
  for n in 1 2; do
    say "upgrading g$n from $(on "$n" 'godwit --version')"
    install_by_script "$n"
    eventually "the site is back" hears_other "$n"
    redis_is_intact
  done
  expect "the process of redis" "$before" "$(on 1 'pgrep -x redis-server')"
  eventually "both sites run the new version" runs_everywhere "$(dpkg-deb --field "$deb" Version | sed 's/+.*//')"
  redis_moves_there_and_back
}

runs_everywhere() { [[ $(on 1 'godwit sites' | grep -cF " $1 ") == 2 ]]; }
