#!/usr/bin/env bash
# Runs a dozen containers at five Docker sites with default settings, while moves and drains overlap with faults:
#
#   tests/chaos.sh [--seed N] [--minutes M] [--no-load]
#   tests/chaos.sh [--seed N] [--minutes M] --schedule     prints the schedule, and runs nothing
#   tests/chaos.sh --check HISTORY                         checks the history.json of an earlier run again
#
# As root, in the lab (deploy/lab/lab). The clients' histories must show no second copy, no loss beyond what the docs allow,
# and every container running 30 s after the last fault. The last line says how it went. See docs/testing/chaos.md.
set -euo pipefail
case ${1:-} in
  -h | --help)
    sed -n '2,9s/^# \{0,1\}//p' "$0"
    exit 0
    ;;
esac
cd "$(dirname "$0")/.."
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh
CARGO_TERM_QUIET=true build_programs --bin godwit-chaos
exec "${CARGO_TARGET_DIR:-target}/debug/godwit-chaos" "$@"
