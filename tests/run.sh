#!/usr/bin/env bash
# Runs the lints and the tests. Run it as root on Debian or Ubuntu; it installs what it needs.
#
#   tests/run.sh                  the default suite, which CI runs
#   tests/run.sh --no-lab         the same without the demo and the tests that need real sites with container engines
#   tests/run.sh --full           the default suite, then every part below
#   tests/run.sh --full --resume  the same without the parts and tests that have passed since they were last begun; takes PARTs too
#   tests/run.sh --full PART...   only these parts:
#
#     slow       rustdoc, the long runs of the simulator, and the other slow tests without a lab
#     lab        the remaining tests with real sites
#     faults     every kill at every step of a handoff, and every fault
#     age        a mesh that ages by 100,000 blocks and ten power cuts, with the package's programs or $GODWIT_BIN
#     kubernetes the remaining tests of Pods that move between real clusters; needs micromamba
#     zdtm       CRIU's own suite: with Godwit's CRIU, and through handoffs
#     quotas     project quotas of XFS and ext4, on Debian's kernel under QEMU
#     tracking   the tracking of file changes, on the kernels of Debian 12 and 13 under QEMU
#     install    cargo install from a git URL, then a move in the lab
#     package    the .debs and the tarballs, and their demo; package-arm64 cross-builds them
#     vm-GUEST   the package on stock guests under QEMU: vm-debian13, vm-debian12, vm-sid, vm-unlike, vm-reboot, vm-release, vm-upgrade,
#                vm-firewalld, vm-arm64-16k, vm-kubernetes
#     vm-criu    CRIU alone, between guests with unlike processors
#     vm-baseline a move with a baseline to poorer CPUs under QEMU; it is last, since it fails on a host without CPUID faulting
#
# .config/nextest.toml says which tests are in the default suite. tests/only.sh builds and runs single tests.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh
# shellcheck source=tests/progress.sh
. tests/progress.sh

PARTS=(slow lab faults age kubernetes zdtm quotas tracking install package vm-debian13 vm-debian12 vm-sid vm-unlike vm-reboot vm-release vm-upgrade vm-criu
  vm-firewalld vm-kubernetes package-arm64 vm-arm64-16k vm-baseline)
LAB='(binary(/^lab/) or (binary(released) and test(/^lab::/)))'
FAULTS='(package(godwit-tests) and test(/^(early|kill|faults|power_cuts)::/))'
AGE='(package(godwit-tests) and test(/^age::/))'
KUBERNETES='(package(godwit-tests) and test(/^kubernetes::/))'
target=${CARGO_TARGET_DIR:-target}

# Errors say in words where they come from.
export RUST_BACKTRACE=0

step() { printf '\n== %s (%d min %d s so far)\n' "$*" $((SECONDS / 60)) $((SECONDS % 60)); }

# in_background NAME COMMAND...: runs a command with its output in a log. `await NAME` waits for it, and fails if it did.
declare -A background=()
in_background() {
  mkdir -p "$target"
  "${@:2}" </dev/null >"$target/$1.log" 2>&1 &
  background[$1]=$!
}

await() {
  local status=0
  step "wait for the $1; the log is $target/$1.log"
  wait "${background[$1]}" || status=$?
  unset "background[$1]"
  if ((status != 0)); then tail -n 40 "$target/$1.log"; fi
  return "$status"
}

