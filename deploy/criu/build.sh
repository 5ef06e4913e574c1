#!/usr/bin/env bash
# Builds Godwit's CRIU for this machine, and prints the program's path. Its CUDA plugin lies beside it.
# README.md lists the packages that it needs.
# The result stays in $GODWIT_CACHE (default /var/cache/godwit-build) until a patch changes.
set -euo pipefail
cd "$(dirname "$0")/../.."

die() {
  printf 'criu: %s\n' "$*" >&2
  exit 1
}

# shellcheck source=deploy/lib/debian.sh
. deploy/lib/debian.sh
# shellcheck source=deploy/criu/lib.sh
. deploy/criu/lib.sh

cache=$(realpath -m "${GODWIT_CACHE:-/var/cache/godwit-build}")/criu
program=$cache/$(criu_digest)/criu
mkdir -p "$cache"
exec 9>"$cache/lock"
[[ -x $program ]] || flock 9
if [[ ! -x $program ]]; then
  echo "criu: building CRIU $CRIU_VERSION with Godwit's patches (about a minute)" >&2
  tree=$cache/tree
  criu_fetch "$cache"
  criu_unpack "$cache" "$tree"
  criu_make "$tree" criu cuda_plugin
  install -D -m 644 -t "${program%/*}" "$tree/plugins/cuda/cuda_plugin.so"
  install -D --strip "$tree/criu/criu" "$program.new"
  mv "$program.new" "$program"
  rm -rf "$tree"
fi
echo "$program"
