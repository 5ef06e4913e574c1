//! One seed: draws the actions, gives their commands, and compares the sites with the model.

use anyhow::{Context, Result, ensure};
use godwit_tests::chance::Chance;
use godwit_tests::wait::LONG;
use serde_json::Value;

use super::model::{Backup, Lasting, Model};
use super::subject::{Kind, Subject};
use super::{Action, HOME, REPOSITORY};
use crate::volume_model::sites::{READ, SITES, Sites};

/// The number of random actions, after the creation and before the last restore.
const STEPS: usize = 9;

pub struct Run<'a> {
    sites: &'a mut Sites,
    subject: Subject,
    model: Model,
    chance: Chance,
    /// Whether the subject is deployed.
    exists: bool,
    /// Each action so far, and whether its command has succeeded.
    outcomes: Vec<(Action, bool)>,
}

impl<'a> Run<'a> {
    pub fn new(sites: &'a mut Sites, seed: u64) -> Result<Self> {
        let subject = Subject::new(seed);
        sites.mesh.node(HOME).put("/root/subject.yaml", subject.compose_file().as_bytes())?;
        Ok(Self {
            sites,
            subject,
            model: Model::default(),
            chance: Chance::new(seed),
            exists: false,
            outcomes: Vec::new(),
        })
    }

    pub fn all(mut self) -> Result<Vec<(Action, bool)>> {
        self.act(Action::Apply)?;
        for action in [Action::Schedule, Action::Protect] {
            if self.chance.index(3) > 0 && self.fits(action) {
                self.act(action)?;
            }
        }
        self.act(Action::BackUp)?;
        for _ in 0..STEPS {
            let action = self.draw();
            self.act(action)?;
        }
        self.act(Action::RestoreById)?;
        self.command(&self.subject.down(true))?;
        Ok(self.outcomes)
    }

    fn draw(&mut self) -> Action {
        use Action::{
            Apply, BackUp, Down, Drain, LoseSite, Protect, RestoreById, RestoreByName, Schedule, Sleep, Stop, Write,
        };
        let mut actions = vec![Apply, Apply, RestoreById, RestoreByName];
        if self.exists {
            actions.extend([
                Write, Write, Write, BackUp, BackUp, BackUp, Schedule, Protect, Stop, Sleep, Down, Down, Drain,
                LoseSite,
            ]);
        }
        actions.retain(|action| self.fits(*action));
        actions[self.chance.index(actions.len())]
    }

    fn fits(&self, action: Action) -> bool {
        match action {
            Action::Write => self.subject.volume.is_some(),
            Action::Schedule => !self.model.lasting.schedule,
            Action::Protect => !self.model.lasting.protection && self.subject.kind != Kind::EverySite,
            _ => true,
        }
    }

    fn act(&mut self, action: Action) -> Result<()> {
        eprintln!(" {action:?}");
        let (name, member) = (self.subject.name.clone(), self.subject.member.clone());
        let is_done = match action {
            Action::Write => self.write().map(|()| true)?,
            Action::BackUp => self.back_up().map(|()| true)?,
            Action::Schedule | Action::Protect => {
                self.read()?;
                let flag = if action == Action::Schedule { "--backup-every 1h" } else { "--on-site-loss restart" };
                self.command(&format!("godwit update {name} {flag}"))?;
                self.model.lasting.schedule |= action == Action::Schedule;
                self.model.lasting.protection |= action == Action::Protect;
                true
            }
            Action::Stop => self.command(&format!("godwit stop {member}")).is_ok(),
            Action::Sleep => self.command(&format!("godwit sleep {member}")).is_ok(),
            Action::Apply => self.apply()?,
            Action::Down => self.down().map(|()| true)?,
            Action::RestoreById | Action::RestoreByName => {
                let is_done = self.restore(action == Action::RestoreByName)?;
                self.compare()?;
                is_done
            }
            Action::Drain => {
                let is_done = self.command(&format!("godwit drain s{} --wait", self.owner()?)).is_ok();
                self.sites.recover()?;
                is_done
            }
            Action::LoseSite => self.lose_site().map(|()| true)?,
        };
        self.outcomes.push((action, is_done));
        self.sites.mesh.until("the settings are those of the model", LONG, |_| self.model.lasting.check(&self.row()))
    }

