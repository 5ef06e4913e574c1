#!/usr/bin/env bash
# Made ../v1 and ../paths; see ../README.md. Needs root, RELEASE (a built checkout of 539b261) and WORK (an empty directory).
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
out=$here/../v1
export PYTHONDONTWRITEBYTECODE=1

if [[ -e $out ]]; then
  echo "make.sh: $out exists, and released data is never made again" >&2
  exit 1
fi
mkdir -p "$out"/{files,wire/checkpoint}
python3 "$here/paths.py"
python3 "$here/build.py" "$out/wire"
unshare --mount --net --uts "$here/record.sh" "$out"
