//! Diagnoses a site's problems for `godwit health`, each with a remedy.

use std::collections::BTreeMap;
use std::sync::Arc;

use godwit_api::caller::Caller;
use godwit_api::error::ApiProblem;
use godwit_api::view::{DrainReport, HealthView, Problem, ProblemSeverity, ProblemView, ValidatorsView};
use godwit_config::storage::layout::ENGINE;
use godwit_containers::containers::port_book::PortOps;
use godwit_containers::containers::recently_evicted;
use godwit_containers::engine::docker::Exposure;
use godwit_containers::traits::LifecycleOps;
use godwit_containers::{Check, ListedContainer, State};
use godwit_daemon_core::activity::Activity;
use godwit_daemon_core::advice;
use godwit_daemon_core::findings::common;
use godwit_daemon_core::gossip::SETTLED;
use godwit_daemon_core::history::History;
use godwit_daemon_core::problem::{UNAWARE, UNAWARE_REMEDY, in_time};
use godwit_daemon_core::replica::ABSTAINS;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_ledger::state::Auction;
use godwit_net::{ALONE_PROBLEM, ALONE_REMEDY};
use godwit_options::clock::now;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{ContainerId, Millis, SiteId};
use tokio::task::spawn_blocking;

use super::{Parts, Reads};

/// Time without a tick after which the event loop is reported as hung.
const HANGS: Millis = Millis(5_000);

impl Reads {
    /// Builds the health report.
    pub(super) async fn health(self) -> Result<HealthView, ApiProblem> {
        let (mut health, snapshot, states) = self.examine().await?;
        let (failing, notes) = snapshot.judge_failures(&self.parts.context, &self.parts.states.table(), &states);
        health.problems.extend(failing.into_iter().chain(self.waiting_proposals()));
        health.notes.splice(..0, notes);
        health.healthy = health.problems.is_empty();
        Ok(health)
    }

    /// Diagnoses the site, without failed containers and proposals. Also returns the snapshot and the engine's container states.
    /// The snapshot is taken again after the engine has answered, because the ledger may have advanced.
    pub(super) async fn examine(
        &self,
    ) -> Result<(HealthView, Arc<Snapshot>, BTreeMap<ContainerId, State>), ApiProblem> {
        let before = self.snapshots.latest().await?;
        let retention = Arc::clone(&self.parts.context.retention);
        let (checked, listed) = (Arc::clone(&self.parts.context.runtime), Arc::clone(&self.parts.context.runtime));
        // These take a container out of the engine for a moment.
        let is_exchanged = |id: &ContainerId| {
            let exchanges = [Activity::Update, Activity::Restore, Activity::Registration];
            exchanges.into_iter().any(|activity| self.parts.context.claims.has(id, activity))
        };
        // A container counts as absent only if this site owned it, outside any handoff, before the engine was asked.
        let mut at_rest = Vec::from_iter(before.state.containers_of(&before.me).map(|(id, _)| *id));
        at_rest.retain(|id| before.is_awake && before.is_at_rest(id) && !is_exchanged(id));
        let (checks, found, room) = tokio::join!(
            in_time(async move { checked.checks().await }),
            in_time(async move { listed.list().await }),
            in_time(spawn_blocking(move || retention.notes()))
        );
        let (mut states, mut guest_pods, mut paused) = (BTreeMap::new(), Vec::new(), Vec::new());
        if let Some(Ok(found)) = found {
            guest_pods = before.judge_guest_pods(&self.parts.context, &found);
            let is_paused = |one: &&ListedContainer| one.is_paused && at_rest.contains(&one.spec.deploy.container);
            paused.extend(found.iter().filter(is_paused).map(|one| (one.spec.deploy.container, one.engine_id.clone())));
            states.extend(at_rest.into_iter().filter(|id| !is_exchanged(id)).map(|id| (id, State::Absent)));
            states.extend(found.into_iter().map(|found| (found.spec.deploy.container, found.state)));
        }
        let filling = room.and_then(Result::ok).unwrap_or_default();
        let snapshot = self.snapshots.latest().await?;
        let mut health = self.parts.diagnose(&snapshot, checks, &states, filling);
        health.notes.extend(guest_pods);
        for (id, engine_id) in paused.into_iter().filter(|(id, _)| snapshot.is_at_rest(id)) {
            let problem = format!("{} was paused in its engine, and not by Godwit", snapshot.history.container(&id));
            let remedy = Some(format!("unpause it there, under Docker with `docker unpause {engine_id:.12}`"));
            if snapshot.is_operators(&id) { &mut health.problems } else { &mut health.notes }
                .push(Problem { problem, remedy });
        }
        health.notes.extend(snapshot.draining.then(|| Problem {
            problem: "this site is draining, and accepts no containers".to_owned(),
            remedy: Some("see `godwit drain --status`; `godwit drain --off` ends the drain".to_owned()),
        }));
        if snapshot.draining
            && let Some(Ok(connections)) =
                in_time(godwit_daemon_core::lifecycle::drain::dependent_connections(&self.parts.context)).await
        {
            health.notes.extend(DrainReport { on: true, connections, ..DrainReport::default() }.connections_problem());
        }
        Ok((health, snapshot, states))
    }

