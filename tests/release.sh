#!/usr/bin/env bash
# Builds `godwit` and `godwit-runtime` of the last release from the git history, and prints their directory.
#
# Build the workspace first: the release then reuses its compiled dependencies. The programs have no dashboard,
# and stay in $GODWIT_CACHE (default /var/cache/godwit-build).
set -euo pipefail
cd -P "$(dirname "$0")/.."
# shellcheck source=deploy/lib/cargo.sh
. deploy/lib/cargo.sh

# Release 0.4.0.
commit=6dc1ea47

check_history() {
  git cat-file -e "$commit^{commit}" 2>/dev/null && return
  echo "release.sh: commit $commit is not in this clone; if the clone is shallow, run git fetch --unshallow" >&2
  exit 1
}

build() {
  rm -rf "$work"/{source,target,installing}
  mkdir -p "$work/source"
  git archive "$commit" | tar -x -C "$work/source"
  # With the release's own profiles cargo would compile many dependencies again.
  sed -n '/^\[profile\./,$p' Cargo.toml >"$work/source/profiles.toml"
  # In a shared directory cargo would overwrite the programs under test.
  [[ ! -d $target/debug/build ]] || copy_dependencies "$target/debug" "$work/target/debug"
  # Cargo runs in this checkout and so reads its .cargo/config.toml alone. The release's file would change the compiler's
  # flags and the path in HOST_CXX, and so compile every dependency again. These two crates take long to optimise.
  GODWIT_DASHBOARD=prebuilt CARGO_INCREMENTAL=0 cargo build --locked --manifest-path "$work/source/Cargo.toml" \
    --target-dir "$work/target" --config="$work/source/profiles.toml" \
    --config=profile.dev.package.godwit-{protocol,ledger}.opt-level=0 --config=profile.dev.package.godwit.codegen-units=16 \
    "${SELECTION[@]}" --bin godwit --bin godwit-runtime "${WITH_DEV_FEATURES[@]}"
  install -D -s -t "$work/installing" "$work"/target/debug/{godwit,godwit-runtime}
  mv "$work/installing" "$work/bin"
}

if (($# > 0)); then
  sed -n '2,5s/^# \{0,1\}//p' "$0" >&2
  exit 2
fi
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
is_cache_writable || CACHE=$target
work=$(realpath -m "$CACHE")/release-$commit
mkdir -p "$work"
exec 8>"$work/lock"
flock 8
if [[ ! -d $work/bin ]]; then
  check_history
  trap 'rm -rf "$work"/{source,target,installing}' EXIT
  build >&2
fi
echo "$work/bin"
