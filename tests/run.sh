#!/usr/bin/env bash
# Runs the lints and the tests. Run it as root on Debian or Ubuntu; it installs what it needs.
#
#   tests/run.sh                  the default suite, which CI runs
#   tests/run.sh --no-lab         the same without the tests that need real sites with container engines
#   tests/run.sh --full           the default suite, then every part below
#   tests/run.sh --full PART...   only these parts:
#
#     slow       the long runs of the simulator, and the other slow tests without a lab
#     lab        the remaining tests with real sites
#     faults     every kill at every step of a handoff, and every fault
#     kubernetes Pods that move between real clusters, and their faults; needs micromamba
#     install    cargo install from a git URL, then a move in the lab
#     package    the .debs and the tarballs; package-arm64 cross-builds them
#     vm-GUEST   the package on stock guests under QEMU: vm-debian13, vm-debian12, vm-arm64-16k, vm-kubernetes
#
# .config/nextest.toml says which tests are in the default suite.
set -euo pipefail
cd "$(dirname "$0")/.."

PARTS=(slow lab faults kubernetes install package vm-debian13 vm-debian12 vm-kubernetes package-arm64 vm-arm64-16k)
LAB='binary(/^lab/)'
FAULTS='(package(godwit-tests) and test(/^(kill|faults)::/))'
KUBERNETES='(package(godwit-tests) and test(/^kubernetes::/))'
# One selection of crates and features for every command: another one would be compiled again. The simulator's deliberate
# bugs stay off until a test plants one.
SELECTION=(--workspace --features godwit-sim/planted)
target=${CARGO_TARGET_DIR:-target}

# Errors say in words where they come from.
export RUST_BACKTRACE=0

step() { printf '\n== %s (%d min %d s so far)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }

lint() {
  step "scripts"
  git ls-files -z '*.sh' .ci/run deploy/lab/{lab,kubernetes-node,site-init,test} deploy/package/{postinst,prerm,postrm} |
    xargs -0 shellcheck --external-sources
  step "Python"
  local python=$target/python-linters/bin/python example=deploy/examples/recognition
  "$python" -m ruff check --quiet --no-cache "$example" tests/applications
  "$python" -m ruff format --quiet --no-cache --diff "$example" tests/applications
  "$python" -m mypy --config-file "$example/pyproject.toml" --cache-dir "$target/mypy" "$example"
  step "TypeScript"
  npm --prefix node/dashboard run --silent check
  step "format"
  cargo fmt --all --check
  step "lints"
  cargo clippy "${SELECTION[@]}" --all-targets --quiet -- -D warnings
}

build() {
  step "build"
  cargo build "${SELECTION[@]}" --all-targets --quiet
}

# The dashboard's linters and its browser.
prepare_dashboard() {
  npm --prefix node/dashboard ci --silent --prefer-offline
  [[ $lab == no || -x ${GODWIT_CHROMIUM:-/usr/bin/chromium} ]] ||
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium fonts-dejavu-core; } >/dev/null
}

prepare_applications() {
  tests/applications/images.sh "$target/e2e/applications" postgresql nginx python web mosquitto mariadb jvm go onnx >/dev/null
}

prepare_services() {
  mkdir -p "$target/e2e"
  [[ -e $target/e2e/recognition.tar ]] || deploy/examples/recognition/image.sh "$target/e2e/recognition.tar" >/dev/null
}

# Each of these does nothing when its result is there.
prepare_lab() {
  deploy/lab/lab base
  deploy/lab/lab base --newest-docker
  tests/applications/images.sh "$target/e2e/applications" >/dev/null
}

# tests FILTER [OPTION...]: a long log gets cut in the middle, so the causes of failures are repeated at its end.
tests() {
  local log=$target/tests.log
  if cargo nextest run "${SELECTION[@]}" --profile suite -E "$@" 2>&1 | tee "$log"; then return; fi
  step "what failed; the whole log is $log"
  awk '/^ +(Caused by:|thread .* panicked)/ { more = 5 }
    more-- > 0 || /^ +(TRY [0-9]+ FAIL|FAIL|TIMEOUT|Error: )|FAILED: / { if (!seen[$0]++) print substr($0, 1, 600) }' "$log"
  return 1
}

# other_tests FILTER: those that the default suite leaves out.
other_tests() { tests "not default() and ($1)" --ignore-default-filter; }

default_suite() {
  if [[ $lab == no ]]; then
    lint
    build
    step "tests, LEAVING OUT those with real sites"
    tests "not $LAB"
    return
  fi
  # The lab's own test mostly waits, so it runs beside the compiler.
  mkdir -p "$target"
  { prepare_lab && deploy/lab/test; } >"$target/lab.log" 2>&1 &
  local preparing=$! status=0
  lint
  build
  step "the lab"
  wait "$preparing" || status=$?
  cat "$target/lab.log"
  ((status == 0))
  step "tests"
  tests 'all()'
}

part() {
  step "part $1"
  case $1 in
    slow) build; other_tests "not $LAB" ;;
    lab) build; prepare_lab; prepare_applications; prepare_services; tests/first-release.sh "$target"; other_tests "$LAB and not ($FAULTS or $KUBERNETES)" ;;
    faults) build; prepare_lab; other_tests "$LAB and $FAULTS" ;;
    kubernetes) build; prepare_lab; other_tests "$LAB and $KUBERNETES" ;;
    install) build; tests/install.sh "${SELECTION[@]}" ;;
    package) deploy/package.sh ;;
    package-arm64) deploy/package.sh --arch arm64 ;;
    vm-kubernetes) tests/vm.sh --kubernetes debian13 ;;
    vm-*) tests/vm.sh "${1#vm-}" ;;
  esac
}

lab=yes full=no parts=()
for argument in "$@"; do
  case $argument in
    --no-lab) lab=no ;;
    --full) full=yes ;;
    -h | --help)
      sed -n '2,17s/^# \{0,1\}//p' "$0"
      exit 0
      ;;
    *)
      if [[ $full == no || " ${PARTS[*]} " != *" $argument "* ]]; then
        echo "run.sh: unknown argument $argument (try --help)" >&2
        exit 2
      fi
      parts+=("$argument")
      ;;
  esac
done

step "install what is missing"
tests/setup.sh
prepare_dashboard
if ((${#parts[@]} == 0)); then
  default_suite
  [[ $full == no ]] || parts=("${PARTS[@]}")
fi
for name in "${parts[@]}"; do part "$name"; done
step "all of it passed"
