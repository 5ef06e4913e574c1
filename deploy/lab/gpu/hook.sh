#!/bin/sh
# Imitates NVIDIA's CDI hooks: update-ldcache writes into the container's files, and any other verb mounts in it.
set -eu
export PATH=/usr/sbin:/usr/bin
cd "$(jq -r .bundle)"
root=$(jq -r .root.path config.json)
[ "$1" != update-ldcache ] || exec ldconfig -r "$root" /usr/lib/nvidia
mkdir -p "$root/params"
mount --bind /run/gpu "$root/params"
