//! Protection costs a container nothing until its first checkpoint is signed.

use anyhow::{Context, Result, ensure};
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node, workload};

use super::{NAME, RARELY, Scene, runc_mesh, runc_settings, small};

fn shows_paused(mesh: &Mesh, node: &Node, name: &str) -> Result<()> {
    let listed = format!("godwit ps | grep -E '^{name}\\s.*\\spaused\\s'");
    mesh.until("`ps` shows the pause", LONG, |_| node.site().shell(&listed).map(drop))
}

#[test]
fn a_container_runs_without_a_lease_until_its_first_checkpoint() -> Result<()> {
    let mesh = Mesh::joined_in_lab(&["--no-engine"], &vec![runc_settings(); 3])?;
    let Scene { owner, .. } = Scene::new(&mesh, &small(), RARELY)?;
    // Its constraint allows no standby.
    let load = Load::new("late", 4).with("--on-site-loss", "resume").with("--sites", "s1");
    let (container, late) = mesh.deploy(owner, owner, &load)?;
    let (before, others) = (late.remember()?, mesh.others(owner));
    let is_unharmed = || {
        shows_paused(&mesh, owner, NAME)?;
        ensure!(owner.line("late")?["paused"] != true);
        late.check(&before).map_err(|why| mesh.explained(why))
    };

    others.iter().try_for_each(Node::kill)?;
    is_unharmed()?;
    owner.kill()?;
    owner.start()?;
    is_unharmed()?;

    others.iter().try_for_each(Node::start)?;
    mesh.until("the owner has a lease again", LONG, |_| {
        ensure!(owner.line(NAME)?["paused"] != true);
        Ok(())
    })?;
    let is_unfenced = format!("test ! -e /run/godwit/fences/{}", container.container);
    owner.site().shell(&is_unfenced).context("the restart has ended the exemption")?;
    mesh.until("a standby is allowed", LONG, |_| owner.say(&["update", "late", "--sites", "s1,s2,s3"]))?;
    let standby = mesh.standby(owner, "late")?;
    owner.site().lab().cut_off(owner.site())?;
    mesh.taken_over(standby, "late")?;
    let request = format!("curl -sf -m 2 http://{}:8080/", container.address);
    ensure!(owner.site().shell(&request).is_err(), "the old copy answers");
    mesh.until("the new copy answers", LONG, |_| standby.site().shell(&request).map(drop))
}

#[test]
fn five_first_copies_take_turns_and_are_sent_without_a_fence() -> Result<()> {
    let (mesh, names) = (runc_mesh(4)?, ["one", "two", "three", "four", "five"]);
    let (owner, standby) = (mesh.node(1), mesh.node(2));
    for name in names {
        mesh.deploy(owner, owner, &Load::new(name, 24).with("--sites", "s1,s2"))?;
    }
    workload::load_image(standby.site())?;
    standby.throttle("2mbit")?;
    for name in names {
        owner.say(&["update", name, "--on-site-loss", "resume", "--checkpoint-every", RARELY])?;
    }
    mesh.until("all have a standby, which receives memory", LONG, |_| {
        for name in names {
            ensure!(owner.line(name)?["protection"]["standby_name"] == "s2");
        }
        standby.site().shell("find /var/lib/godwit/standby -name 'pack-*' -size +2M | grep .")
    })?;
    let stores = standby.site().shell("ls /var/lib/godwit/standby")?;
    ensure!(stores.lines().count() == 1, "{stores}");
    owner.site().shell("! ls /run/godwit/fences/*")?;

    standby.throttle("1gbit")?;
    names.iter().try_for_each(|name| mesh.standby(owner, name).map(drop))?;
    let fences = owner.site().shell("ls /run/godwit/fences | grep -vF .")?;
    ensure!(fences.lines().count() == names.len(), "{fences}");
    Ok(())
}

#[test]
fn apply_blames_the_lease_for_a_trial_that_fails_in_a_pause() -> Result<()> {
    let mesh = runc_mesh(4)?;
    let owner = mesh.node(1);
    workload::load_image(owner.site())?;
    let apply = |keys: &str| {
        let service = format!("image: '{}', x-godwit: {{ on_site_loss: restart }}, {keys}", workload::IMAGE);
        owner.put("/tmp/compose.yaml", format!("name: shop\nservices: {{ web: {{ {service} }} }}").as_bytes())?;
        owner.say(&["apply", "-f", "/tmp/compose.yaml", "--timeout", "20s"])
    };
    apply("")?;
    mesh.standby(owner, "shop-web")?;
    let applied = std::thread::scope(|scope| {
        let applying = scope.spawn(|| apply("environment: [NEW=1], healthcheck: { test: [CMD, /absent] }"));
        mesh.until("the trial runs", LONG, |_| {
            ensure!(owner.logged("the new revision has started")? > 0);
            Ok(())
        })?;
        mesh.others(owner).iter().try_for_each(Node::kill)?;
        shows_paused(&mesh, owner, "shop-web")?;
        mesh.others(owner).iter().try_for_each(Node::start)?;
        anyhow::Ok(applying.join().expect("it does not panic"))
    })?;
    let said = format!("{:#}", applied.err().context("the revision has passed")?);
    ensure!(said.contains("had no lease") && !said.contains("correct the file"), "{said}");
    Ok(())
}
