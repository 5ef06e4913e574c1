//! A takeover loses no write that a database has acknowledged, and its commits outlast the loss of the standby.

mod databases;
mod rates;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use databases::{Database, MARIADB, POSTGRES, SQLITE, SYNCING_REDIS};
use godwit_tests::application::Application;
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::wait::LONG;
use godwit_tests::{Mesh, Node};
use nix::sys::signal::{Signal, kill};

const WRITERS: usize = 4;

/// A question that is not answered in this time is asked again, over a new connection.
const PATIENCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    Power,
    Network,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Victim {
    Owner,
    /// In a move.
    Source,
    Target,
    OwnerAndStandby,
}

/// A protected database on four sites, of which the last is its clients' gateway and nothing else.
struct Scene {
    mesh: Mesh,
    database: &'static Database,
    application: Application,
    next: AtomicU64,
    acknowledged: BTreeSet<u64>,
}

impl Scene {
    fn new(database: &'static Database, on_site_loss: &str) -> Result<Self> {
        let mesh = Mesh::in_lab(4, &OWN_DISKS, &Settings::default())?;
        mesh.node(4).say(&["drain", "--no-wait"])?;
        let options = [database.options, &["--cpu-reservation", "0.1", "--on-site-loss", on_site_loss]].concat();
        let application = Application::deploy_with(&mesh, mesh.node(1), mesh.node(4), database.recipe, &options)?;
        mesh.node(1).site().sync()?;
        let scene = Self { mesh, database, application, next: AtomicU64::new(1), acknowledged: BTreeSet::new() };
        // The first copy yields to the load that follows.
        scene.sites().map(drop).map(|()| scene)
    }

    /// The owner and its standby, once the container is protected and does not move.
    fn sites(&self) -> Result<[&Node; 2]> {
        self.mesh.until("the database is protected", LONG, |_| {
            let line = self.mesh.node(4).line(self.database.recipe.name)?;
            let protection = &line["protection"];
            ensure!(
                protection["protected"] == true && protection["problem"].is_null() && line["offer"].is_null(),
                "{line}"
            );
            let site = |name: &serde_json::Value| self.mesh.named(name.as_str().unwrap_or_default());
            Ok([site(&line["owner_name"])?, site(&protection["standby_name"])?])
        })
    }

    /// Has clients write, beside the database's own load, until `during` returns. Notes what they were told, and returns their longest wait.
    fn write<T>(&mut self, during: impl FnOnce(&Self) -> Result<T>) -> Result<(T, Duration)> {
        let clients = (0..WRITERS).map(|_| self.application.connect()).collect::<Result<Vec<_>>>()?;
        let (this, _load, first) = (&*self, self.application.load()?, self.next.load(Relaxed));
        let (result, written) = thread::scope(|scope| {
            let pids = Vec::from_iter(clients.iter().map(|client| client.pid()));
            let writers = Vec::from_iter(clients.into_iter().map(|mut client| {
                scope.spawn(move || {
                    let write = || {
                        let (number, asked) = (this.next.fetch_add(1, Relaxed), Instant::now());
                        let answer = client.ask(&(this.database.recipe.write)(number)).ok()?;
                        (answer == number.to_string()).then(|| (number, asked.elapsed()))
                    };
                    (Vec::from_iter(std::iter::from_fn(write)), client)
                })
            }));
            let result = this.await_writes(first).and_then(|()| during(this));
            pids.into_iter().for_each(|pid| kill(pid, Signal::SIGKILL).unwrap_or_default());
            (result, Vec::from_iter(writers.into_iter().flat_map(|writer| writer.join().expect("no panic").0)))
        });
        self.acknowledged.extend(written.iter().map(|(number, _)| number));
        Ok((result?, written.iter().map(|(_, waited)| *waited).max().unwrap_or_default()))
    }

    fn await_writes(&self, since: u64) -> Result<()> {
        self.mesh.until("the clients write", LONG, |_| {
            ensure!(self.next.load(Relaxed) > since + 50, "they have not");
            Ok(())
        })
    }

