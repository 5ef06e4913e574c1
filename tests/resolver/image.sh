#!/usr/bin/env bash
# Builds resolver.c statically with glibc and with musl, as DIRECTORY/root/glibc and DIRECTORY/root/musl, and packs both as the
# image godwit-resolver:latest in DIRECTORY/resolver.tar:
#
#     tests/resolver/image.sh DIRECTORY
set -euo pipefail
here=$(dirname -- "$0")
# shellcheck source=deploy/lib/image.sh
. "$here/../../deploy/lib/image.sh"

[ $# -eq 1 ] || { echo "usage: $0 DIRECTORY" >&2; exit 2; }
command -v musl-gcc >/dev/null || { echo "$0: musl-gcc is missing: run tests/setup.sh" >&2; exit 1; }
umask 022
mkdir -p "$1"/root/{dev,etc,proc,sys}
# From glibc 2.34 on these two sources need no shared library, although the linker warns.
echo 'hosts: files dns' >"$1/root/etc/nsswitch.conf"
gcc -Wall -static -s -o "$1/root/glibc" "$here/resolver.c"
musl-gcc -Wall -static -s -o "$1/root/musl" "$here/resolver.c"
image_pack "$1" "$1/resolver.tar" godwit-resolver:latest tests/resolver/image.sh '{"Cmd":["/musl","serve"],"WorkingDir":"/"}'