    /// Runs a command, and lets the model hear its notes. Returns its standard output.
    fn command(&mut self, script: &str) -> Result<String> {
        let (output, notes) = self.sites.run_with_notes(HOME, script)?;
        self.model.lasting.hear(&format!("{output}\n{notes}"));
        Ok(output)
    }

    fn row(&self) -> Value {
        self.sites.find(HOME, &["ps"], &self.subject.member)
    }

    fn owner(&self) -> Result<usize> {
        self.sites.mesh.until("the container has a site", LONG, |_| {
            let row = self.row();
            (1..=SITES).find(|site| row["owner_name"] == format!("s{site}")).context("it is not listed")
        })
    }

    /// Starts or wakes the container, and returns its volume's content.
    fn read(&self) -> Result<String> {
        let (member, read) = (&self.subject.member, if self.subject.volume.is_some() { READ } else { ":" });
        self.sites.mesh.until("the container runs", LONG, |_| {
            let row = self.row();
            ensure!(row.is_object(), "it is not listed");
            if row["state"] != "running" {
                self.sites.run(HOME, &format!("godwit start {member}"))?;
            }
            self.sites.run(HOME, &format!("godwit exec {member} -- sh -ec '{read}'"))
        })
    }

    fn compare(&self) -> Result<()> {
        if self.exists {
            let (found, expected) = (self.read()?, &self.model.content);
            ensure!(found == *expected, "the volume has the writes {found:?}, and should have {expected:?}");
        }
        Ok(())
    }

    fn write(&mut self) -> Result<()> {
        self.compare()?;
        let number = self.outcomes.len();
        self.command(&format!("godwit exec {} -- sh -ec 'echo {number} >>/d/writes'", self.subject.member))?;
        self.model.content += &format!("{number}\n");
        Ok(())
    }

    fn apply(&mut self) -> Result<bool> {
        let script = self.subject.apply(self.exists, &mut self.chance);
        if self.exists {
            return Ok(self.command(&script).is_ok());
        }
        self.command(&script)?;
        self.exists = true;
        if self.model.content.is_empty() && self.subject.volume.is_some() {
            self.model.lineages += 1;
            self.write()?;
        }
        self.compare().map(|()| true)
    }

    fn down(&mut self) -> Result<()> {
        let with_volume = self.chance.index(2) == 0;
        self.command(&self.subject.down(with_volume))?;
        self.exists = false;
        if with_volume {
            self.model.content.clear();
        }
        self.model.lasting.check(&Value::Null)
    }

    /// The id of the followed container's backup, in the report of a command for one container or for several.
    fn named_in(&self, output: &str, list: &str) -> Result<String> {
        let report: Value = serde_json::from_str(output)?;
        let mut backups = report[list].as_array().into_iter().flatten().chain([&report]).map(|one| &one["backup"]);
        // One replica's backup stands for all.
        let Subject { kind, member, .. } = &self.subject;
        let found = backups.find(|backup| *kind == Kind::Replicas || backup["containers"][0] == *member);
        found
            .and_then(|backup| backup["backup"].as_str())
            .map(str::to_owned)
            .with_context(|| format!("no backup is named: {report}"))
    }

    /// The name of the container, its fleet or its project.
    fn some_name(&mut self) -> String {
        let Subject { kind, member, name, project, .. } = &self.subject;
        let names = match kind {
            Kind::Container => vec![member],
            Kind::Replicas => vec![name, project],
            Kind::Service | Kind::EverySite => vec![member, name, project],
        };
        names[self.chance.index(names.len())].clone()
    }

    fn back_up(&mut self) -> Result<()> {
        self.owner()?;
        // Each slot of a fleet has a backup from the start.
        let name = if self.model.backups.is_empty() { self.subject.name.clone() } else { self.some_name() };
        let output = self.command(&format!("godwit --json backup create {name}"))?;
        let id = self.named_in(&output, "backups")?;
        let report: Value = serde_json::from_str(&output)?;
        let last = report["backups"].as_array().and_then(|all| all.last()?["backup"]["backup"].as_str());
        let last = last.unwrap_or(&id).to_owned();
        self.model.backups.push(Backup { id, last, content: self.model.content.clone(), lasting: self.model.lasting });
        Ok(())
    }

