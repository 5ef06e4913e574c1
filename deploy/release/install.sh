#!/bin/sh
# Installs Godwit on Debian or Ubuntu from its apt repository. apt verifies every file with the public key in this script.
# All is in functions, so that a download which was cut short runs nothing.
set -eu

KEYRING=/etc/apt/keyrings/godwit.asc
SOURCES=/etc/apt/sources.list.d/godwit.sources
UPGRADES=/etc/apt/apt.conf.d/99godwit-upgrades

usage() {
  cat <<'TEXT'
Installs or upgrades Godwit, and adds its apt repository. Run it as root.

  sh install.sh [--auto-upgrade] [--client] [--url URL]

  --auto-upgrade  has unattended-upgrades install new releases and the system's updates, and a site reboot in its turn when they need that
  --client        installs godwit-client, for a vehicle, in place of godwit
  --url           the address of a copy of the release, such as https://mirror.example.org/godwit or file:/srv/godwit
TEXT
}

public_key() {
  cat <<'TEXT'
@KEY@
TEXT
}

say() { printf 'install: %s\n' "$*" >&2; }
die() {
  say "$*"
  exit 1
}

# The script itself may be the standard input.
apt_get() { DEBIAN_FRONTEND=noninteractive apt-get -q -y -o DPkg::Lock::Timeout=300 "$@" </dev/null; }

# sources KEYRING
sources() { printf 'Types: deb\nURIs: %s\nSuites: ./\nSigned-By: %s\n' "$url" "$1"; }

# Reads the repository with temporary settings, so that a wrong address or signature changes nothing on the machine.
check_repository() {
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  chmod 755 "$work"
  mkdir "$work/sources" "$work/lists"
  public_key >"$work/key.asc"
  sources "$work/key.asc" >"$work/sources/godwit.sources"
  set -- -o Dir::Etc::SourceList=/dev/null -o "Dir::Etc::SourceParts=$work/sources" -o "Dir::State::Lists=$work/lists" \
    -o Dir::State::Status=/dev/null -o APT::Default-Release= -o Dir::Cache::PkgCache= -o Dir::Cache::SrcPkgCache=
  apt_get "$@" --error-on=any update || die "$url cannot be read, or lacks the signature of this script's key; nothing was changed"
  version=$(apt-cache "$@" show --no-all-versions "$package:$(dpkg --print-architecture)" 2>/dev/null | sed -n 's/^Version: //p')
  [ -n "$version" ] || die "$url has no $package for $(dpkg --print-architecture); nothing was changed"
}

# apt does not see the snap, and would add a second Docker that takes the snap's socket. An upgrade adds none.
check_docker() {
  if [ -e /snap/docker/current ] && ! command -v godwit >/dev/null; then
    die "Godwit cannot use Docker from snap; nothing was changed. Copy your volumes out of /var/snap/docker/common/var-lib-docker, run 'snap remove docker', and run this script again, which installs Docker's package"
  fi
  if grep -qs '"userns-remap" *: *"[^"]' /etc/docker/daemon.json; then
    say "a site takes no containers while Docker has userns-remap: remove that from /etc/docker/daemon.json, or set engine = \"runc\""
  fi
  for socket in /run/user/*/docker.sock; do
    if [ ! -e "$socket" ] || [ -e /run/docker.sock ]; then continue; fi
    say "a site cannot use rootless Docker: start the system's beside it (systemctl enable --now docker), or set engine = \"runc\""
    break
  done
}

add_repository() {
  install -D -m 644 "$work/key.asc" "$KEYRING"
  sources "$KEYRING" >"$SOURCES"
  apt_get update || say "some of this machine's repositories cannot be read; going on without them"
}

upgrade_automatically() {
  apt_get install --no-remove --no-install-recommends unattended-upgrades || die "$package is installed, but unattended-upgrades is not; apt says why above"
  cat >"$UPGRADES" <<'TEXT'
APT::Periodic::Update-Package-Lists "1";
APT::Periodic::Unattended-Upgrade "1";
Unattended-Upgrade::Origins-Pattern { "origin=Godwit,label=Godwit"; };
TEXT
  command -v godwit >/dev/null || return 0
  # A machine that rebooted by itself would not wait for its turn.
  echo 'Unattended-Upgrade::Automatic-Reboot "false";' >>"$UPGRADES"
  if [ -d /run/systemd/system ]; then
    systemctl enable --now godwit-reboot.timer
  else
    say "this machine does not run systemd, so nothing starts the upgrades and the reboots"
  fi
}

main() {
  url=@URL@ package=godwit is_automatic=no
  while [ $# -gt 0 ]; do
    case $1 in
      --auto-upgrade) is_automatic=yes ;;
      --client) package=godwit-client ;;
      --url)
        case ${2:-} in
          *[[:space:]]*) die "--url: write a space as %20" ;;
          https://?* | http://?* | file:/?*) url=${2%/} ;;
          *) die "--url needs an address that begins with https://, http:// or file:/" ;;
        esac
        shift
        ;;
      -h | --help) usage && return ;;
      *) die "unknown argument $1 (try --help)" ;;
    esac
    shift
  done
  command -v apt-get >/dev/null || die "this script is for Debian and Ubuntu; elsewhere, unpack the release's tarball into /usr/local"
  [ "$(id -u)" = 0 ] || die "run it as root, for example with sudo"
  umask 022
  [ "$package" != godwit ] || check_docker
  check_repository
  add_repository
  apt_get install --no-remove "$package=$version" || die "$package $version was not installed; apt says why above"
  [ "$is_automatic" = no ] || upgrade_automatically
  say "$package $version is installed"
  [ "$package" != godwit ] || [ -e /etc/godwit/godwit.toml ] || cat >&2 <<'TEXT'
  godwit up          creates a mesh
  godwit join TOKEN  joins one
  godwit-demo        moves a container between four sites on this machine
TEXT
}

main "$@"
