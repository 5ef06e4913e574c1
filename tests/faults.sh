#!/usr/bin/env bash
# Repeatedly migrates a real container between real sites, and injects one fault into each migration:
#
#   tests/faults.sh [--rounds N] [--seed N] [--only FAULT,FAULT...] [--mode MODE] [--engine docker|runc] [--json FILE]
#   tests/faults.sh --list
#
# As root, in the lab (deploy/lab/lab). Without --rounds each fault happens once. After each: one copy runs where the ledger
# says, with its state, its acknowledged writes and its client's connection, and nothing is left of the handoff at any site.
# A round takes some 15 s; the last line says how it went. See docs/testing/fault-campaign.md.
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
CARGO_TERM_QUIET=true build_programs --bin godwit-faults
exec "${CARGO_TARGET_DIR:-target}/debug/godwit-faults" "$@"
