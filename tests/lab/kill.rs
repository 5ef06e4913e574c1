//! `kill -9` of any party at any step of a handoff: exactly one copy continues, with its state, at the ledger's owner.

use anyhow::{Context, Result, ensure};
use godwit_tests::events::Moment;
use godwit_tests::genesis::{Settings, carry};
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Target,
}

/// The steps of a handoff: by which side's notices they are seen, and by which one.
pub const STEPS: [(&str, Side, Moment); 8] = [
    ("H2 bids", Side::Source, Moment::Committed("opened")),
    ("H3 award", Side::Source, Moment::Committed("awarded")),
    ("H4 prepared", Side::Target, Moment::Step("prepared")),
    ("H5 freezing", Side::Source, Moment::Step("freezing")),
    ("H5 yielded", Side::Source, Moment::Step("yield")),
    ("H6 fetched", Side::Target, Moment::Step("fetched")),
    ("H7 receipt committed", Side::Target, Moment::Committed("received")),
    ("H7 resuming", Side::Target, Moment::Step("resuming")),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victim {
    Source,
    Target,
    Third,
    /// Both other validators, so that the ledger has no quorum.
    Quorum,
}

/// For the default suite: each side dies while the container belongs to neither for certain.
#[test]
fn a_sample_of_kills_leaves_one_copy() -> Result<()> {
    let target = |step: usize| (Victim::Target, STEPS[step]);
    survives(None, [(Victim::Source, STEPS[4]), target(6), target(7), (Victim::Third, STEPS[1])])
}

#[test]
fn the_source_may_die_at_any_step() -> Result<()> {
    at_every_step(Victim::Source)
}

#[test]
fn the_target_may_die_at_any_step() -> Result<()> {
    at_every_step(Victim::Target)
}

#[test]
fn either_side_may_die_while_pages_are_missing() -> Result<()> {
    let at = |victim| STEPS[4..].iter().map(move |step| (victim, *step));
    survives(Some("hybrid"), at(Victim::Source).chain(at(Victim::Target)))
}

#[test]
fn another_validator_may_die_at_any_step() -> Result<()> {
    at_every_step(Victim::Third)
}

#[test]
fn the_quorum_may_be_lost_at_any_step() -> Result<()> {
    at_every_step(Victim::Quorum)
}

/// Their memory was still on its way when the site died that had taken them over. The others give them back, and who returns
/// obeys: also about one that is gone by then.
#[test]
fn what_a_lost_site_has_taken_over_is_reclaimed_by_the_validators() -> Result<()> {
    // Thin links: the first has not arrived when the second is taken over.
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &Settings::usual())?;
    let [source, lost] = [mesh.node(1), mesh.node(2)];
    let load = |name| Load::new(name, 256).with("--mode", "post-copy");
    let (_, workload) = mesh.deploy(source, mesh.node(4), &load("stranded"))?;
    mesh.deploy(source, mesh.node(4), &load("unwanted"))?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;

    let events = mesh.events(lost)?;
    let names = ["stranded", "unwanted"];
    let offers = names.map(|name| mesh.offer(source, name, Some(&lost.name)));
    let offers = offers.into_iter().collect::<Result<Vec<_>>>()?;
    for _ in names {
        events.until(Moment::Committed("received"), LONG).map_err(|why| mesh.explained(why))?;
    }
    lost.kill()?;

    for (name, offer) in names.into_iter().zip(offers) {
        reclaim(&mesh, source, lost, name)?;
        let ended = mesh.ended(source, &offer.offer)?;
        ensure!(ended.ended.as_ref().is_some_and(|why| why.contains("possible loss")), "{ended:?}");
    }
    mesh.until("it goes on at its source", LONG, |_| workload.check(&before))?;
    mesh.until("the other one can be removed", LONG, |_| source.say(&["rm", "--force", "unwanted"]))?;

    let resumed = |node: &Node| node.logged("action=Resume");
    let before_it_died = resumed(lost)?;
    lost.start()?;
    let owner = mesh.one_copy("stranded")?;
    ensure!(resumed(lost)? == before_it_died, "its own copy ran once more");
    ensure!(owner.owner_name == source.name, "{owner:?}");
    let health = lost.get("/v1/health")?;
    ensure!(health.contains("a copy of stranded was ended here"), "{health}");
    ensure!(lost.show(&["aside", "list"])?.contains("evicted-stranded"), "the files of the copy that ran are gone");
    workload.check(&before).map_err(|why| mesh.explained(why))
}

pub fn reclaim(mesh: &Mesh, source: &Node, lost: &Node, name: &str) -> Result<()> {
    let propose = ["reclaim", "propose", name];
    mesh.until("its source tells what to do", LONG, |_| source.complains(&format!("godwit {}", propose.join(" "))))?;
    let mut petition = mesh.until("the site is seen to be gone", LONG, |_| source.say(&propose))?;
    for node in mesh.others(lost) {
        let early = source.say(&["reclaim", "submit", &carry(&petition, source)?]);
        ensure!(early.is_err_and(|why| format!("{why:#}").contains("and it needs 3")), "too few have approved it");
        let file = carry(&petition, &node)?;
        petition = mesh.until("it sees that, too", LONG, |_| node.say(&["reclaim", "approve", &file]))?;
    }
    source.say(&["reclaim", "submit", &carry(&petition, source)?]).map(drop)
}

