//! A takeover runs the revision that its checkpoint holds, and a home starts the last one anew.

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::workload::IMAGE;
use godwit_tests::{Mesh, Node, Workload};

use super::{COPIED, NAME, RARELY, Scene, docker_mesh, small};

/// Builds an image with the tag in `/version`, and updates the container to it, with so much memory in use.
fn update(site: &Node, tag: &str, memory_mb: u64) -> Result<()> {
    let (image, limit, used) = (format!("counter:{tag}"), format!("{}m", memory_mb + 40), memory_mb.to_string());
    godwit_tests::workload::load_image(site.site())?;
    site.site().shell(&format!(
        "echo {tag} >/tmp/version; made=$(docker create {IMAGE}); docker cp /tmp/version $made:/version
         docker commit $made {image}; docker rm $made"
    ))?;
    let command = ["--", "--memory-mb", &used, "--shared-mb", "0"];
    site.say(&[&["update", NAME, "--image", &image, "--memory", &limit][..], &command].concat()).map(drop)
}

/// Checks the revision that the ledger names, and the image from which the site's only workload runs.
fn runs(site: &Node, revision: u32, tag: &str) -> Result<()> {
    let (line, version) = (site.line(NAME)?, site.site().shell("cat /proc/$(pgrep -ox workload)/root/version")?);
    ensure!(line["revision"] == revision && version.trim() == tag, "{version}: {line}");
    Ok(())
}

fn holds_images(standby: &Node, count: usize) -> Result<()> {
    let held = standby.site().shell(&format!("ls -d {}/standby/*/image-*", standby.data()))?;
    ensure!(held.lines().count() == count, "{held}");
    Ok(())
}

#[test]
fn a_takeover_before_and_after_the_next_checkpoint_resumes_the_matching_revision() -> Result<()> {
    let mesh = docker_mesh()?;
    // With `resume` the copy of an earlier revision is stale once the next has synced and replied.
    let scene = Scene::with_option(&mesh, &small().with("--volume", "/data"), RARELY, "rewind")?;
    let (home, standby) = (scene.owner, scene.standby);
    let is_copied = |standby: &Node| {
        mesh.until("the standby has the present revision", LONG, |_| {
            let protection = home.line(NAME)?["protection"].take();
            ensure!(protection["protected"] == true && protection["problem"].is_null(), "{protection}");
            holds_images(standby, 1)
        })
    };
    let resumed = |heir: &Node, revision, tag| {
        mesh.taken_over(heir, NAME)?;
        let workload = Workload::at(heir.site(), &scene.address)?;
        ensure!(mesh.until("the workload answers", LONG, |_| workload.acknowledged())? == [COPIED]);
        ensure!(heir.line(NAME)?["memory_loss"].is_null(), "it was restarted\n{}", mesh.explain());
        runs(heir, revision, tag)
    };
    update(home, "second", 4)?;
    is_copied(standby)?;

    // The third revision's image crosses the thin link, and its memory would take minutes.
    standby.throttle("2mbit")?;
    update(home, "third", 96)?;
    mesh.until("the standby keeps both images", LONG, |_| holds_images(standby, 2))?;
    standby.site().shell("docker image prune --all --force")?;
    let protection = home.line(NAME)?["protection"].take();
    ensure!(protection["protected"] == true && protection.to_string().contains("earlier revision"), "{protection}");
    home.power_off()?;
    standby.throttle("1gbit")?;
    resumed(standby, 2, "second")?;
    let history = standby.show(&["history", NAME])?;
    ensure!(history.contains("lost"), "{history}");

    home.power_on()?;
    mesh.until("the home is back", LONG, |_| mesh.agree(&mesh.nodes))?;
    mesh.standby(standby, NAME)?;
    update(home, "fourth", 4)?;
    let heir = mesh.standby(standby, NAME)?;
    is_copied(heir)?;
    standby.power_off()?;
    resumed(heir, 4, "fourth")
}

#[test]
fn a_home_starts_the_last_revision_of_an_abandoned_container() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&[], &[Settings::usual(), Settings::usual()])?;
    let (home, host) = (mesh.node(1), mesh.node(2));
    mesh.deploy(home, home, &small())?;
    mesh.moves_and_settles(NAME, &home.name, &host.name)?;
    update(home, "second", 4)?;
    let saved = format!("ls {}/homes/*.revised", home.data());
    mesh.until("the home has the specification", LONG, |_| home.site().shell(&saved))?;
    host.power_off()?;
    mesh.until("the lost site can be given up", LONG, |_| home.say(&["abandon", &host.name, "--restart"]))?;
    mesh.taken_over(home, NAME)?;
    mesh.until("the home runs the second revision", LONG, |_| runs(home, 2, "second"))
}