    fn waiting_proposals(&self) -> impl Iterator<Item = Problem> {
        self.parts.governance.proposals().into_iter().filter(|one| one.can_decide).map(|one| {
            let id = one.proposal.short();
            Problem {
                problem: format!("a proposal of {} waits for this site: {}", one.proposer_name, one.what),
                remedy: Some(format!("run `godwit member approve {id}`, or `godwit member reject {id}`")),
            }
        })
    }

    /// Lists the failures of the caller's containers and, unless it is a tenant's user, this site's health.
    pub(super) async fn problems(self, caller: Caller) -> Result<Vec<ProblemView>, ApiProblem> {
        let sees_site = caller.tenant.is_none();
        let failures =
            self.run(&self.from_memory, move |snapshot, parts| snapshot.failures(&caller, &parts.states.table()));
        let mut all = failures.await?;
        if sees_site {
            let (HealthView { mut problems, notes, .. }, ..) = self.examine().await?;
            problems.extend(self.waiting_proposals());
            for (severity, found) in [(ProblemSeverity::Error, problems), (ProblemSeverity::Warning, notes)] {
                let view = |Problem { problem, remedy }| ProblemView { problem, remedy, severity, container: None };
                all.extend(found.into_iter().map(view));
            }
        }
        all.sort_by_key(|one| one.severity);
        Ok(all)
    }
}

