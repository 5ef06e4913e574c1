#!/usr/bin/env bash
# Benchmarks handoffs in the lab against other migration tools, and the ledger on loopback against the machine's limits. As
# root on Debian or Ubuntu:
#
#   tests/bench.sh [handoff|ledger] [--quick] [--no-lab] [--only CELL]... [--runs N] [--json FILE [--fresh]]
#                  [--markdown FILE] [--report]
#   tests/bench.sh drive [--only PART]... [--handovers N] [--round-trip MS] [--gaps FILE] [--json FILE]
#   tests/bench.sh dashboard [--only page|idle] [--runs N] [--quick] [--serve]
#   tests/bench.sh everyday [--only TEXT]... [--runs N] [--sizes PERCENT]
#   tests/bench.sh failover [--runs N] | writes [--minutes N]
#   tests/bench.sh group [--runs N] | userfaultfd [--runs N] | fleet | baseline [--runs N] [--only ROW]...
#   tests/bench.sh unlike [--runs N] | offload [--runs N] | verifier [--runs N] | sleep [--runs N] [--sleepers N]
#   tests/bench.sh scale [--only PART]... [--sites N,N] [--idle-sites N] [--blocks N] [--containers N,N] [--city-sites N]
#                  [--baseline PROGRAM]
#
# handoff: downtime, stalls, throughput, total time and bytes: a base (256 MB, idle, 1 Gbit/s; a hundred times) and one
#          factor at a time around it; beside it docker checkpoint + scp, runc + rsync, docker + post-copy, podman, and CRIU
#          alone. Under two hours; --quick about 20 minutes
# ledger:  records per second and time to commit with 4, 7 and 16 validators, from an offer to its award, catching up,
#          audit, memory and disk; in the lab from an operator's command to the award. About five minutes
# The default is both. It measures the release build, which takes another 15 minutes to compile from scratch.
#
# --json FILE      appends each handoff as one line of JSON as soon as it is measured; if FILE exists, only the missing
#                  runs are measured; --fresh ignores its content
# --only CELL      measures only this cell; repeatable; an unknown name lists the cells
# --runs N         runs each cell N times instead of its default
# --markdown FILE  writes the handoff tables between the markers of a document, or creates one
# --report         measures nothing; prints the tables from the --json file
# --quick          fewer cells and runs. For handoff: those behind the ratios, which it compares with the ones in
#                  docs/performance/handoff.md; it fails if one is more than a quarter worse, unless --markdown is given
# --no-lab         on loopback only, without privileges
#
# drive:   a vehicle passes a cell every 12 s, in under ten minutes. Its parts are predictive, reactive and off (the setting
#          `mobility`), return and client. --handovers N shortens each drive; --gaps FILE draws the radio's gaps from a CSV
#          file's column ho_exec_s; --json FILE is overwritten with the results after each part
#
# dashboard: the time until the first page is usable in Chromium, with 200 sites and 5,000 containers; and an idle site's
#          memory and CPU with users and the dashboard. Under five minutes. --serve only serves that mesh, to look at
#
# everyday: logs, cp, exec, backups, lists, projects, moves, drains, audits and a vehicle's download, on a small and a large
#          input, each beside the tool that it replaces, with the worst ratio first. It needs the Docker Compose that tests/run.sh installs
#
# failover: a container of 256 MB that writes 5 MB/s, with --on-site-loss rewind: the freeze and bytes of its checkpoints, and
#          the outage and lost state when its site loses power. Under ten minutes
#
# scale:   what a site pays for the size of its mesh and of the state, on loopback. Its parts are sites, idle, start, containers,
#          following, throughput and city. About half an hour, 20 minutes without the last
set -euo pipefail
# Tests compare each tracked scan with a full one, within the freeze.
export GODWIT_COMPARE_SCANS=0
lab=yes
for argument in "$@"; do
  case $argument in
    -h | --help)
      sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$0"
      exit 0
      ;;
    --no-lab | --report | scale) lab=no ;;
  esac
done
cd "$(dirname "$0")/.."
[[ $lab == no ]] || tests/setup.sh
if [[ ${1:-} == dashboard ]]; then
  [[ -x ${GODWIT_CHROMIUM:-/usr/bin/chromium} ]] || { echo "bench.sh: install chromium, or set GODWIT_CHROMIUM" >&2; exit 1; }
  npm --prefix node/interface/dashboard ci --silent --prefer-offline
fi
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh
programs=("${PROGRAMS[@]}" --bin godwit-bench)
[[ ${1:-} != scale ]] || programs+=(--bin godwit-sim)
cargo build --workspace --release --quiet "${programs[@]}"
# In a network namespace of its own, the loopback interface carries only the benchmark's bytes.
alone=()
[[ ${1:-} != scale ]] || alone=(unshare --net sh -c 'ip link set lo up && exec "$@"' -)
exec "${alone[@]}" "${CARGO_TARGET_DIR:-target}/release/godwit-bench" "$@"
