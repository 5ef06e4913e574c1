# shellcheck shell=bash
# Records which parts and tests of `tests/run.sh --full` have passed, so that a stopped run can resume.

# A directory for each part, with nextest's output and, once the part has passed, its commit.
PROGRESS=${CARGO_TARGET_DIR:-target}/progress

# forget PART...
forget() {
  local name
  for name in "$@"; do rm -rf "${PROGRESS:?}/$name"; done
}

# once PART COMMAND...: runs the command unless the part has passed. Needs `set -e`.
once() {
  local passed=$PROGRESS/$1/passed commit
  if [[ -e $passed ]]; then
    echo "skipping $1, which has passed at $(<"$passed")"
    return
  fi
  commit=$(git describe --always --dirty 2>/dev/null || echo "an unknown commit")
  mkdir -p "$PROGRESS/$1"
  "${@:2}"
  echo "$commit" >"$passed"
}

# remaining_tests PART FILTER [OPTION...]: runs those tests of a filter that have not passed in this part. It reads nextest's
# status lines, because a killed run writes no report.
remaining_tests() {
  local log=$PROGRESS/$1/tests.log exclusions if_none=fail
  mkdir -p "$PROGRESS/$1"
  # Ends a line that a kill has cut short.
  echo >>"$log"
  exclusions=$(awk '/^ +(PASS|LEAK) \[.*\] (\(.*\) )?[a-z][^ ]* [A-Za-z0-9_:]+$/ { names[$(NF - 1)] = names[$(NF - 1)] "|" $NF }
    END { for (binary in names) printf " and not (binary_id(=%s) and test(/^(%s)$/))", binary, substr(names[binary], 2) }' "$log")
  if [[ -n $exclusions ]]; then
    echo "skipping the tests that have passed in $log"
    if_none=pass
  fi
  cargo nextest run -E "($2)$exclusions" --no-tests "$if_none" --status-level pass --color never "${@:3}" 2>&1 | tee -a "$log"
}