impl Parts {
    /// Collects the site's problems and notes. `checks` are the host checks, or `None` if they timed out; `states` are
    /// the engine's container states; `filling` has an archive's notes.
    fn diagnose(
        &self,
        snapshot: &Snapshot,
        checks: Option<Vec<Check>>,
        states: &BTreeMap<ContainerId, State>,
        filling: Vec<Problem>,
    ) -> HealthView {
        let state = &snapshot.state;
        let is_settled = now().since(self.context.started) > SETTLED;
        let is_away = |site: &SiteId| is_settled && !snapshot.is_heard(site);
        let mut problems: Vec<Problem> = state
            .members()
            .filter(|member| state.is_suspended(&member.site))
            .map(|member| Problem {
                problem: format!("{} is suspended for equivocation", member.name),
                remedy: Some(advice::suspended(state, &member.site, member.name.as_str())),
            })
            .collect();
        let has_ended = |auction: &Auction| matches!(states.get(&auction.body.container), Some(State::Ended { .. }));
        problems.extend(state.offers().filter(|(offer, _)| state.is_reclaimable(offer)).filter_map(|(_, auction)| {
            stranded(auction, &snapshot.me, has_ended(auction), is_away, &snapshot.history)
        }));
        let remedy = "check the container engine's log and the machine's load";
        let checks = checks.unwrap_or_else(|| vec![Check::new("engine", false, "no answer", remedy)]);
        let needs_engine = state.member(&snapshot.me).is_none_or(|me| me.role != Role::Observer);
        problems.extend(checks.into_iter().filter(|check| !check.ok && needs_engine).map(|check| {
            let problem = format!("{}: {}", check.name, check.found);
            Problem { problem, remedy: Some(check.remedy) }
        }));
        let names = |is_so: fn(&State) -> bool| -> Vec<String> {
            let so = states.iter().filter(|(id, state)| is_so(state) && snapshot.is_at_rest(id));
            so.map(|(id, _)| snapshot.history.container(id)).collect()
        };
        let absent = names(|state| *state == State::Absent);
        problems.extend(common("the engine no longer has", &absent, "to deploy them again, first run: godwit rm"));
        problems.extend(super::standing::no_member(snapshot, &self.context.config.data_dir));
        problems.extend(snapshot.too_old());
        problems.extend(snapshot.standing.held.iter().map(|id| held(&snapshot.history.container(id))));
        problems.extend(snapshot.judge_constraints(self.context.mandate().as_ref()));
        let defaults = godwit_daemon_core::constraints::with_defaults(&self.context, &Default::default());
        problems.extend(defaults.err().map(|bad| Problem { problem: bad.error, remedy: bad.remedy }));
        let (exited, supervised) = snapshot.judge_containers(&self.states.table(), states);
        let (unprotected, leftovers) = snapshot.judge_protection(&self.states.table());
        problems.extend(exited.into_iter().chain(unprotected));
        problems.extend(snapshot.judge_ports(&self.context.runtime.booked_ports()));
        problems.extend(self.names.problem());
        problems.extend(godwit_containers::missed_change().map(|path| Problem {
            problem: format!("the kernel did not report a change of {}, so a copy may have lacked it", path.display()),
            remedy: Some("this site now scans all files; report it with `uname -r`, and back up again".to_owned()),
        }));
        problems.extend(self.context.runtime.firewall().problems().into_iter().map(|problem| Problem {
            problem: format!("a firewall rule or route of Godwit's is missing: {problem}"),
            remedy: Some("the site keeps trying to restore it; `godwit doctor` checks nft and iptables".to_owned()),
        }));
        let unrelayed = self.context.runtime.firewall().relay().map(|relay| relay.problems()).unwrap_or_default();
        problems.extend(unrelayed.into_iter().map(|problem| Problem {
            problem,
            remedy: Some("if another program has the port (`ss -6tulpn`), stop it; the site keeps trying".to_owned()),
        }));
        problems.extend(self.context.outdated_pods.lock().values().cloned());
        problems.extend(godwit_daemon_core::lan::problems(&self.context, state));
        let (twins, former_twins) = godwit_daemon_core::identity::twins(&self.context);
        problems.extend(twins);
        let (closed, excluded) = snapshot.judge_entry_ports(&self.states.table());
        problems.extend(closed.into_iter().chain(self.lan_names.problems()));
        let (reserve, mut guests) = self.context.disk.health();
        problems.extend(reserve);
        guests.extend(recently_evicted(&self.context.config.data_dir.join(ENGINE)).into_iter().map(|name| Problem {
            problem: format!("a copy of {name} was ended here, and its last files are set aside"),
            remedy: Some("see `godwit aside list`. This is shown for a day".to_owned()),
        }));
        let (unfilled, elsewhere) = snapshot.judge_fleets(&self.states.table());
        problems.extend(unfilled);
        guests.extend(elsewhere);
        let (failing, backups) = snapshot.judge_backups(&self.states.table());
        problems.extend(failing);
        let name = |container: &ContainerId| snapshot.history.container(container);
        let hooks = self.context.runtime.failing_hooks().into_iter().map(|(id, why)| {
            let remedy = format!("the site keeps trying; `godwit update {} --after-move` changes the hook", name(&id));
            (id, format!("{}: {why}", name(&id)), Some(remedy))
        });
        let losses = self.context.sleepers().losses().into_iter().map(|(id, why)| {
            let remedy = "it has its files. This is shown for a day, or until it is stopped or removed".to_owned();
            (id, format!("{} has lost its memory in its sleep: {why}", name(&id)), Some(remedy))
        });
        let (sleepers, mut troubles) = (self.context.sleepers(), self.context.sleep_troubles.lock().clone());
        troubles.extend(sleepers.all().iter().filter_map(|sleep| {
            let stuck = sleepers.stuck(&sleep.leader())?;
            Some((sleep.leader(), (format!("does not wake: {}", stuck.reason), Some(stuck.remedy()))))
        }));
        let troubles = troubles.into_iter().map(|(id, (what, remedy))| (id, format!("{} {what}", name(&id)), remedy));
        let exposed = |part: Exposure| {
            part.all(&self.context.config.run_dir).into_iter().filter(|(id, _)| states.contains_key(id))
        };
        let unsheltered = exposed(Exposure::Files).map(|(id, why)| {
            let remedy =
                "free space, or mount Docker's disk at its data directory and not inside it; run no prune until then";
            (id, format!("Docker's prunes can delete the files of {}: {why}", name(&id)), Some(remedy.to_owned()))
        });
        let unmirrored = exposed(Exposure::Mirror).map(|(id, why)| {
            let remedy = "free space, and include `godwit` of Docker's data directory in that backup until then";
            (id, format!("a backup of Docker's volumes lacks those of {}: {why}", name(&id)), Some(remedy.to_owned()))
        });
        let uncopied = exposed(Exposure::Image).map(|(id, why)| Problem {
            problem: format!("after `docker image prune --all`, {} may lack its image: {why}", name(&id)),
            remedy: Some("free space with `godwit image prune`, or keep the image's archive".to_owned()),
        });
        for (container, problem, remedy) in hooks.chain(losses).chain(troubles).chain(unsheltered).chain(unmirrored) {
            if snapshot.is_operators(&container) { &mut problems } else { &mut guests }
                .push(Problem { problem, remedy });
        }
        let (no_archive, few_archives) = self.context.retention.judge_mesh(state, snapshot.is_archive);
        problems.extend(no_archive.filter(|_| snapshot.is_awake && is_settled));
        let (disputed, clocks) = snapshot.judge_clocks(&self.context.mesh_clock.differences());
        problems.extend(disputed);
        let (standing, pending) = snapshot.judge_standing(now());
        problems.splice(..0, standing);
        // A connection outlasts a cut by half a minute, and a banned site's is of no use.
        let is_up = |site: &SiteId| {
            self.context.net.is_reachable(site) && (!snapshot.standing.is_cut_off || snapshot.is_heard(site))
        };
        let validators = snapshot.validators(is_up);
        let (problem, notes) = judge(&validators, advice::tolerate_a_loss(state));
        problems.extend(problem);
        let (dead, absent) = if is_settled { snapshot.judge_absences(now()) } else { Default::default() };
        problems.extend(dead);
        if validators.margin < 0 {
            problems.extend(snapshot.uncommitted_arrivals(states));
        }
        let stalled = now().since(snapshot.observed.at);
        if stalled.0 > HANGS.0 * u64::from(godwit_os::deadline::scale()) {
            let remedy = Some("check the data directory's disk and the machine's load".to_owned());
            problems
                .push(Problem { problem: format!("the event loop has not run for {} s", stalled.0 / 1000), remedy });
        }
        if self.context.net.reach().is_alone() {
            problems.push(Problem { problem: ALONE_PROBLEM.to_owned(), remedy: Some(ALONE_REMEDY.to_owned()) });
        }
        if !snapshot.is_awake {
            problems.push(Problem { problem: UNAWARE.to_owned(), remedy: Some(UNAWARE_REMEDY.to_owned()) });
        }
        if snapshot.abstains {
            problems.push(Problem {
                problem: ABSTAINS.to_owned(),
                remedy: Some(
                    "if records wait and no block is committed, too few validators vote: bring them back, or see \
                     `godwit recover --help`"
                        .to_owned(),
                ),
            });
        }
        let notes = supervised
            .into_iter()
            .chain(pending)
            .chain(uncopied)
            .chain(
                self.context.keepers.failing().into_iter().map(|it| Problem { problem: it.error, remedy: it.remedy }),
            )
            .chain(godwit_config::storage::damage::notes(&self.context.config.data_dir))
            .chain(godwit_containers::systemd::watchdog::is_missing().then(|| Problem {
                problem: "this site's unit allows no watchdog, so systemd does not restart it if it hangs".to_owned(),
                remedy: Some(
                    "add `NotifyAccess=main` to [Service] by `systemctl edit godwit`, and restart the site".to_owned(),
                ),
            }))
            .chain(leftovers)
            .chain(snapshot.judge_agreements(&self.context))
            .chain(snapshot.judge_followers(&self.context))
            .chain(absent)
            .chain(snapshot.judge_releases(&self.gateway.client_rules()))
            .chain(snapshot.abstention_notes())
            .chain(snapshot.judge_ephemeral_sites(is_away))
            .chain(godwit_space::health_note(&self.context.config.data_dir))
            .chain(filling)
            .chain(few_archives)
            .chain(snapshot.judge_jobs(&self.context))
            .chain(snapshot.judge_reboots(now()))
            .chain(guests)
            .chain(clocks)
            .chain(backups)
            .chain(former_twins)
            .chain(excluded)
            .chain(notes)
            .collect();
        HealthView {
            healthy: problems.is_empty(),
            problems,
            notes,
            validators: Some(validators),
            backups: snapshot.backup_ages(&self.states.table()),
        }
    }
}

