//! Keeps the specifications of earlier revisions for rollbacks, as `revisions/ID.NUMBER` in the data directory.
//!
//! The site that orders an update and the site that makes it each keep the revision that it replaces. The files do not travel
//! with the container, so a later owner learns no earlier secret.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{Operation, Target};
use godwit_config::storage::layout::REVISIONS;
use godwit_containers::Spec;
use godwit_containers::containers::UpdateOps;
use godwit_daemon_core::keeper::{Next, Outcome, changes};
use godwit_daemon_core::problem::{engine, stopping, unsaved};
use godwit_ledger::refusal::Refusal;
use godwit_ledger::state::State;
use godwit_os::file::WriteOptions;
use godwit_protocol::{ContainerId, SiteId};

use super::{Revisions, refused, stored};

/// The least time between two prunes that blocks cause.
const PRUNE_EVERY: Duration = Duration::from_secs(60);

/// The pause while no quorum confirms that this site's ledger is current.
const IN_DOUBT: Duration = Duration::from_secs(5);

impl Revisions {
    fn archive_file(&self, container: ContainerId, number: u32) -> PathBuf {
        self.context.config.data_dir.join(REVISIONS).join(format!("{container}.{number}"))
    }

    pub(super) async fn archive(&self, container: ContainerId, number: u32, spec: Spec) -> Result<(), ApiProblem> {
        let file = self.archive_file(container, number);
        if file.exists() {
            return Ok(());
        }
        let write = move || {
            file.parent()
                .map_or(Ok(()), |directory| DirBuilder::new().recursive(true).mode(0o700).create(directory))?;
            godwit_os::file::write(&file, spec.to_json().map_err(io::Error::other)?, WriteOptions::DURABLE.mode(0o600))
        };
        tokio::task::spawn_blocking(write).await.map_err(|_| stopping())?.map_err(unsaved)
    }

    pub(super) fn archived(&self, container: ContainerId, number: u32) -> Option<Spec> {
        Spec::from_json(&fs::read_to_string(self.archive_file(container, number)).ok()?).ok()
    }

    pub fn prune_archive(self: Arc<Self>) {
        let keeper = self.context.keepers.define("revisions", "delete the specifications of old revisions");
        keeper
            .woken_by(changes(&self.context.ledger))
            .paced(PRUNE_EVERY)
            .spawn(self, |this| Box::pin(this.delete_unlisted()));
    }

    /// Removes the specifications that the ledger's histories no longer list.
    async fn delete_unlisted(&self) -> Outcome {
        let mut outcome = Ok(Next::Idle);
        let entries = fs::read_dir(self.context.config.data_dir.join(REVISIONS)).into_iter().flatten().flatten();
        for path in entries.map(|entry| entry.path()).collect::<Vec<_>>() {
            let parsed =
                || Some((path.file_stem()?.to_str()?.parse().ok()?, path.extension()?.to_str()?.parse().ok()?));
            let Some((id, number)) = parsed() else { continue };
            if stored(&self.context.ledger.borrow(), &id, number).is_some() {
                continue;
            }
            let is_gone = self
                .event_loop
                .core(move |core| core.is_named(&id).is_some() && stored(core.ledger.state(), &id, number).is_none());
            if !is_gone.await? {
                outcome = outcome.and(Ok(Next::After(IN_DOUBT)));
            } else if let Err(error) = fs::remove_file(&path) {
                outcome = Err(ApiProblem::new(Kind::Failed, format!("{}: {error}", path.display())));
            }
        }
        outcome
    }

    /// The present or an earlier specification, for a site that may revise the container.
    pub async fn specification(
        &self,
        container: ContainerId,
        number: Option<u32>,
        sender: SiteId,
    ) -> Result<Spec, ApiProblem> {
        let before = self.context.ledger.borrow().clone();
        // A member's owner revises it for its fleet.
        if sender != self.context.me || before.fleet_of(&container).is_none() {
            before.check_reviser(&sender, &container).map_err(|why| refused(&why))?;
        }
        if let Some(number) = number {
            return self.archived(container, number).ok_or_else(|| absent(number));
        }
        self.event_loop.core(move |core| core.check_owned(&container)).await??;
        let spec = self.context.runtime.stored_spec(container).await.map_err(engine);
        let is_settled = before.trial(&container).is_none()
            && before.last_revision(&container) == self.context.ledger.borrow().last_revision(&container);
        if is_settled { spec } else { Err(refused(&Refusal::StaleRevision)) }
    }

    /// An earlier specification: from this site, another of its operator's, or else the container's owner.
    pub(super) async fn find_archived(
        &self,
        state: &State,
        container: ContainerId,
        number: u32,
        caller: &Caller,
    ) -> Result<Spec, ApiProblem> {
        let (me, owner) = (self.context.me, state.container(&container).map(|known| known.owner));
        let is_kin =
            |site: &SiteId| state.operator_of(site).is_some_and(|its| Some(its) == self.context.own_operator());
        let kin: Vec<_> = self.likely_keepers(state, &container).into_iter().filter(is_kin).collect();
        for site in [me].into_iter().chain(kin).chain(owner) {
            let question = Operation::Specification(container, Some(number));
            if let Ok(spec) = self.remote.ask(Target::Site(site), caller, question).await {
                return Ok(spec);
            }
        }
        Err(absent(number))
    }

    /// The other sites that may keep a container's revisions: those that have signed one, and the connected ones before them.
    pub(super) fn likely_keepers(&self, state: &State, container: &ContainerId) -> Vec<SiteId> {
        let signers: Vec<_> = state.revisions(container).iter().filter_map(|revision| revision.by).collect();
        let rank = |site: &SiteId| (!self.context.net.is_reachable(site), !signers.contains(site));
        let is_far = |site: &SiteId| !self.context.net.is_connected(site) && !signers.contains(site);
        let mut sites: Vec<_> = state.members().map(|member| member.site).collect();
        sites.retain(|site| *site != self.context.me && !is_far(site));
        sites.sort_by_cached_key(rank);
        sites
    }
}

fn absent(number: u32) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("no site that answers keeps the specification of revision {number}"))
        .remedy("start the site that `godwit history` names for the next revision, or give the old values to `godwit update`")
}