    /// The acknowledged writes that the database lacks, once it answers.
    fn lost(&self) -> Result<Vec<u64>> {
        let kept: BTreeSet<u64> = self.mesh.until("the database answers", LONG, |_| {
            let mut client = self.application.connect()?;
            let (pid, (_done, waits)) = (client.pid(), std::sync::mpsc::channel::<()>());
            thread::spawn(move || {
                waits
                    .recv_timeout(PATIENCE)
                    .is_err_and(|why| why == std::sync::mpsc::RecvTimeoutError::Timeout)
                    .then(|| kill(pid, Signal::SIGKILL))
            });
            let numbers = client.ask(self.database.list)?;
            ensure!(!numbers.is_empty(), "it has no numbers");
            numbers.split(' ').map(|number| number.parse().with_context(|| numbers.clone())).collect()
        })?;
        Ok(self.acknowledged.difference(&kept).copied().collect())
    }

    /// Strikes under load, after `delay`. Returns the acknowledged writes that are lost then.
    fn strike(&mut self, fault: Fault, victim: Victim, delay: Duration) -> Result<Vec<u64>> {
        let (name, began) = (self.database.recipe.name, Instant::now());
        let ((struck, heir), _) = self.write(|this| {
            thread::sleep(delay);
            let [owner, standby] = this.sites()?;
            let mut target = this.mesh.bystander(&[owner, standby]);
            if matches!(victim, Victim::Source | Victim::Target) {
                target = if delay.as_millis().is_multiple_of(2) { standby } else { target };
                let events = this.mesh.events(owner)?;
                this.mesh.offer(owner, name, Some(&target.name))?;
                // The cuts spread from the freeze to the first checkpoint at the target.
                events.until(godwit_tests::events::Moment::Step("freezing"), LONG)?;
                thread::sleep(delay / 4);
            }
            let struck = match victim {
                Victim::Owner | Victim::Source => vec![owner.clone()],
                Victim::Target => vec![target.clone()],
                Victim::OwnerAndStandby => vec![owner.clone(), standby.clone()],
            };
            let strike = |site: &Node| {
                if fault == Fault::Power { site.power_off() } else { site.site().lab().cut_off(site.site()) }
            };
            thread::scope(|scope| {
                let cuts = Vec::from_iter(struck.iter().map(|site| scope.spawn(|| strike(site))));
                cuts.into_iter().try_for_each(|cut| cut.join().expect("no panic"))
            })?;
            // Replies that are under way arrive meanwhile.
            thread::sleep(Duration::from_millis(500));
            Ok((struck, (victim == Victim::Owner).then(|| standby.clone())))
        })?;
        let mut lost = match &heir {
            Some(heir) => self.mesh.taken_over(heir, name).and_then(|_| self.lost())?,
            // Long enough for a takeover, where the ledger allows one.
            None => (thread::sleep(Duration::from_secs(10)), Vec::new()).1,
        };
        match fault {
            Fault::Power => struck.iter().try_for_each(Node::power_on)?,
            Fault::Network => struck[0].site().lab().heal()?,
        }
        self.mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        let [owner, _] = self.sites()?;
        lost.extend(self.lost()?);
        self.mesh.until("the database passes its check", LONG, |_| (self.database.check)(&self.application, owner))?;
        let (count, took) = (self.acknowledged.len(), began.elapsed());
        eprintln!(
            "{name}: {fault:?} of the {victim:?}: at {}, {} of {count} writes lost, {took:.0?}",
            owner.name,
            lost.len()
        );
        Ok(lost)
    }

    fn keeps_all_through(&mut self, fault: Fault, victim: Victim, delay: Duration) -> Result<()> {
        let lost = self.strike(fault, victim, delay).with_context(|| format!("{fault:?} of the {victim:?}"))?;
        ensure!(lost.is_empty(), "{fault:?} of the {victim:?} has lost {lost:?}\n{}", self.mesh.explain());
        Ok(())
    }

    /// Has a fault strike under load, until the container is in step again. Returns the longest wait of a commit.
    fn outlasts(&mut self, fault: impl FnOnce(&Node, &Node) -> Result<()>) -> Result<Duration> {
        let outlast = |this: &Self| {
            let [owner, standby] = this.sites()?;
            fault(owner, standby)?;
            this.await_writes(this.next.load(Relaxed))?;
            this.mesh.fresh_copy(this.mesh.node(4), this.database.recipe.name, false)?;
            this.sites().and_then(|_| this.await_writes(this.next.load(Relaxed)))
        };
        self.write(outlast).map(|((), longest)| longest)
    }
}

