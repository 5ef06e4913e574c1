//! Keeps a fleet's lasting settings through a rollback, and a member's own protection through a rollout.

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::lasting::{LastingSettings, Source};
use godwit_ledger::fleet::{Fleet, FleetRevision};
use godwit_ledger::state::State;
use godwit_options::BackupSchedule;
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::record::revision::RevisionOutcome;
use godwit_protocol::{ContainerId, Hash};

use super::define::Drafted;
use super::{Fleets, revision};
use crate::revisions::changes::Changes;

impl Fleets {
    /// Whether a member has its protection from the fleet's revision that it ran before, and not from a command of its own.
    pub(super) async fn has_fleets_protection(&self, fleet: &Fleet, member: ContainerId) -> bool {
        let state = self.context.ledger.borrow().clone();
        if state.protected(&member).is_none() || !fleet.revisions.iter().any(|its| its.release.is_unique) {
            return false;
        }
        let before =
            state.revisions(&member).into_iter().filter(|its| its.outcome == RevisionOutcome::Kept).nth_back(1);
        let Some(slot) = before.and_then(|its| its.attributes.get::<FleetSlot>()) else { return false };
        self.fleet_spec(fleet, slot.revision).await.is_ok_and(|spec| !spec.deploy.on_site_loss.is_wait())
    }

    /// An earlier specification with the present protection and schedule of backups; none if its stored revision is to be used.
    pub(super) async fn draft_rollback(
        &self,
        state: &State,
        fleet: &Fleet,
        to: Option<u32>,
        notes: &mut Vec<String>,
    ) -> Result<Option<Drafted>, ApiProblem> {
        let (target, earlier) = (fleet.target(), revision(fleet, rollback_target(fleet, to)?)?);
        let may_have_any =
            |its: &FleetRevision| its.release.is_unique || its.release.attributes.has::<BackupSchedule>();
        if !may_have_any(target) && !may_have_any(earlier) {
            return Ok(None);
        }
        // A new revision would give this site's authority to what a revoked site or another operator key has defined.
        let is_trusted =
            self.context.has_operator_of(&earlier.home) && !earlier.home.mandate.iter().any(|its| state.is_void(its));
        let Some(present) = self.fleet_spec(fleet, target.number).await.ok().filter(|_| is_trusted) else {
            notes.push(format!(
                "the protection and the backup schedule of {} cannot be carried over, and end unless revision {} has them: \
                 `godwit update` sets them again",
                fleet.name, earlier.number
            ));
            return Ok(None);
        };
        let mut spec = self.fleet_spec(fleet, earlier.number).await?;
        let stored = spec.deploy.clone();
        notes.extend(LastingSettings::of(&present.deploy).carry(&mut spec.deploy, Source::Past).kept);
        spec.salt = Hash(rand::random());
        let image = earlier.release.image.id;
        let changes = Some(Changes::between(&present.deploy, &spec.deploy, image != target.release.image.id));
        Ok((spec.deploy != stored).then_some(Drafted { spec, image, changes }))
    }
}

pub(super) fn rollback_target(fleet: &Fleet, to: Option<u32>) -> Result<u32, ApiProblem> {
    let earlier = || {
        fleet
            .revisions
            .iter()
            .rfind(|its| its.number < fleet.rollout.target && its.failure.is_none())
            .map(|its| its.number)
    };
    let number = to.or(fleet.rollout.fallback).or_else(earlier).ok_or_else(|| {
        ApiProblem::new(Kind::Conflict, "the fleet has no earlier revision").remedy("choose one with `--to`")
    })?;
    revision(fleet, number).map(|_| number)
}
