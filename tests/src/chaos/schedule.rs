//! Draws the schedule from a seed. Each episode starts moves or a drain at a site, and a fault there or at the moves'
//! target while they are under way. Faults often outlast the start of the next episode.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::SITES;
use crate::chance::Chance;

/// The time from one episode to the next.
const EPISODE_MS: (u64, u64) = (8_000, 16_000);

/// The time from a move's request to the fault: about the length of a handoff.
const FAULT_AFTER_MS: (u64, u64) = (200, 3_000);

/// The length of a fault or a drain: some end within a lease of 6 s, and most outlast a takeover.
const LASTS_MS: (u64, u64) = (3_000, 20_000);

/// The length of a cut with a reboot: the site boots, listens for 15 s, and runs its containers alone for a while.
const ALONE_MS: u64 = 30_000;

/// One episode in so many drains its site, so two drains never overlap.
const DRAIN_EVERY: usize = 3;

/// The kinds of faults. Each is drawn once before any is drawn again.
const KINDS: usize = 7;

/// An operator's command or a fault, at one site.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Migrates two containers, chosen by `pick`, and prefers the site `to`. The site's own containers come first.
    Move {
        to: usize,
        pick: usize,
    },
    Drain,
    KillDaemon,
    KillEngine,
    KillHost,
    /// Cuts the site off from all sites and from the backbone.
    Isolate,
    /// Cuts the site's links to these sites.
    Cut(Vec<usize>),
    PruneImages,
    FillDisk,
    /// Cuts the site off, kills its host, and boots it while the cut lasts.
    RebootCutOff,
}

/// An action with its time, counted from the start of the schedule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub at_ms: u64,
    pub lasts_ms: u64,
    /// The site's number, from 1.
    pub site: usize,
    pub action: Action,
}

impl Step {
    /// Whether the step may keep a site from working or from being reached. Moves, drains and pruning must not.
    pub fn disrupts(&self, site: usize) -> bool {
        match &self.action {
            Action::Move { .. } | Action::Drain | Action::PruneImages => false,
            Action::Cut(peers) => self.site == site || peers.contains(&site),
            _ => self.site == site,
        }
    }

    pub fn kills_host(&self) -> bool {
        matches!(self.action, Action::KillHost | Action::RebootCutOff)
    }

    pub fn is_fault(&self) -> bool {
        !matches!(self.action, Action::Move { .. } | Action::Drain)
    }

    /// The action in words, without its times.
    pub fn what(&self) -> String {
        let site = self.site;
        match &self.action {
            Action::Move { to, .. } => format!("move containers from s{site} to s{to}"),
            Action::Drain => format!("drain s{site}"),
            Action::KillDaemon => format!("kill the daemon of s{site}"),
            Action::KillEngine => format!("kill the engine of s{site}"),
            Action::KillHost => format!("kill the host s{site}"),
            Action::RebootCutOff => format!("cut s{site} from all, and reboot it"),
            Action::Isolate => format!("cut s{site} from all"),
            Action::Cut(peers) => {
                let peers: Vec<String> = peers.iter().map(|peer| format!("s{peer}")).collect();
                format!("cut s{site} from {}", peers.join(" and "))
            }
            Action::PruneImages => format!("prune the images of s{site}"),
            Action::FillDisk => format!("fill the disk of s{site}"),
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8}  {}", seconds(self.at_ms), self.what())?;
        if self.lasts_ms > 0 { write!(f, " for {}", seconds(self.lasts_ms)) } else { Ok(()) }
    }
}

/// Milliseconds as seconds with one decimal.
pub fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

/// The steps in the order of their starts. All end within `length_ms`, and a site has one fault at a time.
pub fn draw(seed: u64, length_ms: u64) -> Vec<Step> {
    let (mut chance, mut steps, mut kinds) = (Chance::new(seed), Vec::<Step>::new(), Vec::new());
    let mut at_ms = 0;
    for episode in 1.. {
        let fault_ms = at_ms + between(&mut chance, FAULT_AFTER_MS);
        if fault_ms + LASTS_MS.0 > length_ms {
            break;
        }
        let mut sites = chance.shuffled((1..=SITES).collect());
        let is_busy = |step: &Step| step.is_fault() && step.at_ms + step.lasts_ms >= at_ms;
        sites.sort_by_key(|site| steps.iter().any(|step| step.site == *site && is_busy(step)));
        let (source, target) = (sites[0], sites[1]);
        let lasts_ms = |chance: &mut Chance| between(chance, LASTS_MS).min(length_ms - fault_ms);
        steps.push(match episode % DRAIN_EVERY {
            0 => Step { at_ms, lasts_ms: lasts_ms(&mut chance), site: source, action: Action::Drain },
            _ => Step { at_ms, lasts_ms: 0, site: source, action: Action::Move { to: target, pick: chance.index(60) } },
        });

        if kinds.is_empty() {
            kinds = chance.shuffled((0..KINDS).collect());
        }
        let site = sites.remove(chance.index(2));
        let action = fault(kinds.pop().unwrap_or_default(), &sites[..=chance.index(2)]);
        let lasts_ms = if action == Action::PruneImages { 0 } else { lasts_ms(&mut chance) };
        let is_reboots_turn = steps.iter().filter(|step| step.kills_host()).count() % 2 == 0;
        let (action, lasts_ms) = match action {
            Action::KillHost if is_reboots_turn => (Action::RebootCutOff, ALONE_MS.min(length_ms - fault_ms)),
            action => (action, lasts_ms),
        };
        steps.push(Step { at_ms: fault_ms, lasts_ms, site, action });
        at_ms += between(&mut chance, EPISODE_MS);
    }
    steps
}

fn fault(kind: usize, peers: &[usize]) -> Action {
    let all: [Action; KINDS] = [
        Action::KillDaemon,
        Action::KillEngine,
        Action::KillHost,
        Action::Isolate,
        Action::Cut(peers.to_vec()),
        Action::PruneImages,
        Action::FillDisk,
    ];
    all[kind].clone()
}

pub fn between(chance: &mut Chance, (least, most): (u64, u64)) -> u64 {
    least + chance.index(usize::try_from(most - least).unwrap_or(usize::MAX)) as u64
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;
    use std::mem::discriminant;

    use super::*;

    #[test]
    fn a_seed_repeats_its_schedule() {
        assert_eq!(draw(7, 600_000), draw(7, 600_000));
        assert_ne!(draw(7, 600_000), draw(8, 600_000));
    }

    #[test]
    fn two_minutes_hold_every_action_and_no_site_has_two_faults_at_once() {
        for seed in 0..500 {
            let steps = draw(seed, 120_000);
            let kinds: HashSet<_> = steps.iter().map(|step| discriminant(&step.action)).collect();
            assert!(kinds.len() >= KINDS + 2 && kinds.contains(&discriminant(&Action::RebootCutOff)), "seed {seed}");
            assert!(steps.is_sorted_by_key(|step| step.at_ms), "seed {seed}");
            assert!(steps.iter().all(|step| step.at_ms + step.lasts_ms <= 120_000), "seed {seed}");
            for site in 1..=SITES {
                let faults: Vec<_> = steps.iter().filter(|step| step.is_fault() && step.site == site).collect();
                assert!(faults.windows(2).all(|two| two[0].at_ms + two[0].lasts_ms < two[1].at_ms), "seed {seed}");
            }
        }
    }
}