/// `GODWIT_ROUNDS` sets the cuts of each kind, of which every fifth meets a move. One more takes owner and standby at once.
fn cut_again_and_again(database: &'static Database) -> Result<()> {
    let rounds = std::env::var("GODWIT_ROUNDS").map_or(Ok(5), |count| count.parse::<u64>())?;
    let mut scene = Scene::new(database, "resume")?;
    for round in 0..rounds {
        for (fault, turn) in [(Fault::Power, round), (Fault::Network, round + 5)] {
            let victim = [Victim::Owner, Victim::Owner, [Victim::Source, Victim::Target][usize::from(turn % 10 >= 5)]];
            let victim = victim.get(usize::try_from(turn % 5)?).copied().unwrap_or(Victim::Owner);
            scene.keeps_all_through(fault, victim, Duration::from_millis(turn * 1_237 % 4_000))?;
        }
    }
    scene.keeps_all_through(Fault::Power, Victim::OwnerAndStandby, Duration::from_secs(1))
}

#[test]
fn postgresql_keeps_its_writes_through_cuts() -> Result<()> {
    cut_again_and_again(&POSTGRES)
}

#[test]
fn mariadb_keeps_its_writes_through_cuts() -> Result<()> {
    cut_again_and_again(&MARIADB)
}

#[test]
fn sqlite_keeps_its_writes_through_cuts() -> Result<()> {
    cut_again_and_again(&SQLITE)
}

#[test]
fn redis_keeps_its_writes_through_cuts() -> Result<()> {
    cut_again_and_again(&SYNCING_REDIS)
}

#[test]
fn a_container_that_prefers_its_memory_loses_writes() -> Result<()> {
    let lost = Scene::new(&SYNCING_REDIS, "rewind")?.strike(Fault::Power, Victim::Owner, Duration::from_secs(2))?;
    ensure!(!lost.is_empty(), "the test cannot tell a loss");
    Ok(())
}

#[test]
fn a_database_outlasts_its_standby_and_then_its_owner() -> Result<()> {
    let mut scene = Scene::new(&SYNCING_REDIS, "resume")?;
    let [owner, first] = scene.sites()?.map(Node::clone);
    let longest = scene.outlasts(|_, standby| standby.power_off())?;
    eprintln!("the loss of the standby has stalled a commit for {longest:.1?}");
    ensure!(scene.sites()?[1].name != first.name);
    let shown = owner.show(&["ps"])?;
    ensure!(shown.contains("(in step, commits wait "), "{shown}");
    let checked = owner.show(&["check", scene.database.recipe.name])?;
    ensure!(
        checked.contains(&format!("each commit waits for a round trip to {} (", scene.sites()?[1].name)),
        "{checked}"
    );
    first.power_on()?;
    scene.mesh.until("all sites agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
    scene.keeps_all_through(Fault::Power, Victim::Owner, Duration::from_millis(700))
}

#[test]
fn a_database_keeps_its_writes_after_a_restart_of_either_daemon_and_a_move() -> Result<()> {
    let mut scene = Scene::new(&SQLITE, "restart")?;
    let restart = |site: &Node| site.stop().and_then(|()| site.start());
    let mesh = Mesh { nodes: scene.mesh.nodes.clone() };
    type Disturbance<'a> = &'a dyn Fn(&Node, &Node) -> Result<()>;
    let faults: [(&str, Disturbance); _] = [
        ("a restart of the owner", &|owner, _| restart(owner)),
        ("a restart of the standby", &|_, standby| restart(standby)),
        ("a move", &|owner, standby| {
            mesh.moves("python", &owner.name, &mesh.bystander(&[owner, standby]).name).map(drop)
        }),
        ("a move to the standby", &|owner, standby| mesh.moves("python", &owner.name, &standby.name).map(drop)),
    ];
    for (name, fault) in faults {
        eprintln!("{name} has stalled a commit for {:.1?}", scene.outlasts(fault).context(name)?);
        scene.keeps_all_through(Fault::Network, Victim::Owner, Duration::ZERO)?;
    }
    Ok(())
}