/// As when all that a site runs is killed for lack of memory: nobody waits for it then, and nobody may wait on.
#[test]
fn a_target_that_dies_with_the_runtime_of_its_container_leaves_nothing() -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::usual().with("ready_timeout_ms", 4000))?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    mesh.deploy(source, mesh.node(4), &Load::new("survivor", 16))?;
    let events = mesh.events(target)?;
    let offer = mesh.offer(source, "survivor", Some(&target.name))?;
    events.until(Moment::Step("prepared"), LONG).map_err(|why| mesh.explained(why))?;
    target.kill()?;
    target.site().shell("pkill -KILL -x godwit-runtime")?;
    mesh.until("it does without this target", LONG, |_| {
        let offer = source.offer(&offer.offer)?;
        ensure!(offer.is_over() || offer.winner_name.as_deref() != Some(&target.name), "{offer:?}");
        Ok(())
    })?;
    target.start()?;
    mesh.ended(source, &offer.offer)?;
    mesh.one_copy("survivor").map(drop)
}

fn at_every_step(victim: Victim) -> Result<()> {
    survives(None, STEPS.map(|step| (victim, step)))
}

fn survives(mode: Option<&str>, kills: impl IntoIterator<Item = (Victim, (&'static str, Side, Moment))>) -> Result<()> {
    let mesh = Mesh::in_lab(4, &[], &Settings::impatient())?;
    let load = mode.into_iter().fold(Load::new("survivor", 16), |load, mode| load.with("--mode", mode));
    let (_, workload) = mesh.deploy(mesh.node(1), mesh.node(4), &load)?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;
    // The fourth site is the clients' way in and the witness: it never bids, so that it is nobody's victim.
    mesh.node(4).say(&["drain", "--no-wait"])?;
    for (victim, step) in kills {
        let what = format!("{victim:?} killed at {}", step.0);
        eprintln!("{what}");
        kill_at(&mesh, victim, step).with_context(|| what.clone())?;
        let owner = mesh.one_copy("survivor").with_context(|| what.clone())?;
        let told = |why| mesh.explained(why).context(format!("{what}; it is at {}", owner.owner_name));
        workload.check(&before).map_err(told)?;
    }
    Ok(())
}

pub fn kill_at(mesh: &Mesh, victim: Victim, (_, side, moment): (&str, Side, Moment)) -> Result<()> {
    let observer = mesh.node(4);
    let source = mesh.named(&observer.container("survivor")?.owner_name)?;
    let mut others = mesh.nodes.iter().filter(|node| node.name != source.name && node.name != observer.name);
    let target = others.next().context("a target")?;
    let third = others.next().unwrap_or(target);
    let killed = match victim {
        Victim::Source => source,
        Victim::Target => target,
        Victim::Third | Victim::Quorum => third,
    };

    let events = mesh.events(if side == Side::Source { source } else { target })?;
    let offer = mesh.offer(source, "survivor", Some(&target.name))?;
    events.until(moment, LONG).map_err(|why| mesh.explained(why))?;
    if victim == Victim::Quorum {
        std::thread::scope(|scope| [killed, observer].map(|node| scope.spawn(|| node.kill())).map(|kill| kill.join()))
            .into_iter()
            .try_for_each(|killed| killed.ok().context("a panic")?)?;
        // The timeouts for the `Ready` and the `Receipt` pass meanwhile.
        std::thread::sleep(std::time::Duration::from_secs(5));
        killed.start().and_then(|()| observer.start())?;
        return mesh.ended(source, &offer.offer).map(drop);
    }
    killed.kill()?;

    // Three of four go on without the fourth, unless it is the one that the container is with.
    let waits_for_the_dead = mesh.until("the offer ends, or waits for the dead", LONG, |_| {
        let offer = observer.offer(&offer.offer)?;
        let may_have_it = || offer.state == "received" || source.complains("may have taken").is_ok();
        let holds_it = killed.name == source.name || (killed.name == target.name && may_have_it());
        ensure!(offer.is_over() || holds_it, "{offer:?}");
        Ok(!offer.is_over())
    })?;
    killed.start()?;
    if waits_for_the_dead {
        mesh.ended(observer, &offer.offer)?;
    }
    Ok(())
}

/// What clients send again would be acknowledged by its kernel, and no other copy would ever have it.
#[test]
fn no_packet_reaches_a_frozen_container_whose_site_is_restarted() -> Result<()> {
    // All of its memory crosses a thin link before it is taken over: there is time.
    let settings = Settings::impatient().with("receipt_timeout_ms", 15_000);
    let mesh = Mesh::in_lab(4, &["--rate", "200mbit"], &settings)?;
    let (source, target) = (mesh.node(1), mesh.node(2));
    let load = Load::new("standing", 256).with("--mode", "stop-and-copy");
    let (container, workload) = mesh.deploy(source, mesh.node(4), &load)?;
    workload.acknowledge(1)?;
    let before = workload.remember()?;

    let events = mesh.events(source)?;
    let offer = mesh.offer(source, "standing", Some(&target.name))?;
    events.until(Moment::Step("yield"), LONG).map_err(|why| mesh.explained(why))?;
    target.kill()?;
    source.kill()?;
    source.start()?;
    // Its engine is asked for this: routes are set by then.
    mesh.until("its site knows that it stands still", LONG, |_| {
        let now = source.container("standing")?;
        ensure!(now.state == "frozen", "{now:?}");
        Ok(())
    })?;
    let way = source.site().shell(&format!("ip route show {}", container.address))?;
    ensure!(way.contains("blackhole"), "packets reach it: {way:?}\n{}", mesh.explain());

    target.start()?;
    mesh.ended(source, &offer.offer)?;
    mesh.one_copy("standing")?;
    workload.check(&before).map_err(|why| mesh.explained(why))
}
