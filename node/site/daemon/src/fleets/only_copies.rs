//! Keeps the members that have volumes from ephemeral sites and from sites without commands, unless the fleet names the site.
//!
//! The ledger lists neither an image's volumes nor any other without a name, so each site finds them out itself.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::Deploy;
use godwit_containers::traits::{ImageOps, LifecycleOps};
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::problem::engine;
use godwit_ledger::fleet::Fleet;
use godwit_ledger::state::State;
use godwit_protocol::fleet::Rule;
use godwit_protocol::site::NamedOnly;
use godwit_protocol::volume::is_read_only_copy;
use godwit_protocol::{ContainerId, ImageId, SiteId};

use super::{Fleets, Setback};

const PACE: Duration = Duration::from_millis(100);

/// Whether each local replica has volumes, at one revision of its fleet.
type Findings = BTreeMap<(ContainerId, u32), bool>;

/// Why a site creates no member of a fleet that has volumes. A fleet of every site has asked for one at each.
pub(super) fn named_only(state: &State, fleet: &Fleet, site: &SiteId) -> Option<NamedOnly> {
    let why = state.caveats(site).against(site, std::slice::from_ref(&fleet.terms.constraints));
    why.filter(|_| fleet.terms.rule != Rule::EverySite)
}

impl Fleets {
    /// Refuses a new member whose volumes this site may not have. The image counts once the site has fetched it.
    pub(super) async fn check_only_copy(&self, fleet: &Fleet, revision: u32, deploy: &Deploy) -> Result<(), Setback> {
        let why = named_only(&self.context.ledger.borrow(), fleet, &self.context.me);
        let Some(why) = why else { return Ok(()) };
        let digest = super::revision(fleet, revision)?.release.digest;
        let image = self.memory.prepared.lock().get(&digest).copied();
        let has_named = deploy.options.named_volumes.keys().any(|name| !is_read_only_copy(name));
        if !has_named && !self.has_unnamed_volumes(&deploy.volumes, image).await? {
            return Ok(());
        }
        let obstacle = match why {
            NamedOnly::Ephemeral => "the member has volumes, and `--sites` does not name this ephemeral site",
            NamedOnly::NoCommands => "the member has volumes, and `--sites` does not name this site without commands",
        };
        let remedy = format!("to allow it, list it with all others: `godwit update {} --sites A,B`", fleet.name);
        Err(Setback::of(obstacle)(ApiProblem::new(Kind::Conflict, obstacle).remedy(remedy)))
    }

    pub(super) async fn has_unnamed_volumes<T: Sync>(
        &self,
        given: &[T],
        image: Option<ImageId>,
    ) -> Result<bool, ApiProblem> {
        match image {
            Some(image) if given.is_empty() => self.context.runtime.image_has_volumes(image).await.map_err(engine),
            _ => Ok(!given.is_empty()),
        }
    }

    /// Starts the keeper that tells the site's state machine which replicas may go to such sites.
    pub(super) fn keep_replica_volumes(self: &Arc<Self>) {
        let keeper = self.context.keepers.define("replica-volumes", "find out which replicas have volumes");
        let keeper = keeper.woken_by(changes(&self.context.ledger)).paced(PACE);
        keeper.spawn((Arc::clone(self), Findings::new()), |(this, found)| Box::pin(this.inspect_replicas(found)));
    }

    async fn inspect_replicas(&self, found: &mut Findings) -> Outcome {
        let (state, me) = (self.context.ledger.borrow().clone(), self.context.me);
        let (before, mut outcome, mut replicas) = (std::mem::take(found), Ok(Next::Idle), Vec::new());
        for fleet in state.fleets().filter(|fleet| matches!(fleet.terms.rule, Rule::Replicas(_))) {
            for (id, member) in fleet.members_at(&state, &me) {
                // In its turn a replica may not have its recorded revision yet, and in a handoff it may not be here yet.
                let is_moving = state.container(&id).is_some_and(|known| known.open.is_some());
                let is_settled = !fleet.turns.contains_key(&member.slot) && !is_moving;
                replicas.extend(state.fleet_revision(&id).map(|revision| ((id, revision), is_settled)));
            }
        }
        let is_needed = !replicas.is_empty() && !state.all_caveats().is_empty();
        for (key, is_settled) in replicas {
            match before.get(&key) {
                Some(has_volumes) => found.extend([(key, *has_volumes)]),
                None if is_needed && is_settled => match self.replica_has_volumes(key.0).await {
                    Ok(has_volumes) => found.extend([(key, has_volumes)]),
                    Err(problem) => outcome = Err(problem),
                },
                None => {}
            }
        }
        if *found != before {
            let without = found.iter().filter(|(_, has_volumes)| !**has_volumes).map(|((id, _), _)| *id).collect();
            self.event_loop.core(move |core| core.site.set_replicas_without_volumes(without)).await?;
        }
        outcome
    }

    async fn replica_has_volumes(&self, replica: ContainerId) -> Result<bool, ApiProblem> {
        let spec = self.context.runtime.inspect(replica).await.map_err(engine)?;
        self.has_unnamed_volumes(&spec.deploy.volumes, Some(spec.image.id)).await
    }
}
