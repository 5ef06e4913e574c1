//! Diagnoses a site's problems for `godwit health`, each with a remedy.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use godwit_ledger::block::is_quorum;
use godwit_ledger::state::Auction;
use godwit_net::{ALONE_PROBLEM, ALONE_REMEDY};
use godwit_protocol::{ContainerId, Millis, SiteId};
use tokio::task::spawn_blocking;

use super::{UNAWARE_REMEDY, in_time};
use crate::api::request::Reply;
use crate::api::view::{HealthView, Problem};
use crate::clock::now;
use crate::daemon::committed::suspended_remedy;
use crate::daemon::history::History;
use crate::daemon::replica::{ABSTAINS, UNAWARE};
use crate::daemon::{Host, LoopCommand};
use crate::runtime::disk::free_bytes;
use crate::runtime::{Check, State};

/// Whoever lives gossips every ten seconds at least: by then a site that has just started has heard him.
const SETTLED: Millis = Millis(15_000);

impl Host {
    /// Asks the engine, then the loop again: the ledger may have moved on meanwhile.
    pub(in crate::daemon) fn health(&self, reply: Reply<HealthView>) {
        let (runtime, commands) = (Arc::clone(&self.context.runtime), self.context.commands.clone());
        let (states, config) = (self.states(), &self.context.config);
        let archive = config.retain.is_none().then(|| config.data_dir.join(crate::storage::layout::LEDGER));
        let room = spawn_blocking(move || room(&archive?));
        tokio::spawn(async move {
            let checks = in_time(async move { runtime.checks().await });
            let (checks, states, room) = tokio::join!(checks, states, in_time(room));
            let filling = room.and_then(Result::ok).flatten().and_then(|(ledger, free)| filling(ledger, free));
            drop(commands.send(LoopCommand::Health(checks, states, filling, reply)));
        });
    }

    /// All that is wrong, by what was found of the engine, if that was found in time, and by what it has; with what
    /// there is to tell of the disk.
    pub(in crate::daemon) fn diagnose(
        &self,
        checks: Option<Vec<Check>>,
        states: &BTreeMap<ContainerId, State>,
        filling: Option<Problem>,
    ) -> HealthView {
        let state = self.ledger.state();
        let mut problems: Vec<Problem> = state
            .members()
            .filter(|member| state.is_suspended(&member.site))
            .map(|member| Problem {
                problem: format!("{} is suspended for equivocation", member.name),
                remedy: Some(suspended_remedy(member.name.as_str())),
            })
            .collect();
        let has_ended = |auction: &Auction| matches!(states.get(&auction.body.container), Some(State::Ended { .. }));
        problems.extend(state.offers().filter_map(|(_, auction)| {
            stranded(auction, &self.me, has_ended(auction), |site| self.is_away(site), &self.history)
        }));
        let remedy = "check the container engine's log and the machine's load";
        let checks = checks.unwrap_or_else(|| vec![Check::new("engine", false, "no answer", remedy)]);
        problems.extend(checks.into_iter().filter(|check| !check.ok).map(|check| {
            let problem = format!("{}: {}", check.name, check.found);
            Problem { problem, remedy: Some(check.remedy) }
        }));
        let names = |is_so: fn(&State) -> bool| -> Vec<String> {
            let so = states.iter().filter(|(id, state)| is_so(state) && self.is_ours_and_at_rest(id).is_ok());
            so.map(|(id, _)| self.history.container(id)).collect()
        };
        let absent = names(|state| *state == State::Absent);
        problems.extend(common("the engine no longer has", &absent, "to deploy them again, first run: godwit rm"));
        problems.extend(self.too_old());
        let (present, total) = self.present();
        if !is_quorum(present, total) {
            problems.push(Problem {
                problem: format!("{present} of {total} validators are connected: the ledger has no quorum"),
                remedy: Some("check the other sites and the network between them".to_owned()),
            });
        }
        if self.net.reach().is_alone() {
            problems.push(Problem { problem: ALONE_PROBLEM.to_owned(), remedy: Some(ALONE_REMEDY.to_owned()) });
        }
        if !self.site.is_awake() {
            problems.push(Problem { problem: UNAWARE.to_owned(), remedy: Some(UNAWARE_REMEDY.to_owned()) });
        }
        if self.ledger.abstains() {
            problems.push(Problem {
                problem: ABSTAINS.to_owned(),
                remedy: Some(
                    "if records wait and no block is committed, too few validators vote: bring them back, or have this \
                     site's key replaced by the key of a new member"
                        .to_owned(),
                ),
            });
        }
        // Their operator may want that.
        let stopped = names(|state| matches!(state, State::Ended { .. }));
        let stopped = common("stopped", &stopped, "to start them with fresh processes: godwit start");
        HealthView { healthy: problems.is_empty(), problems, notes: stopped.into_iter().chain(filling).collect() }
    }

