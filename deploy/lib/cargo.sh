# shellcheck shell=bash
# The selection of crates and features that the demo and the tests share. Cargo would compile any other selection again.

# The simulator's deliberate bugs stay off until a test plants one.
SELECTION=(--workspace --features godwit-sim/planted)

# Cargo enables the features of dev-dependencies, which the tests have, only if a test or an example is among the targets.
WITH_DEV_FEATURES=(--example move)

# Builds the workspace's programs, exactly as the tests' build makes them.
build_programs() { cargo build "${SELECTION[@]}" --bins "${WITH_DEV_FEATURES[@]}"; }
