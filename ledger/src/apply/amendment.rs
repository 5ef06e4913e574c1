//! Applies `Amendment`: a change of the whole mesh that the validators have approved.

use std::sync::Arc;

use godwit_protocol::record::amendment::{Amendment, MeshChange};
use godwit_protocol::version::{VOLUME_RULES, supports};
use godwit_protocol::{Event, RecordId, SiteId};

use super::{Turn, Work};
use crate::refusal::Refusal;
use crate::state::State;

impl State {
    /// Checks that a change could be made now, if the validators approved it.
    ///
    /// # Errors
    /// The precondition that it misses.
    pub fn check_mesh_change(&self, change: &MeshChange) -> Result<(), Refusal> {
        let rules = self.rules();
        match change {
            MeshChange::Upgrade { rules: to } if *to <= rules => Err(Refusal::NoUpgrade { rules }),
            MeshChange::Upgrade { rules: to } if !supports(*to) => Err(Refusal::UnknownRules(*to)),
            MeshChange::Upgrade { .. } => Ok(()),
            _ if rules < change.since_rules() => Err(Refusal::NeedsRules { needed: change.since_rules(), rules }),
            MeshChange::Seats(seating) => self.check_seating(seating),
            MeshChange::SetTimeBack => Ok(()),
            MeshChange::Reclaim { container } if self.in_doubt().any(|(id, _)| id == *container) => Ok(()),
            MeshChange::Reclaim { .. } => Err(Refusal::NotInDoubt),
            MeshChange::Abandon { site, restart }
                if self.abandoned(*site, *restart).is_empty() && self.stale_at(site).is_empty() =>
            {
                Err(Refusal::NoChange)
            }
            MeshChange::Abandon { .. } => Ok(()),
            MeshChange::Parameters(settings) => {
                let changed = self.parameters().changed_under(rules, settings).map_err(Refusal::Parameter)?;
                if changed == *self.parameters() { Err(Refusal::NoChange) } else { Ok(()) }
            }
        }
    }
}

impl Work {
    pub(super) fn check_amendment(&self, author: &SiteId, amendment: &Amendment) -> Result<(), Refusal> {
        let proposal = &amendment.proposal;
        self.check_turn(author, proposal.epoch)?;
        // Approvals come first, so that only the validators can make a site report that it is too old.
        self.check_approvals(&amendment.approvals, |approval| approval.body == *proposal)?;
        if let MeshChange::Seats(_) = proposal.change {
            self.state.check_seat_allowance(self.at)?;
        }
        self.state.check_mesh_change(&proposal.change)
    }

    pub(super) fn amendment(&mut self, record: RecordId, amendment: &Amendment) {
        self.turn = Some(Turn::Amendment(record, amendment.proposal.change.clone()));
    }

    /// Puts a change into force, at the end of its block.
    pub(super) fn amend(&mut self, record: RecordId, change: MeshChange) {
        let epoch = self.state.membership_epoch;
        match &change {
            MeshChange::Seats(seating) => self.seat(seating),
            MeshChange::SetTimeBack => self.set_time_back(),
            MeshChange::Reclaim { container } => self.reclaim_in_doubt(container),
            MeshChange::Upgrade { rules } => {
                self.drop_unchecked_groups();
                if !self.state.records_volumes() && *rules >= VOLUME_RULES {
                    self.await_declarations();
                }
                let was_trusting = !self.state.distrusts_strangers();
                self.state.extensions.rules = *rules;
                if was_trusting {
                    self.note_revoked_keepers();
                }
            }
            MeshChange::Abandon { site, restart } => self.abandon(record, *site, *restart),
            MeshChange::Parameters(settings) => {
                let extensions = &mut self.state.extensions;
                extensions.parameters = Arc::new(extensions.parameters.changed(settings).expect("it was checked"));
            }
        }
        self.state.membership_epoch = epoch.saturating_add(1);
        self.events.push(Event::Amended { change });
    }
}
