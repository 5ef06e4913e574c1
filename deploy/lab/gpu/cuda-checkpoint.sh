#!/bin/sh
# Imitates NVIDIA's cuda-checkpoint for cuda.c. A call fails if it has a line of /run/gpu/fail in its arguments.
set -eu
echo "$*" >>/run/gpu/calls
# Without a pattern grep reads nothing, and echo may then complain on standard error, which CRIU reads too.
if echo "$*" 2>/dev/null | grep -qFf /run/gpu/fail; then
  echo "the pretend driver has failed" >&2
  exit 1
fi
case $1 in
  -h | --help) echo "--action lock|checkpoint|restore|unlock" ;;
  --get-restore-tid) name=$(grep -l ^cu: /proc/"$3"/task/*/comm) && basename "${name%/comm}" ;;
  --get-state) state=$(grep -h ^cu: /proc/"$3"/task/*/comm) && echo "${state#cu:}" ;;
  --action)
    request=/proc/$4/root/dev/cuda-$2
    touch "$request"
    for _ in $(seq 1000); do
      [ -e "$request" ] || exit 0
      sleep 0.02
    done
    rm -f "$request"
    exit 1
    ;;
  *) exit 2 ;;
esac