# A job that was killed could leave a lab or half an image behind.
await_the_rest() {
  ((${#background[@]} == 0)) || { echo "run.sh: waiting for the ${!background[*]} in the background" >&2; wait; }
}
trap await_the_rest EXIT

has_conda() { command -v micromamba >/dev/null; }

# from_conda DIRECTORY PACKAGE: installs a package of conda-forge into that directory of the target, unless it has programs.
from_conda() {
  [[ -d $target/$1/bin ]] ||
    micromamba create --yes --quiet --prefix "$(realpath -m "$target/$1")" --override-channels --channel conda-forge "$2" >/dev/null
}

lint_dashboard() {
  npm --prefix node/interface/dashboard run --silent check
  npm --prefix node/interface/dashboard run --silent unit
  # The check generates types that no build reads. Their new date would make cargo compile godwit again.
  touch -c -r node/interface/dashboard/package.json node/interface/dashboard/src/api{,/schema.d.ts}
}

lint_sources() {
  in_background dashboard lint_dashboard
  step "scripts"
  git ls-files -z '*.sh' .ci/run deploy/lab/{lab,kubernetes-node,site-init,test} deploy/package/{preinst,postinst,prerm,postrm} deploy/release/test |
    xargs -0 shellcheck --external-sources
  if has_conda; then
    from_conda actionlint actionlint=1.7.12
    "$target/actionlint/bin/actionlint"
  fi
  step "Python"
  local python=$target/python-linters/bin/python example=deploy/examples/recognition
  "$python" -m ruff check --quiet --no-cache "$example" deploy/{examples/{gpu-check,notices,proxy},lab/gpu} tests/{applications,lab/compose_networks,zdtm}
  "$python" -m ruff format --quiet --no-cache --diff "$example" deploy/{examples/{gpu-check,notices,proxy},lab/gpu} tests/{applications,lab/compose_networks,zdtm}
  "$python" -m mypy --config-file "$example/pyproject.toml" --cache-dir "$target/mypy" "$example" deploy/{examples/{gpu-check,notices,proxy},lab/gpu}
  step "format"
  cargo fmt --all --check
  await dashboard
}

# Clippy's findings are warnings of this build (.cargo/rustc.sh), and cargo repeats those of an earlier one.
build() {
  local log=$target/build.log
  step "build, with clippy"
  mkdir -p "$target"
  CARGO_TERM_QUIET=true CARGO_TERM_COLOR=never build_programs --tests --examples 2>&1 | tee "$log"
  ! grep -q '^warning' "$log" || { echo "run.sh: the build has warnings" >&2; return 1; }
}

# nextest runs none. The other two packages enable the workspace's features.
doc_tests() {
  step "examples in the documentation"
  cargo test --doc --quiet -p godwit -p godwit-client -p godwit-tests -p godwit-released --features godwit-sim/planted
}

prepare_browser() {
  [[ -x ${GODWIT_CHROMIUM:-/usr/bin/chromium} ]] ||
    { apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends chromium fonts-dejavu-core; } >/dev/null
}

prepare_applications() {
  tests/applications/images.sh "$target/e2e/applications" nginx python mariadb jvm go nodejs onnx >/dev/null
}

prepare_services() {
  mkdir -p "$target/e2e"
  [[ $target/e2e/recognition.tar -nt deploy/examples/recognition/service.py ]] ||
    deploy/examples/recognition/image.sh "$target/e2e/recognition.tar" >/dev/null
}

# Each of these does nothing when its result is there.
prepare_lab() {
  deploy/criu/build.sh >/dev/null
  deploy/lab/lab base
  deploy/lab/lab base --newest-docker
  tests/applications/images.sh "$target/e2e/applications" redis cases supervisors postgresql web mosquitto php proxy >/dev/null
}

has_compose() { [[ -x ${GODWIT_COMPOSE:-$target/compose/bin/docker-compose} ]]; }

# tests/local/compose and tests/lab/compose_networks compare Godwit with this program.
prepare_compose() { has_compose || ! has_conda || from_conda compose docker-compose=5.5.1; }

# The S3 server of the tests of backups.
prepare_s3() { from_conda seaweedfs seaweedfs=4.18; }

# The proxy of tests/lab/traefik.rs, which packs it as an image.
prepare_traefik() { from_conda traefik traefik=3.7.1; }

# The second real provider of the tests of single sign-on.
prepare_lemonldap() { tests/providers/lemonldap-unpack.sh "$target/lemonldap"; }

has_kubernetes() { [[ -n ${GODWIT_LAB_KUBERNETES:-} ]] || has_conda; }

# Downloads what `lab up --kubernetes` would, into a lab that has no sites.
prepare_kubernetes() {
  # shellcheck disable=SC2016 # expanded by the inner shell
  LAB_HOME=$PWD/deploy/lab GODWIT_LAB_NAME=download bash -euo pipefail -c '
    for part in common base packages kubernetes; do . "$LAB_HOME/lib/$part.sh"; done
    trap "rm -rf $RUN" EXIT
    kubernetes_install
    packages_add "${KUBERNETES_PACKAGES[@]}"'
}

# Tests would otherwise compile these programs while other tests run.
build_images() {
  mkdir -p "$target/e2e"
  tests/workload/image.sh "$target/e2e/workload.tar" >/dev/null
  deploy/examples/profiler/image.sh "$target/e2e/profiler.tar" >/dev/null
}

prepare_and_test_lab() {
  prepare_browser
  prepare_lab
  if has_kubernetes; then prepare_kubernetes; fi
  build_images
  deploy/lab/test
  deploy/release/test
}

# Unpacks the package's programs, and prints the path of godwit. The lab also needs its own godwit-link beside it.
unpack_package() {
  local to=$target/e2e/packaged tarballs
  tarballs=$(deploy/package.sh | grep '\.tar\.gz$') || return
  mkdir -p "$to"
  xargs -I '{}' tar -C "$to" -xzf '{}' bin lib <<<"$tarballs" && cp "$target/debug/godwit-link" "$to/bin" && realpath "$to/bin/godwit"
}

packaged_demo() {
  local godwit
  godwit=$(unpack_package)
  "$godwit-demo"
}

# The development build would need hours for the blocks.
age_a_mesh() {
  local -x GODWIT_BIN=${GODWIT_BIN:-}
  [[ -n $GODWIT_BIN ]] || GODWIT_BIN=$(unpack_package)
  other_tests age "$LAB and $AGE"
}

# Runs the demo, unless it has passed since the last run of the suite and no tracked file has changed since.
demo() {
  local stamp=$target/demo.passed file is_current=yes
  while IFS= read -r -d '' file; do
    [[ $stamp -nt $file ]] || is_current=no
  done < <(git ls-files -z)
  if [[ $is_current == yes ]]; then
    step "the demo has just passed with these files"
  else
    step "the demo"
    deploy/demo.sh
  fi
  rm "$stamp"
}

# with_causes COMMAND...: runs tests. A long log gets cut in the middle, so the causes of failures are repeated at its end.
with_causes() {
  local log=$target/tests.log
  if "$@" 2>&1 | tee "$log"; then return; fi
  step "what failed; the whole log is $log"
  awk '/^ +(Caused by:|thread .* panicked)/ { more = 5 }
    more-- > 0 || /^ +(FAIL|TIMEOUT|Error: )|FAILED: / { if (!seen[$0]++) print substr($0, 1, 600) }' "$log"
  return 1
}

# Without --tests, nextest would build the examples.
SUITE=("${SELECTION[@]}" --tests --profile suite)

# other_tests PART FILTER: those that the default suite leaves out.
other_tests() { with_causes remaining_tests "$1" "not default() and ($2)" "${SUITE[@]}" --ignore-default-filter; }

# Reads the JUnit report of the last run.
slowest_tests() {
  step "the ten slowest tests"
  sed -n 's/.*<testcase name="\([^"]*\)" classname="\([^"]*\)".* time="\([0-9.]*\)".*/\3 \2 \1/p' "$target/nextest/suite/junit.xml" |
    sort -rn | awk 'NR <= 10 { printf "%5.0f s  %s %s\n", $1, $2, $3 }'
}

default_suite() {
  local filter='all()'
  prepare_compose
  has_compose || filter+=" and not (binary(local) and test(/^compose::/))"
  has_kubernetes || filter+=" and not $KUBERNETES"
  # Downloads and the lab's own test mostly wait, so they run beside the compiler.
  [[ $suite == no-lab ]] || in_background lab prepare_and_test_lab
  lint_sources
  build
  save_dependencies
  doc_tests
  if [[ $suite == no-lab ]]; then
    step "tests, LEAVING OUT those with real sites"
    with_causes cargo nextest run "${SUITE[@]}" -E "$filter and not $LAB"
    return
  fi
  await lab
  demo
  step "tests"
  with_causes cargo nextest run "${SUITE[@]}" -E "$filter"
  { grep -qw cpuid_fault /proc/cpuinfo && [[ ${GODWIT_TEST_IMITATE_FAULTING:-} != 1 ]]; } ||
    step "baselines were tested with an IMITATION of CPUID faulting"
  has_kubernetes || step "Kubernetes was NOT TESTED: install micromamba, or set GODWIT_LAB_KUBERNETES (see deploy/lab/lab help)"
}

part() {
  step "part $1"
  case $1 in
    default | no-lab)
      default_suite
      slowest_tests
      has_compose || step "Compose files were NOT COMPARED with Compose: install micromamba, or set GODWIT_COMPOSE to docker-compose"
      ;;
    slow) build; tests/lint-crates.sh; prepare_lemonldap; other_tests slow "not $LAB" ;;
    lab) build; prepare_lab; prepare_compose; prepare_applications; prepare_services; prepare_s3; prepare_traefik; tests/release.sh; other_tests lab "$LAB and not ($FAULTS or $AGE or $KUBERNETES)" ;;
    faults) build; prepare_lab; other_tests faults "$LAB and $FAULTS" ;;
    age) build; prepare_lab; age_a_mesh ;;
    kubernetes) build; prepare_lab; prepare_kubernetes; other_tests kubernetes "$LAB and $KUBERNETES" ;;
    zdtm) build; once zdtm/handoffs tests/zdtm.sh handoffs; tests/zdtm.sh plain ;;
    quotas | tracking) build; tests/vm.sh "--$1" ;;
    install) build; tests/install.sh "${SELECTION[@]}" ;;
    package) build_programs; packaged_demo ;;
    package-arm64) deploy/package.sh --arch arm64 ;;
    vm-baseline) build_programs; tests/vm.sh --baseline ;;
    vm-criu) tests/vm.sh --criu ;;
    vm-kubernetes) tests/vm.sh --kubernetes debian13 ;;
    vm-*) tests/vm.sh "${1#vm-}" ;;
  esac
}

suite=default full=no resume=no parts=()
for argument in "$@"; do
  case $argument in
    --no-lab) suite=no-lab ;;
    --full) full=yes ;;
    --resume) resume=yes ;;
    -h | --help)
      sed -n '2,25s/^# \{0,1\}//p' "$0"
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

if [[ $resume == yes && $full == no ]]; then
  echo "run.sh: --resume needs --full" >&2
  exit 2
fi
if ((${#parts[@]} == 0)); then
  parts=("$suite")
  [[ $full == no ]] || parts+=("${PARTS[@]}")
fi
[[ $resume == yes ]] || forget "${parts[@]}"

step "install what is missing"
tests/setup.sh
npm --prefix node/interface/dashboard ci --silent --prefer-offline
for name in "${parts[@]}"; do once "$name" part "$name"; done
step "all of it passed"
