//! A baseline holds on every way by which memory travels, and ends where a real processor shows.

use anyhow::Result;
use godwit_tests::store::add_store;

use super::{POORER, Sites};

/// `b` gets the baseline of `a`, with which it shares a volume.
const PROJECT: &str = r#"
x-base: &base
  image: probe
  command: [/probe, serve, /]
  volumes: [v:/v]
  healthcheck: { test: [CMD, /probe, masked], interval: 1s }
services:
  b: { <<: *base, container_name: b }
  a: { <<: *base, container_name: a, x-godwit: { baseline: mesh } }
volumes: { v: }
"#;

#[test]
fn a_baseline_holds_in_each_mode_through_sleep_and_in_backups() -> Result<()> {
    let sites = Sites::up(&[])?;
    sites.says("serve it --baseline x86-64-v3; docker exec $(docker ps -q) /probe masked; ask it", "answer 1.")?;
    for mode in ["hybrid", "pre-copy", "post-copy", "stop-and-copy"] {
        sites.says(&format!("serve {mode} --baseline x86-64-v3 --mode {mode}; ask {mode}"), "answer 1.")?;
        sites.says(&format!("godwit migrate {mode} --wait; ask {mode}; godwit rm --force {mode}"), "answer 2.")?;
    }
    sites.says("godwit sleep it; godwit migrate it --to s2 --wait; godwit start it; ask it", "answer 2.")?;
    sites.says(
        "godwit migrate it --to s1 --wait; echo secret >key; godwit checkpoint it file --passphrase-file key",
        "",
    )?;
    sites.says(
        "ask it; godwit restore file --name copy --passphrase-file key >/dev/null 2>&1; ask copy",
        "answer 3. answer 3.",
    )?;
    sites.says("godwit migrate copy --to s2 --wait; ask copy", "answer 4.")?;
    add_store(sites.0.node(1), "disk /srv/backups")?;
    sites.says("godwit backup create it --memory; ask it; ask it", "answer 5.")?;
    sites.says("godwit backup restore it --replace; ask it", "answer 4.")
}

#[test]
fn a_poorer_standby_takes_over_with_the_baseline() -> Result<()> {
    let sites = Sites::up(&[&POORER, &POORER])?;
    let mesh = &sites.0;
    sites.says("serve it --baseline x86-64-v3 --on-site-loss resume; ask it", "answer 1.")?;
    let standby = mesh.fresh_standby(mesh.node(2), "it")?;
    mesh.node(1).power_off()?;
    mesh.taken_over(&standby, "it")?;
    assert_eq!(standby.show(&["exec", "it", "--", "/probe", "ask", "/"])?.trim(), "2");
    Ok(())
}

#[test]
fn a_group_and_its_health_checks_have_the_meshs_baseline() -> Result<()> {
    let sites = Sites::up(&[])?;
    sites.0.node(1).put("/tmp/compose.yaml", PROJECT.as_bytes())?;
    // The baseline `mesh` counts a site once its announcement has come, which may be later than its capacity.
    sites.shows("godwit sites --moves", "s2 lacks the instruction set rdtscp")?;
    sites.says("godwit apply; godwit check b", "its baseline is mesh")?;
    for (count, site) in [(1, "s2"), (2, "s1")] {
        sites.says(
            &format!("godwit migrate a --to {site} --wait; ask a; ask b"),
            &format!("answer {count}. answer {count}."),
        )?;
        sites.shows("godwit ps --json | jq -c 'map(.health)'", r#"["healthy","healthy"]"#)?;
    }
    sites.says("godwit deploy --name near --baseline mesh --sites s1 probe -- /probe idle", "")?;
    sites.says("godwit exec near -- /probe cat /proc/cpuinfo", "rdtscp")
}

#[test]
fn a_site_without_faulting_or_a_32_bit_program_shows_the_real_processor() -> Result<()> {
    let sites = Sites::up(&[&["TEST_CPUID_FAULTING=absent"]])?;
    let deploy = "godwit deploy --name it --memory 64m --baseline x86-64-v2";
    let refusal = sites.0.node(3).site().shell(&format!("! {deploy} probe 2>&1"))?;
    assert!(refusal.contains("s3 cannot apply the baseline: it has no CPUID faulting"), "{refusal}");
    sites.says(&format!("{deploy} probe -- /probe idle; godwit migrate it --to s2 --wait"), "")?;
    sites.says("godwit migrate it --to s3 --wait", "is one-way")?;
    sites.0.node(3).site().shell("pgrep -x godwit-baseline")?;
    sites.says(
        "godwit migrate it --to s1 --wait; godwit exec it -- /probe masked; godwit check it",
        "s2 only by a restart",
    )?;
    sites.says("godwit restart it; godwit check it", "s2 live and back")?;
    sites.says("godwit exec it -- /exit32; godwit check it", "s2 only by a restart")
}
