//! Applies `CopyStatus`, by which an owner says whether a standby has all acknowledged writes.
//!
//! Invariant: the status does not change while another site's own copy could still replace the owner's. A new owner therefore
//! acknowledges nothing before its recovery or its handoff has ended.

use godwit_protocol::record::failover::{CopyStatus, Currency};
use godwit_protocol::{ContainerId, Epoch, Event, SiteId};

use super::Work;
use crate::refusal::Refusal;
use crate::state::{InStep, Standby};

impl Work {
    pub(super) fn check_copy_status(&self, author: &SiteId, status: &CopyStatus) -> Result<(), Refusal> {
        let id = &status.container;
        self.owned(author, id)?;
        self.check_epoch(id, status.epoch)?;
        self.state.check_may_seek(id)?;
        if self.state.in_step(id).map(|entry| entry.since) != status.follows || !self.state.keeps_writes(id) {
            return Err(Refusal::StatusOvertaken);
        }
        let has_standby = match status.currency {
            Currency::Stale => true,
            Currency::StillInStep => self.state.standby_in_step(id).is_some(),
            Currency::InStep { term } => self.state.standby(id).is_some_and(|standby| standby.term == term),
        };
        if has_standby { Ok(()) } else { Err(Refusal::StaleCheckpoint) }
    }

    /// Ends a move to the standby that was in step: the source, which has all the files, is the standby in step now. Only a checkpoint
    /// that it signs from now on counts, because none has the new term.
    pub(super) fn swap_roles(&mut self, id: ContainerId, source: SiteId) {
        let known = self.state.container(&id).expect("its move has just ended");
        let was_standby = self.state.in_step(&id).is_some_and(|entry| entry.standby == Some(known.owner));
        if !was_standby || self.state.standby(&id).is_some() || !self.may_have(&id, &source) {
            return;
        }
        let (term, former_owners) = (self.height(), vec![(Epoch(known.epoch.0 - 1), source)]);
        self.change_protected(&id).standby = Some(Standby { site: source, term, former_owners });
        self.confirm(id, term);
        let entry = self.state.extensions.failover.in_step.modify(&id).expect("it was just read");
        (entry.standby, entry.since) = (Some(source), term);
        self.events.push(Event::StandbyAppointed { container: id, standby: source });
    }

    pub(super) fn copy_status(&mut self, status: &CopyStatus) {
        let CopyStatus { container, epoch, process, .. } = *status;
        let standby = match status.currency {
            Currency::Stale => None,
            Currency::StillInStep => self.state.standby_in_step(&container),
            Currency::InStep { term } => {
                self.confirm(container, term);
                self.state.standby(&container).map(|standby| standby.site)
            }
        };
        let entry = InStep { standby, since: self.height(), epoch, process };
        self.state.extensions.failover.in_step.insert(container, entry);
    }
}
