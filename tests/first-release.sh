#!/usr/bin/env bash
# Builds the programs of the first release from the git history, once, and prints their directory.
#
#   tests/first-release.sh [TARGET_DIR]
set -euo pipefail
cd "$(dirname "$0")/.."

RELEASE=539b261
work=$(realpath -m "${1:-${CARGO_TARGET_DIR:-target}}")/release-$RELEASE

if [[ ! -x $work/bin/godwit ]]; then
  if ! git cat-file -e "$RELEASE^{commit}" 2>/dev/null; then
    echo "first-release.sh: commit $RELEASE is not in this clone: run git fetch --unshallow" >&2
    exit 1
  fi
  mkdir -p "$work/source"
  git archive "$RELEASE" | tar -x -C "$work/source"
  (cd "$work/source" && CARGO_TARGET_DIR=$work/target cargo build --locked --workspace --bin godwit --bin godwit-runtime) >&2
  install -D -s -t "$work/bin" "$work"/target/debug/{godwit-runtime,godwit}
  rm -rf "$work/source" "$work/target"
fi
echo "$work/bin"
