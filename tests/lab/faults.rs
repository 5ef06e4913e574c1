//! One round of the fault campaign for each fault; `tests/faults.sh` runs any number.

use std::process::Command;

use anyhow::{Result, ensure};
use godwit_tests::artifacts;

#[test]
fn whatever_goes_wrong_in_a_move_one_copy_goes_on_with_its_state_and_nothing_is_left() -> Result<()> {
    let said = artifacts::run(Command::new(env!("CARGO_BIN_EXE_godwit-faults")).args(["--seed", "1"]))?;
    ensure!(said.lines().last().is_some_and(|line| line.starts_with("faults: OK")), "{said}");
    Ok(())
}
