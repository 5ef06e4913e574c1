//! The problems of a site that is cut off, of its pending changes, and of recoveries.

use godwit_api::view::Problem;
use godwit_ledger::pending::renamed_volume;
use godwit_ledger::replica::Unfollowed;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::quorum_recovery::LastRecovery;
use godwit_protocol::{ContainerId, Time};

use super::tell;
use crate::gate;
use crate::lifecycle::jobs::is_job;
use crate::problem::future_lead;
use crate::replica::{Clash, Outcome};
use crate::snapshot::Snapshot;

impl Snapshot {
    /// The problems and the notes.
    pub fn judge_standing(&self, now: Time) -> (Vec<Problem>, Vec<Problem>) {
        let mut problems: Vec<Problem> =
            self.judge_quorum_recovery().into_iter().chain(self.judge_block_time(now)).collect();
        problems.extend(self.standing.clashes.iter().map(clash));
        let waits =
            self.standing.waits.iter().filter(|(id, _)| self.is_own(id) && !self.observed.usage.contains_key(id));
        problems.extend(waits.map(|(id, awaited)| {
            let name = self.history.container(id);
            let event = if is_job(&self.state, id) { "has a run due" } else { "was stopped by a reboot" };
            tell(format!("{name} {event}, and waits for {awaited}"), "it starts by itself then")
        }));
        problems.extend(self.state.in_doubt().map(|(id, site)| {
            let (name, site) = (self.history.container(&id), self.history.site(&site));
            tell(
                format!(
                    "{name} is frozen: it was changing sites, and may run at {site}, which took no part in the recovery"
                ),
                format!("make sure that it does not run at {site}, then: godwit reclaim propose {name}"),
            )
        }));
        problems.extend(self.judge_volumes());
        problems
            .extend(gate::check(&self.state).err().map(|shut| Problem { problem: shut.error, remedy: shut.remedy }));
        (problems, self.pending_note().into_iter().chain(self.stranded_notes()).collect())
    }

    pub fn is_own(&self, id: &ContainerId) -> bool {
        self.state.container(id).is_some_and(|known| known.owner == self.me)
    }

    fn pending_note(&self) -> Option<Problem> {
        let names: Vec<String> = self.standing.pending.keys().map(|id| self.history.container(id)).collect();
        let remedy = match &self.standing.objection {
            Some(why) => format!("the site keeps submitting them; the ledger's last answer: {why}"),
            None => "the site submits them once it hears a quorum; until then these containers do not move".to_owned(),
        };
        (!names.is_empty())
            .then(|| tell(format!("the ledger does not have the changes of: {}", names.join(", ")), remedy))
    }

    /// A note for each banned site that still owns containers.
    fn stranded_notes(&self) -> impl Iterator<Item = Problem> {
        self.state.banned().filter(|site| self.state.container_count_of(site) > 0).map(|site| {
            let (name, count) = (self.history.site(&site), self.state.container_count_of(&site));
            tell(
                format!("{name} was lost in a recovery, with {count} container(s)"),
                format!(
                    "`godwit abandon {name}` gives them up; with `--restart`, those that another site has deployed start anew there"
                ),
            )
        })
    }

    fn judge_block_time(&self, now: Time) -> Option<Problem> {
        let lead = future_lead(&self.state, now)?;
        let remedy = if self.state.rules() < MeshChange::SetTimeBack.since_rules() {
            "check this machine's clock; if it is right, wait until that time, and then run `godwit upgrade`"
        } else {
            "check this machine's clock; if it is right, run `godwit mesh set-time-back`"
        };
        Some(tell(
            format!("the last block is dated {} s in the future, so records expire before it", lead.0 / 1000),
            remedy,
        ))
    }

