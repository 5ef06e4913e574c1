#!/usr/bin/env bash
# Builds the image godwit-profiler:latest for `docker load` or `godwit load`, and prints its ID. Needs cargo, and no engine.
#
#     deploy/examples/profiler/image.sh OUT.tar
set -euo pipefail
# shellcheck source=deploy/lib/image.sh
. "$(dirname -- "$0")/../../lib/image.sh"

[ $# -eq 1 ] || { echo "usage: $0 OUT.tar" >&2; exit 2; }
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT

image_static_root "$work/root" godwit-profiler profiler
# A container's first process ignores SIGTERM unless it handles it, and this one has nothing to save.
image_pack "$work" "$1" godwit-profiler:latest deploy/examples/profiler/image.sh \
  '{"Entrypoint":["/profiler"],"Cmd":["serve"],"StopSignal":"SIGKILL","ExposedPorts":{"7000/tcp":{},"7000/udp":{}}}'
