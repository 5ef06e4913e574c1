//! The findings of `godwit health` about members that do not answer.

use godwit_api::view::Problem;
use godwit_ledger::ephemeral::Removal;
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{SiteId, Time};

use super::tell;
use crate::advice;
use crate::snapshot::Snapshot;

/// The most absent sites that are named as problems, and as notes. A site that is cut off misses all others.
const NAMED_MAX: usize = 10;

impl Snapshot {
    /// Returns problems for the dead sites that concern this operator, and notes for absences that are planned or another's.
    pub fn judge_absences(&self, now: Time) -> (Vec<Problem>, Vec<Problem>) {
        let (mut problems, mut notes) = (Vec::new(), Vec::new());
        for member in self.state.members().filter(|member| self.is_silent(&member.site)) {
            let Member { site, name, .. } = member;
            let is_ephemeral = self.state.is_ephemeral(site);
            if self.state.reboot_turn(now) == Some(*site) {
                notes.push(tell(format!("{name} is rebooting in its turn"), "see `godwit reboot --status`"));
            } else if self.strands_containers(site) {
                problems.push(tell(
                    format!("{name} does not answer, so the state of its containers is unknown"),
                    format!("check its power, network and service; if it is gone for good: godwit abandon {name}"),
                ));
            } else if !is_ephemeral && !self.may_be_suspended(member) {
                let is_ours = self.state.operator_of(site).is_none() || !self.is_foreign_site(site);
                // An observer serves nothing, and `godwit follow` connects only while it runs.
                let list = if is_ours && member.role != Role::Observer { &mut problems } else { &mut notes };
                let removal = advice::remove(&self.state, site, name.as_str());
                list.push(tell(
                    format!("{name} does not answer"),
                    format!("check its power, network and service; if it is gone for good: {removal}"),
                ));
            }
        }
        (abridged(problems), abridged(notes))
    }

    /// Whether neither a capacity nor an announcement of a site has arrived lately. An observer has no capacity.
    fn is_silent(&self, site: &SiteId) -> bool {
        !self.is_heard(site) && self.observed.sites.get(site).is_some_and(|peer| !peer.announces)
    }

    /// Whether a site owns containers of this operator. The members of every-site fleets end with an ephemeral site.
    fn strands_containers(&self, site: &SiteId) -> bool {
        (!self.state.is_ephemeral(site) || matches!(Removal::of(&self.state, site), Removal::Owns(_)))
            && self.state.containers_of(site).any(|(id, _)| self.home(id).is_none_or(|home| !self.is_foreign(&home)))
    }

    /// Whether a site may have suspended its machine to save power. After its own restart this site has not heard who sleeps.
    fn may_be_suspended(&self, member: &Member) -> bool {
        let may_sleep = || member.role == Role::Member && self.state.strategy().policy.placement().sleeps();
        let traits = self.observed.sites.get(&member.site).and_then(|peer| peer.traits);
        traits.map_or_else(may_sleep, |traits| traits.asleep)
    }
}

fn abridged(mut found: Vec<Problem>) -> Vec<Problem> {
    if found.len() > NAMED_MAX {
        let more = found.drain(NAMED_MAX..).count();
        found.push(tell(format!("{more} more sites do not answer"), "`godwit sites` lists them"));
    }
    found
}
