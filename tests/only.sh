#!/usr/bin/env bash
# Builds only what some tests need, and runs them:
#
#   tests/only.sh lab|local|released NAME...   the tests of that program whose names contain a NAME; the lab needs root
#   tests/only.sh CRATE [NAME...]              a library's unit tests, such as those of godwit or godwit-ledger
#
# Further arguments go to `cargo nextest run`. Run tests/setup.sh once before.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh

case ${1:-} in
  lab | local | released)
    build_programs --test "$1"
    exec cargo nextest run "${SELECTION[@]}" --test "$1" "${@:2}"
    ;;
  godwit | godwit-*)
    restore_dependencies
    # These packages enable the same features as the whole workspace, so that no dependency is compiled again.
    exec cargo nextest run -p "$1" -p godwit-released -p godwit-tests --features godwit-sim/planted --lib -E "package($1)" "${@:2}"
    ;;
  *)
    sed -n '2,7s/^# \{0,1\}//p' "$0"
    [[ ${1:-} == -h || ${1:-} == --help ]] || exit 2
    ;;
esac
