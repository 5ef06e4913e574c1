//! Fills the empty slot of a fleet: fetches its volumes first, and does without a turn while cut off.

use std::sync::Arc;
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_daemon_core::admission::Way;
use godwit_daemon_core::lifecycle::updates::attributes::refused;
use godwit_daemon_core::snapshot::vacancies::SlotVolumes;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::refusal::Refusal;
use godwit_protocol::ImageId;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::fleet::Slot;
use godwit_protocol::record::fleet::FleetChange;

use super::spec::FleetSpec;
use super::{Fleets, Setback};

const REFILL_POLL: Duration = Duration::from_millis(100);

/// Whether a slot is empty, and no replica's, for which sites bid.
pub(super) fn is_bound_vacancy(fleet: &Fleet, slot: &Slot) -> bool {
    !matches!(slot, Slot::Replica(_)) && fleet.members_in(slot).next().is_none()
}

impl Fleets {
    pub(super) async fn claim_vacancy(
        self: &Arc<Self>,
        fleet: &Fleet,
        slot: Slot,
        revision: u32,
    ) -> Result<(), Setback> {
        if self.event_loop.core(|core| core.is_cut_off()).await? {
            return Box::pin(self.fill_alone(fleet, &slot, revision)).await;
        }
        self.room_for(fleet, revision, &self.fleet_spec(fleet, revision).await?.deploy, false).await?;
        self.fetch_slot_volumes(fleet, &slot, revision).await?;
        Ok(self.event_loop.append(FleetChange::Claim(slot, revision).of(fleet.id)).await.map(drop)?)
    }

    /// Moves the volumes that a slot's member is to get, and that other sites keep, to this site.
    pub(super) async fn fetch_slot_volumes(
        self: &Arc<Self>,
        fleet: &Fleet,
        slot: &Slot,
        revision: u32,
    ) -> Result<(), Setback> {
        let (state, me) = (self.context.ledger.borrow().clone(), self.context.me);
        let cannot = || Setback::of("the site cannot fetch the member's volumes");
        let wanted = SlotVolumes::of(&state, fleet, slot, revision).to_fetch(&me, |_| true).map_err(cannot())?;
        for kept in wanted {
            let (tenant, name) = (fleet.home().tenant.clone(), kept.name().to_owned());
            let moving = Arc::clone(&self.volumes).move_volume(tenant, (kept.entry.site, me), name, Caller::local());
            Box::pin(moving).await.map_err(cannot())?;
        }
        Ok(())
    }

    /// A replica's site is known only in its turn. It does not wait for volumes that this site cannot fetch.
    async fn fetch_replicas_volumes(
        self: &Arc<Self>,
        fleet: &Fleet,
        slot: &Slot,
        revision: u32,
    ) -> Result<(), Setback> {
        let (context, state) = (&self.context, self.context.ledger.borrow().clone());
        let obstacle = SlotVolumes::of(&state, fleet, slot, revision)
            .to_fetch(&context.me, |keeper| context.net.is_reachable(keeper))
            .err();
        let Some(problem) = obstacle else { return self.fetch_slot_volumes(fleet, slot, revision).await };
        context.alert(
            format!("{} starts without its earlier data: {}", slot.name(fleet.name.as_str()), problem.error),
            "if it needs that data, restore its backup with `--replace`".to_owned(),
        );
        Ok(())
    }

    /// Creates this site's own member as a pending change. A site that lacks the wanted revision takes the last one that it has.
    async fn fill_alone(self: &Arc<Self>, fleet: &Fleet, slot: &Slot, wanted: u32) -> Result<(), Setback> {
        let attributes = self.slot_attributes(fleet, slot, wanted)?;
        if let Some(what) = self.event_loop.core(move |core| core.obstacle_to_member(&attributes)).await? {
            let problem = ApiProblem::new(Kind::Conflict, format!("{what} needs the ledger"));
            return Err(Setback::of("the site is cut off, and this member needs the ledger")(problem));
        }
        let mut revision = wanted;
        let prepared = loop {
            let earlier = fleet.revisions.iter().rfind(|its| its.number < revision && its.failure.is_none());
            match (self.prepare_fleet(fleet, revision).await, earlier) {
                (Err(Setback { obstacle: Some(_), .. }), Some(earlier)) => revision = earlier.number,
                (prepared, _) => break prepared?,
            }
        };
        self.create_member(fleet, (slot, revision), prepared).await
    }

    pub(super) async fn create_member(
        self: &Arc<Self>,
        fleet: &Fleet,
        (slot, revision): (&Slot, u32),
        (spec, way, image): (FleetSpec, Way, ImageId),
    ) -> Result<(), Setback> {
        // A restore may have begun since the claim.
        while self.is_slot_held(fleet.id, slot) {
            tokio::time::sleep(REFILL_POLL).await;
        }
        self.room_for(fleet, revision, &spec.deploy, false).await?;
        if matches!(slot, Slot::Replica(_)) {
            self.fetch_replicas_volumes(fleet, slot, revision).await?;
        }
        let created = async {
            let deploy = self.deployments.fit_to_host(spec.member(slot)).await?;
            self.lifecycle.deploy_member(deploy, way, image, self.slot_attributes(fleet, slot, revision)?).await
        };
        created.await.map(drop).map_err(Setback::of("the site cannot start the container"))
    }

    /// The attributes of a slot's member, by the fleet's present definition.
    pub(super) fn slot_attributes(&self, fleet: &Fleet, slot: &Slot, revision: u32) -> Result<Attributes, ApiProblem> {
        self.fleet(&fleet.id)?.member_attributes(slot, revision).ok_or_else(|| refused(&Refusal::RevisionTooLarge))
    }
}
