#!/usr/bin/env bash
# Fuzzes the decoders of untrusted input, and records the time spent:
#
#   tests/fuzz.sh MINUTES [TARGET...]   fuzzes each target in turn for MINUTES; the default is all targets
#   tests/fuzz.sh --as-built MINUTES [TARGET...]   the same, without rebuilding
#   tests/fuzz.sh --totals              prints the CPU seconds spent on each target so far
#
# Needs `cargo install cargo-fuzz` and a nightly toolchain. Starts from the samples of tests/decoders and earlier
# findings. The corpus stays in target/fuzz/corpus/TARGET. Each run adds a line of JSON to target/fuzz/runs.jsonl.
# A failing input is printed with the command that reproduces it. Fix the bug and add the input to
# tests/decoders/corpus/TARGET, which the tests replay. Exit code 1 if any input fails.
set -euo pipefail
cd "$(dirname "$0")/.."

work=$PWD/target/fuzz
record=$work/runs.jsonl
# Longer inputs are slower and hardly reach other code; a time-out is a promise broken, too: reading is bounded.
limits=(-max_len=16384 -timeout=25 -rss_limit_mb=4096 -print_final_stats=1)

usage() {
  sed -n '2,12s/^# \{0,1\}//p' "$0"
}

targets() {
  sed -n 's/^name = "\(.*\)"$/\1/p' tests/fuzz/Cargo.toml | grep -v '^godwit-'
}

totals() {
  for target in $(targets); do
    seconds=$({ grep -s "\"target\":\"$target\"" "$record" || true; } | sed -n 's/.*"seconds":\([0-9]*\).*/\1/p' |
      awk '{ sum += $1 } END { print sum + 0 }')
    printf '%-16s %6d s\n' "$target" "$seconds"
  done
}

# apart COMMAND...: where only the fuzzer's own folder can be written, and temporary files are in memory. Some targets lay out
# files as root: a mistake in them is found by what it does.
apart() {
  if ((EUID != 0)); then
    "$@"
    return
  fi
  # shellcheck disable=SC2016 # expanded inside
  unshare --mount bash -euc '
    work=$1
    mount --bind "$work" "$work"
    mount -t tmpfs -o size=1g tmpfs "$work/tmp"
    mount -o remount,bind,ro /
    TMPDIR=$work/tmp exec "${@:2}"' apart "$work" "$@"
}

build=true
if [[ ${1:-} == --as-built ]]; then
  build=false
  shift
fi
case ${1:-} in
  -h | --help)
    usage
    exit 0
    ;;
  --totals)
    totals
    exit 0
    ;;
  *[!0-9]* | "")
    usage >&2
    exit 2
    ;;
esac
minutes=$1
shift
chosen=("$@")
if ((${#chosen[@]} == 0)); then
  mapfile -t chosen < <(targets)
fi
for target in "${chosen[@]}"; do
  if ! targets | grep -qx "$target"; then
    echo "fuzz.sh: there is no target $target; there are: $(targets | tr '\n' ' ')" >&2
    exit 2
  fi
done
mkdir -p "$work/bin" "$work/tmp"
if [[ $build == true ]]; then
  if ! cargo +nightly fuzz --version >/dev/null 2>&1; then
    echo "fuzz.sh: cargo-fuzz or a nightly toolchain is missing: rustup toolchain install nightly; cargo install cargo-fuzz" >&2
    exit 2
  fi
  # RocksDB's C++ takes minutes to compile, and mostly is here already.
  rocksdb=$(find "${CARGO_TARGET_DIR:-target}/debug/build" -path '*/librocksdb-sys/*/out/librocksdb.a' -print -quit 2>/dev/null || true)
  if [[ -n $rocksdb ]]; then
    ROCKSDB_LIB_DIR=$(realpath "$(dirname "$rocksdb")")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
  fi
  # One unit a crate, as it is otherwise, leaves all processors but one idle for a quarter of an hour.
  cargo +nightly fuzz build --codegen-units 16 --fuzz-dir tests/fuzz --target-dir "$work/build"
  host=$(rustc -vV | sed -n 's/^host: //p')
  for target in $(targets); do
    # Copies: what is fuzzed for hours is not exchanged by the next build.
    cp "$work/build/$host/release/$target" "$work/bin/$target.new"
    mv "$work/bin/$target.new" "$work/bin/$target"
    rm -rf "$work/seeds/$target"
    GODWIT_SAMPLES=$work/seeds/$target "$work/bin/$target" -runs=0 2>/dev/null
  done
  git rev-parse --short HEAD >"$work/bin/commit"
fi
if [[ ! -s $work/bin/commit ]]; then
  echo "fuzz.sh: nothing is built yet: run it once without --as-built" >&2
  exit 2
fi

TIMEFORMAT='%U %S'
status=0
for target in "${chosen[@]}"; do
  corpus=$work/corpus/$target
  artifacts=$work/artifacts/$target
  found=tests/decoders/corpus/$target
  mkdir -p "$corpus" "$artifacts"
  folders=("$corpus" "$work/seeds/$target")
  if [[ -d $found ]]; then folders+=("$found"); fi
  log=$work/$target.log
  clean=true
  echo "== $target, $minutes min"
  # As cargo-fuzz runs it.
  { time ASAN_OPTIONS=detect_odr_violation=0 apart "$work/bin/$target" "${folders[@]}" "${limits[@]}" \
    -max_total_time=$((minutes * 60)) -artifact_prefix="$artifacts/" >"$log" 2>&1 || clean=false; } 2>"$log.time"
  runs=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log" | tail -n 1)
  printf '{"target":"%s","seconds":%d,"runs":%d,"clean":%s,"commit":"%s"}\n' \
    "$target" "$(awk '{ print int($1 + $2) }' "$log.time")" "${runs:-0}" "$clean" "$(cat "$work/bin/commit")" | tee -a "$record"
  if [[ $clean == false ]]; then
    status=1
    grep -E 'panicked|SUMMARY|ERROR|Test unit written' "$log" | head -n 8 || tail -n 20 "$log"
    echo "it is in $artifacts; see $log"
  fi
done
totals
exit "$status"
