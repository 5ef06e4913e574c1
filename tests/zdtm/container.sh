#!/bin/bash
# Runs ZDTM's static tests in a container, each in a directory of its own.
#
#   container.sh start TEST...   as the first process: starts them all, and prints `began TEST PID` before each
#   container.sh stop TEST...    ends them, and prints `passed TEST` or `failed TEST OUTPUT`
#   container.sh each TEST...    as the first process: starts and ends one after the other
set -u

# Seconds for a test's start, and for its verdict.
TIMEOUT=30
# The test `poll` fails if it runs for more seconds than this.
export ZDTM_DELTA=3600

start() (
  echo "began $1 $BASHPID"
  mkdir -m 777 "/run/$1" && cd "/run/$1" && ln "/zdtm/$1" . || exit
  # The user that zdtm.py gives a test without the flag suid.
  [[ $'\n'$(</zdtm/as-root) == *$'\n'"$1.desc"* ]] || export ZDTM_UID=18943 ZDTM_GID=58467 ZDTM_GROUPS='27495 48244'
  while read -r -a command; do
    [[ ${command[0]} != "./$1" ]] || break
  done </zdtm/commands
  timeout --foreground --signal KILL $TIMEOUT "${command[@]}" </dev/null >>start.log 2>&1 && ln "$1.pid" pid
)

signal() { [[ ! -e /run/$1/pid ]] || kill "$(<"/run/$1/pid")" 2>/dev/null; }

verdict() {
  local until=$((SECONDS + TIMEOUT)) file lines=()
  while [[ -e /run/$1/pid && -e /proc/$(<"/run/$1/pid") ]] && ((SECONDS < until)); do sleep 0.05; done
  for file in "/run/$1"/{start.log,"$1".out{.external,.inprogress,}}; do
    [[ ! -e $file ]] || mapfile -t -O ${#lines[@]} lines <"$file"
  done
  ((${#lines[@]} < 6)) || lines=("${lines[@]: -6}")
  if [[ -e /run/$1/pid && -s /run/$1/$1.out && ${lines[-1]} == *' PASS' ]]; then
    echo "passed $1"
  else
    echo "failed $1 ${lines[*]}"
  fi
}

if [[ $1 == stop ]]; then
  for test in "${@:2}"; do signal "$test"; done
  for test in "${@:2}"; do verdict "$test"; done
  exit 0
fi

(($$ == 1)) || { echo "container.sh: $1 must be a container's first process" >&2; exit 2; }
for test in "${@:2}"; do
  start "$test" || echo "unstarted $test"
  [[ $1 == each ]] || continue
  # Tests of timers need some time to pass, as it does in a move.
  [[ $test != *time* ]] || sleep 2
  signal "$test"
  verdict "$test"
  for process in /proc/[0-9]*; do
    [[ $process == /proc/1 ]] || kill -KILL "${process#/proc/}" 2>/dev/null
  done
done
echo ready
trap exit TERM
# The shell reaps orphans while it waits.
sleep infinity &
wait
