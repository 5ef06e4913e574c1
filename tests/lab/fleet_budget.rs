//! A fleet keeps its last healthy replica through releases, restarts and drains, and a failed monitor brings the old revision back.

use anyhow::{Context, Result, ensure};
use godwit_tests::Mesh;
use godwit_tests::fleet::Slot;
use godwit_tests::genesis::Settings;
use godwit_tests::wait::LONG;

use crate::applying::says;
use crate::updates::IMAGES;

/// A replica is healthy from 3 s after its start until it has the file `/run/sick`, which a restart discards.
const WEB: &str = "godwit deploy --name web --replicas 2 --stateless --tmpfs /run --health-interval 1s --health-retries 2 \
    --health-start-period 60s --health-cmd '[ -e /run/up -a ! -e /run/sick ]' app:1 -- sh -c 'sleep 3; : >/run/up; . /serve'";

fn mesh_of(sites: usize) -> Result<Mesh> {
    let mesh = Mesh::joined_in_lab(&[], &vec![Settings::default(); sites])?;
    mesh.node(1).site().shell(IMAGES).map(|_| mesh)
}

/// Waits until the slots of `web` have these states.
fn slots_are(mesh: &Mesh, states: [&str; 2]) -> Result<Vec<Slot>> {
    mesh.until("the slots are as expected", LONG, |mesh| {
        let slots = mesh.node(1).fleet("web")?.slots;
        ensure!(slots.iter().map(|slot| &slot.state).eq(states), "{slots:?}");
        Ok(slots)
    })
}

#[test]
fn a_release_spares_the_last_healthy_replica_and_takes_sick_ones_first() -> Result<()> {
    let mesh = mesh_of(1)?;
    // A member whose image declares a volume is never updated start-first.
    mesh.node(1).site().shell(&IMAGES.replace(" -c 'VOLUME /cache'", ""))?;
    let says = |script: &str, expected: &str| says(&mesh, script, expected);
    says(WEB, "2 of 2 ready")?;
    says("godwit stop web-2", "")?;
    let first = slots_are(&mesh, ["ready", "stopped"])?.remove(0).container.context("no member")?;
    says("godwit update web --memory 64m", "without restarts")?;
    says("! godwit update web -e V=3", "web at s1: blocked, revision 2: it is the last healthy replica")?;
    says(&format!("! godwit restart {first}"), "no other replica is healthy")?;
    says("godwit start web; godwit fleets web", "2 of 2 ready")?;

    says("godwit exec web-2 sh -c ': >/run/sick; echo kept >/layer'", "")?;
    slots_are(&mesh, ["ready", "unhealthy"])?;
    says("godwit restart web 2>&1 | grep ': ready'", "web-2 at s1: ready, revision 4 web at s1: ready")?;
    says("godwit exec web-2 cat /layer", "kept")?;
    says(&format!("for one in {first} web-2; do godwit exec $one sh -c ': >/run/sick'; done"), "")?;
    slots_are(&mesh, ["unhealthy"; 2])?;
    says("godwit update web -e V=5", "2 of 2 ready")?;

    says("godwit stop web-2; ! godwit update web -e V=6", "--update-parallelism 0")?;
    says("godwit update web --update-parallelism 0", "revision 6 (1 of 2 ready)")?;
    says("godwit update web -e V=7 --update-parallelism 1 --update-order start-first", "revision 7 (1 of 2 ready)")?;
    says("godwit scale web 1; godwit update web -e V=8 --update-order stop-first", "revision 8 (1 of 1 ready)")
}

#[test]
fn drains_restart_one_replica_at_a_time_and_the_last_only_for_a_deadline() -> Result<()> {
    let mesh = mesh_of(3)?;
    let says = |script: &str, expected: &str| says(&mesh, script, expected);
    says(&format!("godwit drain s1 --no-wait; {WEB}; godwit drain s1 --off"), "2 of 2 ready")?;
    says("godwit drain s2 --wait & godwit drain s3 --wait; wait $!", "")?;
    says("godwit log -n 256 | grep -oE '  (receipt|done)  '", "receipt done receipt done")?;
    slots_are(&mesh, ["ready"; 2])?;

    says("godwit stop web-2", "")?;
    slots_are(&mesh, ["ready", "stopped"])?;
    says("godwit drain s2 --off; godwit drain s1 --no-wait", "")?;
    let why = "web waits, because its move restarts it, and no other replica is healthy";
    mesh.until("the drain says why it waits", LONG, |_| says("! godwit drain --wait --timeout 8s", why))?;
    says("godwit drain --status", why)?;
    says("godwit drain --deadline 60s --wait", "web moved to s2 with a restart")?;
    let last = slots_are(&mesh, ["ready", "stopped"])?.remove(0).container.context("no member")?;
    says(&format!("godwit drain s1 --off; godwit drain s2 --no-wait; godwit migrate --restart --wait {last}"), "s1")
}

#[test]
fn a_release_waits_for_the_replica_of_a_silent_site() -> Result<()> {
    let mesh = mesh_of(3)?;
    says(&mesh, &format!("godwit drain s1 --no-wait; {WEB}"), "2 of 2 ready")?;
    let slots = slots_are(&mesh, ["ready"; 2])?;
    let lost = mesh.named(slots[1].site_name.as_deref().context("no site")?)?.site();
    lost.lab().cut_off(lost)?;
    slots_are(&mesh, ["ready", "silent"])?;
    // The image declares a volume, so the member is updated stop-first.
    let update =
        "! godwit update web -e V=2 --update-order start-first >said 2>&1; grep -q -e --update-order said || cat said";
    says(&mesh, update, "blocked, revision 1: it is the last healthy replica")?;
    lost.lab().heal()?;
    slots_are(&mesh, ["ready"; 2]).map(drop)
}

/// With `continue` a failure rolls no fleet back, like that of a turn which is more than ten minutes late.
#[test]
fn a_member_that_fails_its_monitor_returns_to_the_old_revision_by_itself() -> Result<()> {
    let mesh = mesh_of(1)?;
    let says = |script: &str, expected: &str| says(&mesh, script, expected);
    let is_back = || {
        mesh.until("the old revision serves", LONG, |_| {
            says("godwit fleets till", "s1 1 failed")?;
            says("godwit fleets till", "1 serving")
        })
    };
    says("godwit deploy --name till --every-site --update-monitor 60s --update-failure-action continue app:1", "")?;
    says("! godwit update till -- sh -c 'sleep 12; exit 3'", "revision 1: it exited with code 3 after its trial")?;
    is_back()?;

    says("godwit rollback till --to 1; godwit update till --memory 64m --no-wait", "without restarts")?;
    let limit = "echo [$(docker inspect -f '{{.HostConfig.Memory}}' $(docker ps -q))]";
    mesh.until("the new limit holds", LONG, |_| says(limit, "[67108864]"))?;
    says("godwit exec till-s1 sh -c 'kill 1' || true", "")?;
    is_back()?;
    says(&format!("{limit} | grep -v 67108864"), "[")?;

    // By default, a new image that has run on a member's volume stays. This one is declared by the image.
    says("godwit deploy --name db --every-site app:1", "")?;
    says("! godwit update db --image app:2 -e CRASH=1", "its rollout is paused")?;
    says("godwit history db-s1", "2 current app:2")?;
    says("godwit rollback db >/dev/null; echo version $(godwit exec db-s1 cat /version)", "version 1")
}
