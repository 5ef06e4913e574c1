# shellcheck shell=bash
# The selection of crates and features that the demo and the tests share, and the cache of their compiled dependencies. Cargo
# would compile any other selection again.

# The simulator's deliberate bugs stay off until a test plants one.
SELECTION=(--workspace --features godwit-sim/planted)

# Cargo enables the features of dev-dependencies, which the tests have, only if a test or an example is among the targets.
WITH_DEV_FEATURES=(--example move)

# The programs that the lab gives its sites.
PROGRAMS=(--bin godwit --bin godwit-runtime --bin godwit-client --bin godwit-link)

# Built programs and images that all clones on this machine share. Anything in it may be deleted while no build runs.
CACHE=${GODWIT_CACHE:-/var/cache/godwit-build}

is_cache_writable() { mkdir -p "$CACHE" 2>/dev/null && [[ -w $CACHE ]]; }

# build_programs [TARGET...]: builds the lab's programs and further targets, exactly as the tests' build makes them.
# shellcheck disable=SC2120 # most callers need no further target
build_programs() {
  restore_dependencies
  cargo build "${SELECTION[@]}" "${PROGRAMS[@]}" "${WITH_DEV_FEATURES[@]}" "$@"
}

# copy_dependencies FROM TO: copies what cargo has compiled of other projects from one profile's directory to another. The
# workspace's own crates stay out: cargo judges them by the dates of their files, and would take one tree's for another's.
copy_dependencies() {
  local to
  mkdir -p "$2"
  to=$(realpath "$2")
  (
    cd "$1" || exit
    # Cargo's lock: no build changes the files meanwhile.
    flock .cargo-lock find build -mindepth 1 -maxdepth 1 ! -name 'godwit*' -exec cp -a --reflink=auto --parents -t "$to" {} +
  )
}

# Gives a new clone the dependencies that another has compiled. Cargo checks them, and compiles those that do not fit.
restore_dependencies() {
  local debug=${CARGO_TARGET_DIR:-target}/debug saved=$CACHE/dependencies
  [[ ! -d $debug/build && -w $saved && $(cat "$saved/compiler" 2>/dev/null) == "$(rustc -V)" ]] || return 0
  echo "copying the compiled dependencies from $saved" >&2
  (
    flock --shared 7
    # A copy that is cut short must not count.
    rm -rf "$debug.new"
    copy_dependencies "$saved" "$debug.new" && rm -rf "$debug" && mv "$debug.new" "$debug"
  ) 7>"$saved.lock" || echo "they cannot be copied, and will be compiled" >&2
}

# Prints a value for HOST_CXX with which the saved dependencies stay valid: cargo compiles RocksDB and AWS-LC again when the path
# of .cargo/c++.sh changes. If the script that compiled them is gone or differs, a copy in the cache serves later clones too.
shared_cxx() {
  local saved
  saved=$(cat "$CACHE/dependencies/cxx" 2>/dev/null) || true
  if [[ -O $saved ]] && cmp -s "$saved" .cargo/c++.sh; then
    echo "$saved"
  elif is_cache_writable && install --compare .cargo/c++.sh "$CACHE/c++.sh"; then
    realpath "$CACHE/c++.sh"
  else
    realpath .cargo/c++.sh
  fi
}

# Saves this clone's compiled dependencies, unless the cache has those of the same compiler, versions and settings.
save_dependencies() {
  local saved=$CACHE/dependencies cxx=${HOST_CXX:-$(realpath .cargo/c++.sh)} key
  key=$({ rustc -V && echo "$cxx" && cat Cargo.lock Cargo.toml .cargo/*; } | sha256sum)
  [[ $(cat "$saved/key" 2>/dev/null) != "$key" ]] && is_cache_writable || return 0
  (
    flock 7
    rm -rf "$saved"
    # Without the last two files the copy is not used.
    copy_dependencies "${CARGO_TARGET_DIR:-target}/debug" "$saved" && echo "$cxx" >"$saved/cxx" &&
      rustc -V >"$saved/compiler" && echo "$key" >"$saved/key"
  ) 7>"$saved.lock" || { rm -rf "$saved" && echo "the compiled dependencies cannot be saved in $saved" >&2; }
}