    /// Restores a backup, and gives the model the content of the one that the output names. Only a name may be refused, and only if
    /// it has had several lineages.
    fn restore(&mut self, by_name: bool) -> Result<bool> {
        let Backup { id: wanted, last, .. } = self.model.backups[self.chance.index(self.model.backups.len())].clone();
        // A member's backup alone makes no fleet.
        let is_whole = self.subject.is_fleet() && (!self.exists || self.subject.volume.is_none());
        let what = match (by_name, is_whole) {
            (true, true) => format!("{} --all", self.subject.name),
            (true, false) => self.some_name(),
            (false, true) => format!("{} --until {last}", self.subject.name),
            (false, false) => wanted.clone(),
        };
        let output = match self.command(&format!("godwit --json backup restore {what} --replace")) {
            Err(why) if by_name && self.model.lineages > 1 && why.to_string().contains("lineage") => return Ok(false),
            outcome => outcome?,
        };
        let id = if self.subject.volume.is_some() { self.named_in(&output, "restored")? } else { wanted.clone() };
        let known = self.model.backup(&id).cloned();
        ensure!(by_name || id == wanted, "{id} was restored in place of {wanted}");
        if let Some(volume) = &self.subject.volume {
            // Only restic knows what a scheduled backup holds.
            let stored = || {
                crate::stores::restic(
                    self.sites.mesh.node(HOME),
                    REPOSITORY,
                    &format!("--no-lock dump {id} /volumes/{volume}/writes"),
                )
            };
            self.model.content = known.as_ref().map_or_else(stored, |known| Ok(known.content.clone()))?;
            if by_name {
                self.model.check_choice(&id, &self.model.content)?;
            }
        }
        if !std::mem::replace(&mut self.exists, true) {
            let is_identified = !by_name || self.subject.volume.is_some();
            self.model.lasting = known.filter(|_| is_identified).map_or_else(Lasting::default, |known| known.lasting);
            self.model.lasting.hear(&output);
        }
        Ok(true)
    }

    /// Powers the container's site off. Its standby takes it over, or else the site is given up and a backup is restored. The site
    /// then returns with its old files, which must replace nothing.
    fn lose_site(&mut self) -> Result<()> {
        if self.owner()? == HOME {
            let target = 2 + self.chance.index(SITES - 1);
            self.command(&format!("godwit migrate {} --to s{target} --wait", self.subject.member))?;
            self.sites.mesh.until("the container has left", LONG, |_| {
                (self.owner()? != HOME).then_some(()).context("it is here")
            })?;
        }
        let lost = self.sites.mesh.node(self.owner()?).clone();
        let is_protected = Lasting::of(&self.row()).protection;
        if is_protected {
            self.await_current_copy()?;
        }
        eprintln!("  {} loses its power", lost.name);
        lost.power_off()?;
        if !is_protected {
            self.sites
                .mesh
                .until("the site is given up", LONG, |mesh| mesh.node(HOME).say(&["abandon", &lost.name]))?;
        }
        self.sites.mesh.until("the lost site has the container no more", LONG, |_| {
            let row = self.row();
            ensure!(row["owner_name"] != lost.name, "{row}");
            Ok(())
        })?;
        if !is_protected {
            self.exists = self.subject.is_fleet();
            self.restore(false)?;
        }
        lost.power_on()?;
        self.sites.recover()?;
        self.compare()
    }

    /// Waits until the standby has a copy that was taken after this call, and so has each write.
    fn await_current_copy(&self) -> Result<()> {
        let began = std::time::Instant::now();
        self.sites.mesh.until("the standby has a current copy", LONG, |_| {
            let (waited, protection) = (began.elapsed(), self.row()["protection"].take());
            let is_current = protection["copy_age_ms"].as_u64().is_some_and(|age| u128::from(age) < waited.as_millis());
            ensure!(protection["protected"] == true && is_current, "{protection}");
            Ok(())
        })
    }
}
