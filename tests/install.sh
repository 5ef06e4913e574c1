#!/usr/bin/env bash
# Installs the last commit with `cargo install` from a local git URL, outside the checkout, and moves a container in the lab
# with what was installed. `tests/run.sh --full install` runs it; the arguments select the crates of the test.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git clone --quiet --bare . "$work/godwit.git"

# The debug profile, with the checkout's cargo settings and target directory, reuses the dependencies that the tests were built
# with. A user's release build takes 20 minutes longer.
reuse=(--debug --config "$PWD/.cargo/config.toml" --target-dir "$(realpath "${CARGO_TARGET_DIR:-target}")")
(cd "$work" && cargo install --locked --git "file://$work/godwit.git" godwit --root "$work/installed" "${reuse[@]}")

GODWIT_BIN=$work/installed/bin/godwit cargo nextest run "$@" -E 'binary(lab) and test(/^stock::a_container_moves_on_hosts/)'
