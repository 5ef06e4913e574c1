//! A target pulls only the image layers that it lacks, from all sites that have them.

use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use godwit_tests::artifacts::run;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, Site};

/// `base`, of as many megabytes as said, and `top`, made from it: that only, and a name and a program of its own.
const IMAGES: &str = r#"
mkdir -p /tmp/base; cd /tmp/base; mkdir -p dev proc sys tmp etc
for tool in bash sleep; do
  cp --parents -L "/usr/bin/$tool" .
  cp --parents -L $(ldd "/usr/bin/$tool" | grep -o '/[^ ]*') .
done
head -c "${MB}M" /dev/urandom >large
tar -c . | docker import - base >/dev/null
head -c 3M /dev/urandom >/tmp/small
id=$(docker create base none); docker cp -q /tmp/small $id:/small
docker commit -c 'CMD ["/usr/bin/bash", "-c", "while sleep 0.1; do :; done"]' $id top >/dev/null
docker rm $id >/dev/null; rm -r /tmp/base /tmp/small
"#;

const MB: u64 = 1 << 20;

/// Images of a site with their names, as `docker images` lists them.
const LIST: &str = "docker images -a --no-trunc --format '{{.ID}} {{.Repository}}'";

fn make_images(node: &Node, mb: u64) -> Result<()> {
    node.site().shell(&format!("MB={mb}{IMAGES}")).map(drop)
}

fn copy(image: &str, from: &Site, to: &Site) -> Result<()> {
    let mut save =
        from.command("docker").args(["save", image]).stdout(Stdio::piped()).spawn().context("docker save")?;
    let archive = save.stdout.take().context("no archive")?;
    run(to.command("docker").args(["load", "--quiet"]).stdin(archive))?;
    ensure!(save.wait().context("docker save")?.success(), "docker save {image} failed");
    Ok(())
}

fn deploy(mesh: &Mesh, node: &Node, options: &[&str]) -> Result<()> {
    let arguments = ["deploy", "top", "--name", "top", "--cpus", "0.1", "--memory", "32m"];
    node.say(&[&arguments, options].concat()).map_err(|why| mesh.explained(why))?;
    mesh.until("the deployed container is in the ledger", LONG, |_| node.container("top")).map(drop)
}

/// The image that the container runs, without a name where it came over the mesh.
fn same_image(source: &Node, target: &Node) -> Result<()> {
    let (here, there) = (source.site().shell(LIST)?, target.site().shell(LIST)?);
    let id = here.lines().find_map(|line| line.strip_suffix(" top")).with_context(|| here.clone())?;
    ensure!(there.lines().any(|line| line == format!("{id} <none>")), "{here}, and at {}: {there}", target.name);
    Ok(())
}

#[test]
fn layers_that_the_target_has_do_not_travel() -> Result<()> {
    let mesh = only_what_lacks_travels(&[], 1, 2, &[])?;
    same_image(mesh.node(1), mesh.node(2))
}

/// Which has them under other names, and takes no image without all of its layers.
#[test]
fn layers_that_containerds_store_has_do_not_travel_to_it() -> Result<()> {
    only_what_lacks_travels(&["--newest-docker", "2"], 1, 2, &[]).map(drop)
}

/// Which compresses what is made there.
#[test]
fn layers_of_containerds_store_travel_as_what_they_are() -> Result<()> {
    only_what_lacks_travels(&["--newest-docker", "2"], 2, 1, &[]).map(drop)
}

fn only_what_lacks_travels(lab: &[&str], source: usize, target: usize, options: &[&str]) -> Result<Mesh> {
    let mesh = Mesh::in_lab(4, lab, &Settings::usual())?;
    let (source, target) = (mesh.node(source), mesh.node(target));
    make_images(source, 32)?;
    copy("base", source.site(), target.site())?;
    deploy(&mesh, source, options)?;

    let offer = mesh.moves("top", &source.name, &target.name)?;
    mesh.one_copy("top")?;
    let bytes = source.timeline(&offer.offer)?.bytes.context("it is not said what travelled")?;
    ensure!((3 * MB..32 * MB).contains(&bytes), "{bytes} bytes travelled");
    Ok(mesh)
}

