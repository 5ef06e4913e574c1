#!/usr/bin/env bash
# Made ../v2 and ../paths/v2; see ../README.md. Needs root, product code that is bf16ee0's, RELEASE (a built checkout of
# bf16ee0) and WORK (an empty directory).
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
out=$here/../v2
export PYTHONDONTWRITEBYTECODE=1 GODWIT_BIN=$RELEASE/target/debug/godwit PATH=$RELEASE/target/debug:$WORK:$PATH
cd "$here/../../.."

if [[ -e $out ]]; then
  echo "make.sh: $out exists, and released data is never made again" >&2
  exit 1
fi
mkdir -p "$out"/{files,wire/checkpoint} "$here/../paths/v2"
python3 "$here/paths.py"
python3 "$here/samples.py" "$out"

cargo build --workspace --test generator
find target/debug/deps -name 'generator-*' -executable -exec cp {} "$WORK/generator" \;
generator golden "$out"
unshare --mount --net --uts "$here/record.sh" "$out"
"$here/lab.sh" "$out/lab"
# The approvers of an ended proposal are not stored.
for file in "$WORK"/output/*; do generator fields <"$file" | sed "s|^|${file##*/}\t|"; done |
  grep -vF 'approved_by[]' >"$out/lab/output.txt"