/// Derives a problem and notes from the number of validators that may still fail without losing the quorum.
fn judge(validators: &ValidatorsView, how_to_grow: &str) -> (Option<Problem>, Vec<Problem>) {
    let ValidatorsView { total, up, needed, margin, .. } = *validators;
    let tell = |problem: String, remedy: &str| Problem { problem, remedy: Some(remedy.to_owned()) };
    let down = |consequence: &str| {
        let problem =
            format!("{up} of {total} validators can vote: {consequence} (down: {})", validators.down.join(", "));
        tell(problem, "check those sites and the network to them")
    };
    let (problem, mut notes) = match margin {
        _ if up == total => (None, Vec::new()),
        ..0 => {
            let remedy =
                "check those sites and the network to them; if they are lost for good, see `godwit recover --help`";
            (Some(Problem { remedy: Some(remedy.to_owned()), ..down("the ledger has no quorum") }), Vec::new())
        }
        0 => (Some(down("no margin is left, and one more failure stops the ledger")), Vec::new()),
        _ => (None, vec![down(&format!("{margin} more may fail"))]),
    };
    if validators.should_promote {
        notes.push(tell(
            format!("the mesh should have four validators, and has {total}"),
            "godwit member promote --auto",
        ));
    } else if total > 1 && needed == total {
        notes.push(tell(format!("the ledger stops if any of its {total} validators fails"), how_to_grow));
    }
    (problem, notes)
}