#[test]
fn an_image_comes_from_two_sites_and_one_of_them_dies_meanwhile() -> Result<()> {
    // Slow until the second has sent: its engine takes a while to write the image, and the source could be done first.
    let mesh = Mesh::in_lab(4, &["--rate", "10mbit"], &Settings::usual())?;
    let (source, target, helper) = (mesh.node(1), mesh.node(2), mesh.node(3));
    make_images(source, 256)?;
    copy("top", source.site(), helper.site())?;
    deploy(&mesh, source, &["--stateless"])?;

    let offer = mesh.offer(source, "top", Some("s2"))?;
    let sent = mesh.until("the second site sends layers", LONG, |_| more_than(4 * MB, pulled(helper, "sent")?))?;
    helper.kill()?;
    source.site().lab().adjust(mesh.nodes.len(), &["--rate", "100mbit"])?;
    let offer = mesh.ended(source, &offer.offer)?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() == Some("s2"), "{offer:?}\n{}", mesh.explain());
    let bytes = source.timeline(&offer.offer)?.bytes.context("it is not said what travelled")?;
    ensure!(bytes > 256 * MB && bytes > sent, "{bytes} bytes travelled");
    same_image(source, target)?;
    helper.start()?;
    mesh.one_copy("top").map(drop)
}

#[test]
fn a_target_that_is_restarted_goes_on_with_what_has_come() -> Result<()> {
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::usual())?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    make_images(source, 256)?;
    deploy(&mesh, source, &["--stateless"])?;

    let offer = mesh.offer(source, "top", Some("s2"))?;
    mesh.until("much of it has come", LONG, |_| more_than(96 * MB, pulled(target, "received")?))?;
    target.kill()?;
    target.start()?;
    let offer = mesh.ended(source, &offer.offer)?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() == Some("s2"), "{offer:?}\n{}", mesh.explain());
    let again = pulled(target, "received")?;
    ensure!((MB..200 * MB).contains(&again), "{again} bytes came after the restart");
    same_image(source, target)?;
    mesh.one_copy("top").map(drop)
}

/// Bytes of pulls that a site has `sent` or `received` since it was started.
fn pulled(node: &Node, way: &str) -> Result<u64> {
    let (metrics, name) = (node.get("/metrics")?, format!(r#"godwit_net_{way}_bytes_total{{channel="Pull"}} "#));
    Ok(metrics.lines().find_map(|line| line.strip_prefix(&name)).unwrap_or("0").parse()?)
}

fn more_than(bytes: u64, so_far: u64) -> Result<u64> {
    ensure!(so_far > bytes, "{so_far} bytes so far");
    Ok(so_far)
}

#[test]
fn a_site_without_room_for_the_image_declines_by_name_and_keeps_nothing() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual())?;
    let (source, full) = (mesh.node(1), mesh.node(2));
    make_images(source, 32)?;
    deploy(&mesh, source, &["--stateless"])?;
    full.site().shell("mount -t tmpfs -o size=16m none /var/lib/godwit/images")?;

    let offer = mesh.migrate(source, "top", Some("s2"))?;
    ensure!(offer.state == "done" && offer.winner_name.as_deref() != Some("s2"), "{offer:?}\n{}", mesh.explain());
    let steps = source.timeline(&offer.offer)?.steps;
    ensure!(steps.iter().any(|step| step.name == "next" && step.detail.contains("no space left")), "{steps:?}");
    let left = full.site().shell("find /var/lib/godwit/images -type f; umount /var/lib/godwit/images")?;
    ensure!(left.is_empty(), "left: {left}");
    mesh.one_copy("top").map(drop)
}
