#!/usr/bin/env bash
# Moves a CUDA program from this site to another in each of the four ways, and prints a line for each:
#
#     check.sh SITE [IMAGE]
#
# Run it as root at a site with an NVIDIA GPU. SITE has one too. IMAGE has glibc and Python 3.9 or newer; the default is
# python:3-slim. The exit code is 1 if a way has failed. One that the two sites do not offer is skipped.
set -uo pipefail
[[ $# == [12] && $1 != -* ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0"; exit 2; }
site=$1 image=${2:-python:3-slim} name=gpu-check-$$ code=0 log=$(mktemp)
probe=$(dirname -- "$(readlink -f -- "$0")")/probe.py
remove() { godwit rm --force "$name" >/dev/null 2>&1; }
trap 'remove; rm -f "$log"' EXIT

# await VERDICT [WORD]: prints the service's number once it gives this verdict on its GPU.
await() {
  local answer deadline=$((SECONDS + 60))
  until answer=$(godwit exec "$name" -- python3 /probe.py "${2:-status}" 2>&1) && [[ $answer == *" $1" ]]; do
    ((SECONDS < deadline)) || { echo "the service answers: $answer" >&2; godwit logs "$name" >&2; return 1; }
    sleep 1
  done
  echo "${answer% *}"
}

# move WAY MODE FLAG...
move() {
  local way=$1 before after first=ok last=status flags=()
  [[ $way != alive ]] || first=none last=acquire
  [[ $way != restart ]] || flags=(--restart)
  godwit deploy --name "$name" --device nvidia.com/gpu=0 --memory 2g --memory-reservation 256m -v "$probe:/probe.py:ro" \
    --copy-paths --entrypoint python3 "${@:3}" "$image" -- /probe.py "$2" && before=$(await "$first") || return 1
  [[ $way != driver || $(godwit check "$name" --json | tr -d ' \n') == *'"way":"driver"'* ]] || return 3
  godwit migrate "$name" --to "$site" --wait "${flags[@]}" && after=$(await ok "$last") || return 1
  [[ $way == restart || $before == "$after" ]] || { echo "the service has lost its memory"; return 1; }
}

check() {
  move "$@" >"$log" 2>&1
  case $? in
    0) echo "ok       $1" ;;
    3) echo "skipped  $1: \`godwit doctor\` at both sites says why" ;;
    *) echo "FAILED   $1"; sed 's/^/         /' "$log"; code=1 ;;
  esac
  remove
}

check alive idle
check driver own --mode pre-copy
check hooks worker --before-move 'python3 /probe.py release' --after-move 'python3 /probe.py acquire'
check restart own
exit "$code"