    /// How many of the validators are connected, this site among them; and how many there are.
    pub(in crate::daemon) fn present(&self) -> (usize, usize) {
        let validators = self.ledger.state().validators();
        let present = validators.iter().filter(|site| **site == self.me || self.net.is_connected(site)).count();
        (present, validators.len())
    }

    /// Whether a site does not answer. A connection to one that was cut off stays open for half a minute.
    pub(in crate::daemon) fn is_away(&self, site: &SiteId) -> bool {
        let now = now();
        now.since(self.started) > SETTLED && self.site.heard(now).all(|(heard, _)| heard != site)
    }
}

/// What keeps a container that was taken over from getting all that it still lacks, as one of its two sites sees it.
fn stranded(
    auction: &Auction,
    me: &SiteId,
    has_ended: bool,
    is_away: impl Fn(&SiteId) -> bool,
    names: &History,
) -> Option<Problem> {
    let target = auction.receiver()?;
    let (container, source) = (names.container(&auction.body.container), names.site(&auction.source));
    let (problem, remedy) = if auction.source == *me && is_away(&target) {
        let target = names.site(&target);
        (
            format!("{target} has taken {container} over and does not answer"),
            format!("bring {target} back; if it is gone for good: godwit reclaim propose {container}"),
        )
    } else if target == *me && is_away(&auction.source) {
        (
            format!("{container} may stall: part of its memory is at {source}, which does not answer"),
            format!(
                "bring {source} back; if it is gone for good, so is that memory: godwit stop {container}, then \
                 remove it and deploy it again"
            ),
        )
    } else if target == *me && has_ended {
        (
            format!("{container} exited here before post-copy finished; {source} still has the frozen copy"),
            format!(
                "if this persists, resume it there: godwit reclaim propose {container} --force; what it did \
                 here is lost"
            ),
        )
    } else {
        return None;
    };
    Some(Problem { problem, remedy: Some(remedy) })
}

/// What the ledger takes of its disk, and what is free there.
fn room(ledger: &Path) -> Option<(u64, u64)> {
    let files = std::fs::read_dir(ledger).ok()?.flatten().filter_map(|file| file.metadata().ok());
    Some((files.map(|file| file.len()).sum(), free_bytes(ledger).ok()?))
}

/// A ledger of which all is kept fills every disk one day, and those of all sites at about the same time.
fn filling(ledger: u64, free: u64) -> Option<Problem> {
    (free < ledger).then(|| Problem {
        problem: format!("the ledger uses {} MB of its disk, and {} MB are free", ledger >> 20, free >> 20),
        remedy: Some("keep fewer blocks (`retain`, docs/catching-up.md), or use a larger disk".to_owned()),
    })
}

/// What some containers have in common, and the command that is for all of them.
fn common(problem: &str, names: &[String], remedy: &str) -> Option<Problem> {
    (!names.is_empty()).then(|| Problem {
        problem: format!("{problem}: {}", names.join(", ")),
        remedy: Some(format!("{remedy} {}", names.join(" "))),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use godwit_ledger::testing::{Mesh, site};

    #[test]
    fn a_container_that_has_ended_without_all_of_its_memory_is_told_of_with_the_way_back() {
        let mut mesh = Mesh::new();
        let offer = mesh.received(1);
        let remedy = |me: u8, has_ended: bool, away: Option<u8>| {
            let (auction, names) = (mesh.state.offer(&offer).unwrap(), History::default());
            let told = stranded(auction, &site(me), has_ended, |one| away.map(site) == Some(*one), &names);
            told.and_then(|problem| problem.remedy).unwrap_or_default()
        };
        assert!(remedy(1, true, None).contains("godwit reclaim propose"));
        assert!(remedy(1, true, Some(0)).contains("godwit stop"), "its source may be gone for good");
        assert!(remedy(0, true, Some(1)).contains("godwit reclaim propose"));
        assert!([remedy(1, false, None), remedy(0, true, None)].iter().all(String::is_empty), "all is well");
    }

    #[test]
    fn whoever_keeps_all_blocks_is_told_to_keep_fewer_before_the_disk_is_full() {
        let told = filling(30 << 30, 20 << 30).unwrap();
        assert!(told.remedy.is_some_and(|remedy| remedy.contains("`retain`")));
        assert_eq!(filling(10 << 30, 40 << 30), None);
    }

    #[test]
    fn containers_with_one_problem_are_named_with_one_command_for_all() {
        let names = ["cam", "redis"].map(str::to_owned);
        let told = common("the engine no longer has", &names, "godwit rm").unwrap();
        assert_eq!(told.problem, "the engine no longer has: cam, redis");
        assert_eq!(told.remedy.as_deref(), Some("godwit rm cam redis"));
        assert_eq!(common("stopped", &[], "godwit start"), None);
    }
}