    fn judge_quorum_recovery(&self) -> Option<Problem> {
        const AFRESH: &str = "to use this machine again, stop godwit, run `godwit teardown`, move its key and data away, and \
             `godwit join` under another `--name`";
        if let Some((at, is_accepted)) = self.standing.ban {
            let problem = format!(
                "this site is shut out: the recovery in block {} has declared it lost, and banned its key",
                at.height
            );
            return Some(if is_accepted {
                tell(problem + "; it keeps its containers stopped", AFRESH)
            } else {
                let remedy = format!(
                    "the mesh learns of nothing that happens here, and its containers may run elsewhere too; \
                     `godwit recover --accept {}` stops them; {AFRESH}",
                    at.block
                );
                tell(problem, remedy)
            });
        }
        if let Some(plan) = self.standing.pledged {
            return Some(tell(
                format!("this site takes part in the recovery {}, which has not ended", plan.short()),
                "run `godwit recover` again where it began, or `godwit recover --cancel` here",
            ));
        }
        match self.standing.unfollowed {
            Some(Unfollowed::Unaccepted(at)) => Some(tell(
                format!("this site does not follow the ledger: {at}"),
                format!(
                    "ask the operator who ran `godwit recover` for that hash, then: godwit recover --accept {}",
                    at.block
                ),
            )),
            Some(Unfollowed::QuorumHeard(at)) => Some(tell(
                format!(
                    "this site does not follow the recovery in block {}: it hears a quorum of the former validators",
                    at.height
                ),
                "the mesh has split: switch off the validators that the recovery has declared lost",
            )),
            _ => self.judge_fork(),
        }
    }

    /// Reports a member whose ledger has a recovery at a height at which this site has another block. An announcement proves nothing,
    /// so only those of validators and of the operator's own sites count.
    fn judge_fork(&self) -> Option<Problem> {
        let own = self.state.last_recovery();
        let is_other = |its: &LastRecovery| {
            its.height <= self.state.height() && own.is_none_or(|own| own.height <= its.height && own != *its)
        };
        let (site, its) = self
            .observed
            .sites
            .iter()
            .filter(|(site, peer)| {
                peer.announces && (self.state.validators().contains(*site) || !self.is_foreign_site(site))
            })
            .find_map(|(site, peer)| Some((site, peer.attributes.as_ref()?.get().filter(is_other)?)))?;
        Some(tell(
            format!(
                "{} follows a recovery in block {}, and this site has another block there",
                self.history.site(site),
                its.height
            ),
            format!(
                "if that recovery is the right one: run `godwit recover --accept {}`, stop this site, run `godwit rebuild`, and \
                 start it",
                its.plan
            ),
        ))
    }
}

fn clash(Clash { name, outcome, container, .. }: &Clash) -> Problem {
    const SHOWN: &str = "this is shown for a day";
    match outcome {
        Outcome::Renamed(new) => tell(
            format!("the name `{name}` was taken while this site was cut off, so its container is called {new}"),
            format!(
                "its clients now reach the other container by that name: tell them, or remove one of the two containers; {SHOWN}"
            ),
        ),
        Outcome::VolumeRenamed(volume) => tell(
            format!(
                "the volume name `{volume}` was taken while this site was cut off, so {name} is restarted with its data as `{}`",
                renamed_volume(volume, container)
            ),
            format!("use that name when you update it or deploy it again; {SHOWN}"),
        ),
        Outcome::Readdressed(address) => tell(
            format!("the address of {name} was taken while this site was cut off, so it is restarted with {address}"),
            format!("tell the clients that use its address in place of its name; {SHOWN}"),
        ),
        Outcome::Refused(why) | Outcome::Stopped { why, files: None } => tell(
            format!(
                "{name} is stopped: the ledger has refused a change that this site made while it was cut off: {why}"
            ),
            format!("nothing of it is deleted; remove it if `godwit ps` lists it, and deploy it again; {SHOWN}"),
        ),
        Outcome::Stopped { why, files: Some(files) } => tell(
            format!(
                "{name} is stopped: the ledger has refused a change that this site made while it was cut off: {why}"
            ),
            format!(
                "its files and volumes are in {}: deploy it again, copy in what you need with `godwit cp`, and delete them",
                files.display()
            ),
        ),
    }
}
