//! A volume with its container: the commands that fit its state, and the model of its content.

use anyhow::{Result, ensure};
use godwit_tests::chance::Chance;

use super::sites::{READ, SITES, Sites};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    Deploy,
    Apply,
    Write,
    Update,
    Rollback,
    /// Live, or as files if the container is stateless.
    Move,
    MoveStopped,
    MoveWithRestart,
    MoveVolume,
    Stop,
    Start,
    Remove,
    Down,
    Drain,
    Leave,
}

/// A command, with the numbers of the sites that it concerns.
pub struct Step {
    pub action: Action,
    pub script: String,
    pub at: usize,
    pub keeper: usize,
    pub target: usize,
}

#[derive(Default)]
pub struct Subject {
    container: String,
    project: Option<String>,
    pub volume: String,
    versions: usize,
    /// The writes that were begun. One without an acknowledgement may or may not be there.
    begun: usize,
    acknowledged: Vec<usize>,
}

impl Subject {
    pub fn container(seed: u64) -> Self {
        Self { container: format!("c{seed}"), volume: format!("v{seed}"), ..Self::default() }
    }

    pub fn service(seed: u64) -> Self {
        let (container, volume) = (format!("p{seed}-app"), format!("p{seed}_data"));
        Self { container, volume, project: Some(format!("p{seed}")), ..Self::default() }
    }

    /// The `deploy` or `apply` of a new version. Only a service can lack the volume.
    pub fn creation(&mut self, is_stateless: bool, mounts: bool) -> String {
        let Some(project) = &self.project else {
            let kind = if is_stateless { " --stateless" } else { "" };
            return crate::alone::deploy(&self.container, &format!("-v {}:/d{kind}", self.volume));
        };
        self.versions += 1;
        let file = if mounts { "mounted" } else { "unmounted" };
        format!("V={} STATELESS={is_stateless} godwit apply -p {project} -f /root/{file}.yaml", self.versions)
    }

    /// Draws a command for the state that a site shows.
    pub fn next_step(&mut self, sites: &Sites, asked: usize, chance: &mut Chance) -> Step {
        use Action::{Apply, Deploy, Down, Drain, Leave, Move, MoveStopped, MoveVolume, MoveWithRestart};
        use Action::{Remove, Rollback, Start, Stop, Update};
        let (create, change, remove) =
            if self.project.is_some() { (Apply, Apply, Down) } else { (Deploy, Update, Remove) };
        let found = sites.find(asked, &["ps"], &self.container);
        let back = if found["revision"].as_u64() > Some(1) { Rollback } else { change };
        let volume = sites.find(asked, &["volume", "list"], &self.volume);
        let keeper = (1..=SITES).find(|site| volume["site_name"] == format!("s{site}")).unwrap_or(asked);
        // The first site has the operator key, with which it invites the others again.
        let depart = if keeper > 1 && chance.index(2) == 0 { Leave } else { Drain };
        let mut fitting = match found["state"].as_str() {
            None => vec![create, create, create, create, depart],
            Some("stopped") => vec![Start, Start, MoveStopped, MoveStopped, change, back, remove, depart],
            Some(_) => vec![Move, Move, MoveWithRestart, change, back, back, back, Stop, Stop, remove, depart],
        };
        if volume["container"].is_null() {
            fitting.extend([MoveVolume; 2]);
        }
        let (action, target) = (fitting[chance.index(fitting.len())], 1 + (keeper + chance.index(SITES - 1)) % SITES);
        let (is_stateless, mounts, name) = (chance.index(3) == 0, chance.index(4) > 0, self.container.clone());
        let script = match action {
            Deploy | Apply => self.creation(is_stateless, mounts),
            Update => format!("godwit update {name} -e V={}", chance.index(1_000_000)),
            Rollback => format!("godwit rollback {name}"),
            Move | MoveStopped => format!("godwit migrate {name} --to s{target} --wait"),
            MoveWithRestart => format!("godwit migrate {name} --to s{target} --wait --restart"),
            MoveVolume => format!("godwit volume move {} --to s{target}", self.volume),
            Stop => format!("godwit stop {name}"),
            Start => format!("godwit start {name}"),
            Remove => format!("godwit rm --force {name}"),
            Down => format!("godwit down -p {}", self.project.as_deref().unwrap_or_default()),
            Drain => format!("godwit drain s{keeper} --wait"),
            Leave => "godwit leave".to_owned(),
            Action::Write => unreachable!("a write follows each step"),
        };
        Step { action, script, at: if action == Leave { keeper } else { asked }, keeper, target }
    }

    /// Reads the volume in its container, and then writes if asked to. Returns whether that was acknowledged.
    pub fn probe(&mut self, sites: &Sites, site: usize, writes: bool) -> Result<bool> {
        self.begun += usize::from(writes);
        let write = if writes { format!("; echo {} >>writes", self.begun) } else { String::new() };
        let script = format!("godwit exec {} -- sh -ec '{READ}{write}'", self.container);
        let Ok(content) = sites.run(site, &script) else { return Ok(false) };
        self.check(&content)?;
        self.acknowledged.extend(writes.then_some(self.begun));
        Ok(true)
    }

    pub fn check(&self, content: &str) -> Result<()> {
        let found = content.lines().map(str::parse).collect::<Result<Vec<usize>, _>>()?;
        let Self { volume, acknowledged, begun, .. } = self;
        ensure!(
            acknowledged.iter().all(|write| found.contains(write)) && found.iter().all(|write| write <= begun),
            "{volume} has the writes {found:?}, and {acknowledged:?} of {begun} were acknowledged"
        );
        Ok(())
    }
}
