//! A dishonest source changes one field of a real checkpoint. CRIU at the target never gets it, and the container runs on.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::application::{Application, at_work, cases};
use godwit_tests::genesis::Settings;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_verify::testing::{FORGERIES, Forgery};

/// The source's run directory, in which a build for tests lets its images be changed.
const RUN: &str = "run/godwit";

fn verifying() -> Result<Mesh> {
    Mesh::in_lab(3, &[], &Settings::usual().with("verify_checkpoints", "all").with("retry_ms", 0))
}

/// Offers the container to s2 alone, changes its images once it is frozen, and expects the refusal by the forgery's rule.
fn is_refused(mesh: &Mesh, forgery: &Forgery) -> Result<()> {
    let (source, target) = (mesh.node(1), mesh.node(2));
    let root = Path::new("/proc").join(source.site().init()?.to_string()).join("root");
    let (words, link) =
        (format!("the verifier's rule `{}` refuses", forgery.rule.name()), root.join(RUN).join("forging"));
    let before = target.logged(&words)?;
    fs::write(root.join(RUN).join("forge"), "")?;
    let offer = mesh.offer(source, "cases", Some("s2"))?;
    let images = mesh.until("the source has dumped the container", LONG, |_| match fs::read_link(&link) {
        Err(_) if source.offer(&offer.offer)?.is_over() => Ok(None),
        read => Ok(Some(read?)),
    })?;
    let images = images.with_context(|| format!("the offer has ended before the dump: {}", mesh.explain()))?;
    forgery.apply_in(&root.join(images.strip_prefix("/")?))?;
    fs::remove_file(&link)?;
    let offer = mesh.ended(source, &offer.offer)?;
    ensure!(offer.state == "ended" && target.logged(&words)? > before, "{offer:?}\n{}", mesh.explain());
    source.site().lab().expect_failure(&words)?;
    ensure!(mesh.one_copy("cases")?.owner_name == "s1", "it has moved");
    Ok(())
}

fn all_are_refused<'a>(forgeries: impl Iterator<Item = &'a Forgery>) -> Result<()> {
    let mesh = verifying()?;
    let case = Application::deploy_with(&mesh, mesh.node(1), mesh.node(3), &cases::HOLDINGS, &["--sites", "s1,s2"])?;
    let writer = case.write()?;
    for forgery in forgeries {
        is_refused(&mesh, forgery).with_context(|| format!("the forgery that would {}", forgery.aim))?;
        at_work(&mesh, &[&writer])?;
    }
    // The honest checkpoint passes, so each refusal was for its one field.
    mesh.moves("cases", "s1", "s2")?;
    ensure!(crate::early::was_early(&mesh, "cases")?, "the refusals were not those of early handoffs");
    at_work(&mesh, &[&writer])?;
    writer.finish().map(drop)
}

#[test]
fn a_forged_mount_is_refused() -> Result<()> {
    all_are_refused(FORGERIES.iter().filter(|forgery| forgery.aim == "mount debugfs"))
}

#[test]
fn a_forgery_for_each_rule_is_refused() -> Result<()> {
    let mut rules = BTreeSet::new();
    all_are_refused(FORGERIES.iter().filter(|forgery| rules.insert(forgery.rule)))
}

#[test]
fn a_container_that_the_winner_would_refuse_goes_to_the_runner_up() -> Result<()> {
    let mesh = Mesh::with_verifier(3, &Settings::usual().with("guest_capabilities", "NET_ADMIN"))?;
    let case =
        Application::deploy_with(&mesh, mesh.node(1), mesh.node(3), &cases::HOLDINGS, &["--cap-add", "NET_ADMIN"])?;
    let (writer, words) = (case.write()?, "the verifier's rule `privileges`");
    let offer = mesh.migrate(mesh.node(1), "cases", Some("s2"))?;
    let timeline = mesh.node(1).show(&["timeline", &offer.offer])?;
    ensure!(timeline.contains(words) && timeline.contains("migrate --restart"), "{timeline}");
    mesh.node(1).site().lab().expect_failure(words)?;
    ensure!(mesh.one_copy("cases")?.owner_name == "s3" && mesh.node(2).logged("restore container")? == 0);
    at_work(&mesh, &[&writer])?;
    writer.finish().map(drop)
}

#[test]
fn a_takeover_resumes_a_verified_checkpoint() -> Result<()> {
    let mesh = Mesh::with_verifier(4, &Settings::usual())?;
    let load = Load::new("kept", 16).with("--sites", "s1,s2").with("--on-site-loss", "resume");
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(3), &load)?;
    workload.acknowledge(7)?;
    let before = workload.remember()?;
    let standby = mesh.fresh_standby(mesh.node(3), "kept")?;
    mesh.node(1).power_off()?;
    mesh.taken_over(&standby, "kept")?;
    mesh.until("the workload answers", LONG, |_| workload.count())?;
    workload.check(&before)
}
