#!/usr/bin/env bash
# Builds the test workload as a static program and packs it, and nothing else, as an image for `docker load`:
#
#     tests/workload/image.sh OUT.tar
#
# Needs cargo, GNU tar and sha256sum; no engine. The same program gives the same bytes, hence the same image ID, which
# is printed. The image is godwit-workload:latest.
set -euo pipefail
# shellcheck source=deploy/lib/image.sh
. "$(dirname -- "$0")/../../deploy/lib/image.sh"

[ $# -eq 1 ] || { echo "usage: $0 OUT.tar" >&2; exit 2; }
work=$(mktemp -d)
trap 'rm -rf -- "$work"' EXIT

image_static_root "$work/root" godwit-workload workload
image_pack "$work" "$1" godwit-workload:latest tests/workload/image.sh \
  '{"Entrypoint":["/workload"],"Env":["PATH=/"],"WorkingDir":"/","StopSignal":"SIGTERM","ExposedPorts":{"8080/tcp":{},"8081/tcp":{}}}'
