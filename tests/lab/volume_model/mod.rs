//! Random commands and faults on real sites, against a model: a volume has every acknowledged write, or the command was refused.
//!
//! `GODWIT_VOLUME_SEEDS=FIRST..END` selects other seeds. They share a lab, and each has its own names.

pub mod sites;
mod subject;

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use godwit_tests::chance::Chance;
use godwit_tests::wait::LONG;

use sites::{Fault, SITES, Sites};
use subject::{Action, Subject};

const STEPS: usize = 10;

/// The latest instant of a fault in its step. Most commands take about that long.
const FAULT_WITHIN: Duration = Duration::from_millis(1_200);

/// For each kind of command, how many have succeeded and how many were given.
type Tally = BTreeMap<Action, (usize, usize)>;

#[test]
fn a_volume_has_every_acknowledged_write_or_the_command_was_refused() -> Result<()> {
    let (mut sites, mut tally) = (Sites::new()?, Tally::new());
    sites.each_seed("GODWIT_VOLUME_SEEDS", "0..2", |sites, seed| {
        Run { sites, tally: &mut tally, chance: Chance::new(seed) }.all(seed)
    })?;
    eprintln!("succeeded and given: {tally:?}");
    ensure!(tally.values().all(|(done, given)| *done > 0 || *given < 8), "one kind of command was always refused");
    let (writes, _) = tally.remove(&Action::Write).unwrap_or_default();
    let (done, given) = tally.values().fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1));
    ensure!(done * 3 > given && writes * 8 > given, "only {done} of {given} commands and {writes} writes succeeded");
    Ok(())
}

struct Run<'a> {
    sites: &'a mut Sites,
    tally: &'a mut Tally,
    chance: Chance,
}

impl Run<'_> {
    fn all(mut self, seed: u64) -> Result<()> {
        let mut subjects = [Subject::container(seed), Subject::service(seed)];
        // All sites know the volumes before the first cut. Two sites that are apart could else each make one of a name.
        for subject in &mut subjects {
            let site = self.site();
            self.sites.run(site, &subject.creation(self.chance.index(3) == 0, true))?;
            self.probe(subject, site)?;
        }
        self.sites.recover()?;
        for _ in 0..STEPS {
            let subject = &mut subjects[self.chance.index(2)];
            self.step(subject)?;
        }
        self.sites.recover()?;
        subjects.iter_mut().try_for_each(|subject| self.probe(subject, 1))?;
        self.sites.remove_containers()?;
        subjects.iter().try_for_each(|subject| self.read_and_delete(subject))
    }

    fn site(&mut self) -> usize {
        1 + self.chance.index(SITES)
    }

    fn step(&mut self, subject: &mut Subject) -> Result<()> {
        // Each step has its own generator, so that an outcome changes no later step's draws.
        let mut chance = Chance::new(self.chance.index(usize::MAX) as u64);
        let asked = self.site();
        let step = subject.next_step(self.sites, asked, &mut chance);
        let victim = [step.keeper, step.keeper, step.target, step.at][chance.index(4)];
        let was_cut = self.sites.is_cut();
        let fault = match chance.index(10) {
            0 | 1 => Some(Fault::Kill(victim)),
            2 if !was_cut => Some(Fault::Cut(victim)),
            _ => None,
        };
        let fault = fault.map(|fault| (fault, chance.below(FAULT_WITHIN)));
        let is_done = self.sites.run_with_fault(step.at, &step.script, fault)?;
        self.count(step.action, is_done);
        // Half of the cuts last through the next step.
        let stays_cut = !was_cut && chance.index(2) == 0;
        if matches!(step.action, Action::Drain | Action::Leave) || self.sites.is_cut() && !stays_cut {
            self.sites.recover()?;
        }
        self.probe(subject, step.at)
    }

    fn count(&mut self, action: Action, is_done: bool) {
        let (done, given) = self.tally.entry(action).or_default();
        (*done, *given) = (*done + usize::from(is_done), *given + 1);
    }

    /// Compares what the container sees with the model, and mostly writes too.
    fn probe(&mut self, subject: &mut Subject, site: usize) -> Result<()> {
        let writes = self.chance.index(5) > 0;
        let is_done = subject.probe(self.sites, site, writes)?;
        if writes {
            self.count(Action::Write, is_done);
        }
        Ok(())
    }

    /// With all faults healed, a new container must get the volume.
    fn read_and_delete(&self, subject: &Subject) -> Result<()> {
        let (sites, volume) = (&*self.sites, &subject.volume);
        let deployment = crate::alone::deploy("reader", &format!("-v {volume}:/d"));
        sites.mesh.until("the volume's last move has ended", LONG, |_| sites.run(1, &deployment))?;
        subject.check(&sites.run(1, &format!("godwit exec reader -- sh -ec '{}'", sites::READ))?)?;
        sites.run(1, &format!("godwit rm --force reader; godwit volume rm {volume}")).map(drop)
    }
}
