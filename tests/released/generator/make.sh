#!/usr/bin/env bash
# Made ../v5; see ../README.md. Needs root, RELEASE (a built checkout of 6dc1ea47) and WORK (an empty directory).
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
out=$here/../v5
export PYTHONDONTWRITEBYTECODE=1 GODWIT_BIN=$RELEASE/target/debug/godwit PATH=$RELEASE/target/debug:$WORK:$PATH
cd "$here/../../.."

if [[ -e $out/site.json ]]; then
  echo "make.sh: $out exists, and released data is never made again" >&2
  exit 1
fi
mkdir -p "$out"/{files,wire/checkpoint}
python3 "$here/scenarios.py" "$out/scenarios.jsonl"
python3 "$here/samples.py" "$out"
python3 "$here/release.py"
generator golden "$out"
unshare --mount --net --uts "$here/record.sh" "$out"
"$here/lab.sh" "$out/lab"
# The approvers of an ended proposal are not stored. A trial ends, and a link is measured only for an offer.
for file in "$WORK"/output/*; do generator fields <"$file" | sed "s|^|${file##*/}\t|"; done |
  grep -vE 'approved_by\[\]|^ps.*\.(updating|fallback_limits|health)|link_bytes_per_s' >"$out/lab/output.txt"