/// Reports a container in an offer whose journal entries this site has lost.
fn held(name: &str) -> Problem {
    Problem {
        problem: format!("{name} stays as it is, because this site has lost its journal during the container's offer"),
        remedy: Some(format!(
            "wait until the offer ends; if it was on its way here and stays frozen, or has arrived: godwit reclaim propose {name} --force"
        )),
    }
}

/// Reports a handoff of this site that is stuck where only a reclaim ends it: the other site is away, or the container exited.
fn stranded(
    auction: &Auction,
    me: &SiteId,
    has_ended: bool,
    is_away: impl Fn(&SiteId) -> bool,
    names: &History,
) -> Option<Problem> {
    let target = auction.winner()?;
    let (container, source) = (names.container(&auction.body.container), names.site(&auction.source));
    let (problem, remedy) = if auction.source == *me && is_away(&target) {
        let (target, has) = (names.site(&target), if auction.receiver().is_some() { "has" } else { "may have" });
        (
            format!("{target} {has} taken {container} over and does not answer"),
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

#[cfg(test)]
mod tests {
    use godwit_ledger::quorum::Quorum;
    use godwit_ledger::testing::{Mesh, site};

    use super::*;

    #[test]
    fn a_validator_that_is_down_is_a_problem_only_without_a_margin() {
        let judged = |total: usize, up: usize| {
            let (needed, down) = (Quorum::above_two_thirds(total).needed(), vec!["faro".to_owned(); total - up]);
            let margin = i64::try_from(up).unwrap() - i64::try_from(needed).unwrap();
            let (problem, notes) =
                judge(&ValidatorsView { total, up, needed, margin, down, should_promote: false }, "");
            (problem.map(|problem| problem.problem).unwrap_or_default(), notes.len())
        };
        assert_eq!([judged(1, 1), judged(4, 4)], [(String::new(), 0), (String::new(), 0)]);
        assert!(judged(4, 3).0.contains("no margin is left") && judged(4, 3).0.contains("faro"));
        assert!(judged(4, 2).0.contains("no quorum"));
        assert_eq!([judged(7, 6), judged(3, 3)], [(String::new(), 1), (String::new(), 1)]);
    }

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
    fn containers_with_one_problem_are_named_with_one_command_for_all() {
        let names = ["cam", "redis"].map(str::to_owned);
        let told = common("the engine no longer has", &names, "godwit rm").unwrap();
        assert_eq!(told.problem, "the engine no longer has: cam, redis");
        assert_eq!(told.remedy.as_deref(), Some("godwit rm cam redis"));
        assert_eq!(common("stopped", &[], "godwit start"), None);
    }
}
