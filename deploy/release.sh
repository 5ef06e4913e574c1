#!/usr/bin/env bash
# Makes a release: one directory of files, which any web server can publish as it is. Run it as root on Debian or Ubuntu.
#
#   deploy/release.sh --key KEY --url URL [--out DIRECTORY] [--packages DIRECTORY]
#
#   --key       a secret key in gpg's keyring, by its fingerprint or address. It signs the apt repository and the checksums
#   --url       the address at which the directory will be published. The install script has it, and the public key
#   --out       a directory that is new or empty (default: target/release-files)
#   --packages  takes the files that deploy/package.sh has written there, and builds nothing
#
# The release has both packages, their tarballs and their SBOMs for amd64 and arm64, a flat apt repository, SHA256SUMS and install.sh.
set -euo pipefail
home=$(realpath -- "$(dirname -- "$0")")
umask 022

say() { printf 'release: %s\n' "$*" >&2; }
die() {
  say "$*"
  exit 1
}

# shellcheck source=deploy/lib/debian.sh
. "$home/lib/debian.sh"

key='' url='' packages='' out=$home/../target/release-files

main() {
  read_arguments "$@"
  install_missing apt-utils gpg gpg-agent
  choose_key
  mkdir -p "$(dirname -- "$out")"
  work=$(mktemp -d "$out.XXXXXX")
  trap 'rm -rf -- "$work"' EXIT
  [[ -n $packages ]] || build_packages
  copy_packages
  cd "$work"
  write_repository
  write_installer
  write_checksums
  chmod 755 "$work"
  mv --no-target-directory "$work" "$out"
  say "publish the files of this directory at $url"
  echo "$out"
}

read_arguments() {
  while (($#)); do
    case $1 in
      --key | --url | --out | --packages)
        [[ -n ${2:-} ]] || die "$1 needs a value (try --help)"
        printf -v "${1#--}" %s "$2"
        shift 2
        ;;
      -h | --help)
        sed -n '2,11s/^# \{0,1\}//p' "$0"
        exit 0
        ;;
      *) die "unknown argument $1 (try --help)" ;;
    esac
  done
  [[ -n $key && -n $url ]] || die "give --key and --url (try --help)"
  url=${url%/} out=$(realpath -m -- "$out")
  # The address becomes part of a script and of apt's sources.
  [[ $url =~ ^(https?://|file:/)[A-Za-z0-9._~:/%+-]+$ ]] ||
    die "--url must begin with https://, http:// or file:/, and go on with letters, digits and . _ ~ : / % + -"
  [[ ! -e $out || -d $out && -z $(ls -A "$out") ]] || die "$out is not empty: remove it, or choose another with --out"
}

# Machines trust each key in the install script, and gpg would export all whose names contain the argument.
choose_key() {
  local found
  found=$(gpg --list-secret-keys --with-colons -- "$key" | awk -F: 'last == "sec" && $1 == "fpr" { print $10 } { last = $1 }') ||
    die "gpg has no secret key '$key'; see gpg --list-secret-keys"
  [[ $found != *$'\n'* ]] || die "several keys match '$key'; give one of the fingerprints ${found//$'\n'/, }"
  key=$found
  # gpg finds the terminal for a passphrase by its standard input, which is the text to sign.
  [[ ! -t 0 ]] || export GPG_TTY=${GPG_TTY:-$(tty)}
  # An expired key must not wait for the build.
  sign --detach-sign </dev/null >/dev/null || die "gpg cannot sign with the key $key"
}

sign() { gpg --quiet --local-user "$key" --digest-algo SHA512 --armor "$@"; }

build_packages() {
  local arch order=(arm64 amd64)
  # The cross build comes first, so that a missing target of Rust does not wait for the other build.
  [[ $(uname -m) != aarch64 ]] || order=(amd64 arm64)
  say "building for amd64 and arm64; the first time, each takes about an hour on two cores"
  for arch in "${order[@]}"; do "$home/package.sh" --arch "$arch" >/dev/null; done
  packages=$home/../target/package
}

copy_packages() {
  local versions file
  versions=$(find "$packages" -maxdepth 1 -name 'godwit*_*.deb' -exec dpkg-deb --field {} Version \; | sort -u)
  [[ -n $versions ]] || die "$packages has no package of Godwit"
  [[ $versions != *$'\n'* ]] || die "$packages has several versions (${versions//$'\n'/, }): build all from one commit"
  find "$packages" -maxdepth 1 -name "godwit*_${versions}_*" -exec install -m 644 -t "$work" {} +
  for file in "$work"/*; do
    is_whole "$file" >/dev/null || die "$packages/${file##*/} is damaged: build it again"
  done
}

is_whole() {
  case $1 in
    *.deb) dpkg-deb --contents "$1" ;;
    *.gz) gzip --test "$1" ;;
    *) [[ -s $1 ]] ;;
  esac
}

# The repository has no subdirectories, so that the attachments of a release on a code host can be one.
write_repository() {
  local release
  apt-ftparchive packages . | sed 's,^Filename: \./,Filename: ,' >Packages
  release=$(apt-ftparchive -o APT::FTPArchive::Release::Origin=Godwit -o APT::FTPArchive::Release::Label=Godwit release .)
  sign --clearsign <<<"$release" >InRelease
}

write_installer() {
  gpg --armor --export-options export-minimal --export "$key" >godwit.asc
  sed -e "s,@URL@,$url," -e '/^@KEY@$/{r godwit.asc' -e 'd}' "$home/release/install.sh" >install.sh
}

write_checksums() {
  local files=(*)
  sha256sum -- "${files[@]}" >SHA256SUMS
  sign --detach-sign <SHA256SUMS >SHA256SUMS.asc
}

main "$@"
