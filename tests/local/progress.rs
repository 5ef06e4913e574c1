//! `tests/progress.sh` resumes a stopped run, here of a tiny crate's tests under the real nextest.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use godwit_tests::artifacts::{output, root};

/// Each test writes its name to the file `ran`, and then runs the script in the variable of that name.
const TESTS: &str = r#"
fn run(name: &str) {
    let script = format!("echo {name} >>ran; eval \"${name}\"");
    assert!(std::process::Command::new("bash").args(["-c", &script]).status().unwrap().success());
}
#[test] fn a() { run("a") }
#[test] fn a_longer() { run("a_longer") }
#[test] fn b() { run("b") }
"#;

const SUITE: &str = r#". "$0"; export GROUP=$$; : >ran
forget ${anew:-}
short() { echo short >>ran; }
long() { remaining_tests long 'all()' --test-threads 1 --no-fail-fast; eval "${after:-}"; echo end >>ran; }
once short short
once long long"#;

/// Kills the suite's process group, once the results of the earlier tests are in the log.
const KILL: &str =
    "timeout 120 sh -c 'until grep -q FAIL target/progress/long/tests.log; do sleep 0.1; done'; kill -KILL -- -$GROUP";

fn check(dir: &Path, variables: &[(&str, &str)], passes: bool, expected: &str) -> Result<()> {
    let mut suite = Command::new("bash");
    suite.args(["-euo", "pipefail", "-c", SUITE]).arg(root().join("tests/progress.sh"));
    // The variables of the outer cargo and nextest would configure the inner ones.
    let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    suite.env_clear().envs(kept.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
    let ended = output(suite.envs(variables.iter().copied()).current_dir(dir).process_group(0))?;
    let ran = fs::read_to_string(dir.join("ran"))?.replace('\n', " ");
    ensure!((ended.status.success(), ran.trim()) == (passes, expected), "`{ran}` ran, not `{expected}`: {ended:?}");
    Ok(())
}

#[test]
fn a_resumed_run_repeats_only_what_has_not_passed() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let dir = dir.path();
    fs::write(
        dir.join("Cargo.toml"),
        "[package]\nname = 'tiny'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]",
    )?;
    fs::write(dir.join("lib.rs"), TESTS)?;

    check(dir, &[("a_longer", "false"), ("b", KILL)], false, "short a a_longer b")?;
    check(dir, &[("b", "false")], false, "a_longer b")?;
    check(dir, &[("after", "false")], false, "b")?;
    check(dir, &[], true, "end")?;
    check(dir, &[], true, "")?;
    check(dir, &[("anew", "long")], true, "a a_longer b end")
}
