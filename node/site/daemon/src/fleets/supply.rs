//! Fetches a fleet's specification and image from the nearest site that has them, and answers other sites' questions.
//!
//! Invariant: both go only to the sites for which `State::may_read_fleet` holds, and the ledger's digests cover both.

use std::collections::BTreeSet;
use std::env::consts::ARCH;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::operation::{FleetQuestion, Operation, Target};
use godwit_api::view::{Deploy, FleetFailure};
use godwit_containers::containers::UpdateOps;
use godwit_containers::traits::ImageOps;
use godwit_daemon_core::admission::{Principal, Way};
use godwit_daemon_core::disk::GuestDisk;
use godwit_daemon_core::lifecycle::admission::check_site;
use godwit_daemon_core::lifecycle::updates::attributes;
use godwit_daemon_core::problem::{engine, unwelcome};
use godwit_daemon_core::remote::wire::Frame;
use godwit_daemon_core::spec::{Assigned, split};
use godwit_ledger::fleet::{Fleet, FleetRevision};
use godwit_ledger::state::State;
use godwit_options::NEVER_PULL;
use godwit_os::deadline::scaled;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::fleet::Rule;
use godwit_protocol::hosting::Unwelcome;
use godwit_protocol::{FleetId, Hash, ImageId, SiteId};
use tokio::time::{sleep, timeout};

use super::spec::{FleetSpec, SpecStore};
use super::{Fleets, Setback, revision};
use crate::revisions::image::Stream;

/// The most sites that are asked for a specification, an image, or their failures.
const ASKED_MAX: usize = 8;

/// The longest wait for a site's words on its failure. It is below the API's deadline.
const FAILURE_WAIT: Duration = Duration::from_secs(5);

const BLOCK_WAIT: Duration = Duration::from_secs(2);

const HEARTBEAT: Duration = Duration::from_secs(1);

fn absent(what: &str) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("no site that answers has {what}")).remedy(
        "start a site that `godwit fleets NAME` lists as a keeper, apply the file again, or run `godwit rollback`",
    )
}

impl Fleets {
    pub(super) fn spec_store(&self) -> SpecStore {
        SpecStore::in_data_dir(&self.context.config.data_dir)
    }

    /// The other sites that should have a revision and are heard, the nearest first.
    async fn suppliers(&self, fleet: &Fleet, revision: &FleetRevision) -> Result<Vec<SiteId>, ApiProblem> {
        let state = self.context.ledger.borrow().clone();
        let running = fleet.members.keys().filter(|id| state.fleet_revision(id) == Some(revision.number));
        let owners = running.filter_map(|id| Some(state.container(id)?.owner));
        let sites: BTreeSet<_> = owners.chain(revision.keepers.iter().copied()).chain([revision.home.site]).collect();
        let keepers = revision.keepers.clone();
        let nearest = self.event_loop.core(move |core| {
            let me = core.context.me;
            let mut sites = Vec::from_iter(sites.into_iter().filter(|site| *site != me && !core.is_away(site)));
            sites.sort_by_key(|site| core.site.round_trip_us(&me, site).unwrap_or(u32::MAX));
            // A site to which a member has moved has its image, and not the specification.
            sites
                .into_iter()
                .enumerate()
                .filter(|(rank, site)| *rank < ASKED_MAX || keepers.contains(site))
                .map(|(_, site)| site)
                .collect()
        });
        nearest.await
    }

    pub(super) async fn fleet_spec(&self, fleet: &Fleet, number: u32) -> Result<FleetSpec, ApiProblem> {
        let (revision, parse) =
            (revision(fleet, number)?, |text: &str| serde_json::from_str(text).map_err(|bad| ApiProblem::failed(&bad)));
        // Anyone's fleet can name the digest of another's specification.
        let is_its = |text: &String| super::spec::owner(&self.context.ledger.borrow(), text) == Some(fleet.id);
        if let Some(text) = self.spec_store().read(&revision.release.digest).await.filter(is_its) {
            return parse(&text);
        }
        for site in self.suppliers(fleet, revision).await? {
            let question = Operation::Fleet(FleetQuestion::Specification(fleet.id, number));
            if let Ok(text) = self.remote.ask::<String>(Target::Site(site), &Caller::local(), question).await
                && Hash::of(text.as_bytes()) == revision.release.digest
                && is_its(&text)
            {
                self.spec_store().write(text.clone()).await?;
                return parse(&text);
            }
        }
        Err(absent(&format!("the specification of revision {number}")))
    }

    /// Lets backups record the definitions of fleets.
    pub fn lend_fleet_specs(self: &Arc<Self>) {
        let site = Arc::downgrade(self);
        drop(self.backups.fleet_specs.set(Box::new(move |fleet, revision| {
            let site = site.upgrade();
            Box::pin(async move { Some(site?.fleet_spec(&fleet, revision).await.ok()?.deploy) })
        })));
    }

    /// A revision's specification, if this site would run it.
    pub(super) async fn admit_fleet(&self, fleet: &Fleet, number: u32) -> Result<(FleetSpec, Way), Setback> {
        let revision = revision(fleet, number)?;
        let is_trusted =
            self.context.config.restore_from.as_ref().is_none_or(|sites| sites.contains(&revision.home.site));
        if !is_trusted && !self.context.has_operator_of(&revision.home) {
            let problem = ApiProblem::new(Kind::Forbidden, "the setting `restore_from` does not list the fleet's home");
            return Err(Setback::of("the site does not admit it")(problem));
        }
        let (id, attributes, limits) = (fleet.id, Attributes::default().with(&revision.home), revision.release.profile);
        let welcome = self.event_loop.core(move |core| {
            let is_member = |container: &_| core.ledger.state().fleet_of(container).is_some_and(|its| its.id == id);
            core.site.check_guest((&attributes, &limits), is_member)
        });
        welcome.await?.map_err(|why| {
            let obstacle = match why {
                Unwelcome::Budget(_) => {
                    "the budget of its operator at the site has no room for more containers of this size"
                }
                _ => "the site's operator has not run `godwit hosting allow` for the fleet's operator",
            };
            Setback::of(obstacle)(unwelcome(why))
        })?;
        let spec =
            self.fleet_spec(fleet, number).await.map_err(Setback::of("the site cannot get the specification"))?;
        if !self.context.has_operator_of(&revision.home) && !self.is_as_recorded(fleet, revision, &spec.deploy) {
            let problem = ApiProblem::new(Kind::Forbidden, "the fleet's specification has more than its record");
            return Err(Setback::of("the site does not admit it")(problem));
        }
        let (way, deploy) =
            (Way::Deploy(Principal::of_fleet(&revision.home, &revision.release.attributes)), spec.deploy.clone());
        self.event_loop.core(move |core| check_site(core, &deploy)).await??;
        self.context
            .admission()
            .check_new(&way, &spec.deploy)
            .map_err(|why| Setback::of("the site does not admit it")(why.into()))?;
        self.deployments
            .check_machine(&spec.deploy)
            .map_err(Setback::of("the site lacks a path, a device or processors for it"))?;
        Ok((spec, way))
    }

    /// Repeats the checks of the site that has defined a revision. The digest alone proves nothing: that site wrote both.
    fn is_as_recorded(&self, fleet: &Fleet, FleetRevision { release, .. }: &FleetRevision, deploy: &Deploy) -> bool {
        let state = self.context.ledger.borrow().clone();
        // The record has the default mode of the release that defined the fleet.
        let with_mode = Deploy { mode: deploy.mode.or(Some(release.profile.mode)), ..deploy.clone() };
        deploy.fleet_obstacle(!matches!(fleet.terms.rule, Rule::Replicas(_))).is_none()
            && split(with_mode, Assigned::placeholder()).1.profile == release.profile
            && attributes::records(&self.context, &state, &release.attributes, deploy)
    }

    /// As [`Self::admit_fleet`], and gets the image.
    pub(super) async fn prepare_fleet(&self, fleet: &Fleet, number: u32) -> Result<(FleetSpec, Way, ImageId), Setback> {
        let (revision, (spec, way)) = (revision(fleet, number)?, self.admit_fleet(fleet, number).await?);
        let image = self
            .fleet_image(fleet, revision, &spec, &way)
            .await
            .map_err(Setback::of("the site cannot get the image"))?;
        self.context.runtime.image_book.note_use(image, revision.release.image.reference.as_str());
        self.memory.prepared.lock().insert(revision.release.digest, image);
        Ok((spec, way, image))
    }

    async fn fleet_image(
        &self,
        fleet: &Fleet,
        revision: &FleetRevision,
        spec: &FleetSpec,
        way: &Way,
    ) -> Result<ImageId, ApiProblem> {
        let (image, guest) = (revision.release.image.id, self.context.disk.guest_at(Some(&revision.home)));
        let fetching = Arc::clone(self.memory.fetching.lock().entry(image).or_default());
        let _alone = fetching.lock().await;
        if spec.architecture != ARCH {
            return self.own_variant(fleet, image, &spec.deploy, (way, guest.as_ref())).await;
        }
        let state = self.context.ledger.borrow().clone();
        let owed = self.context.owed_proof(&state, Some(&revision.home), None, image);
        if owed.is_none() && self.context.runtime.image_present(image).await.map_err(engine)? {
            return Ok(image);
        }
        let mut problem = absent(&format!("the image {}", revision.release.image.reference));
        for site in self.suppliers(fleet, revision).await? {
            let question = Operation::Fleet(FleetQuestion::Image(fleet.id, revision.number));
            let Ok((mut session, Frame::Started)) =
                self.remote.start(Target::Site(site), &Caller::local(), question).await
            else {
                continue;
            };
            let transfer = self.images.transfer(session.nonce);
            tokio::select! {
                received = GuestDisk::receive(guest.as_ref(), image, transfer.receive(image, site, owed.as_ref())) => match received {
                    Ok(()) => return Ok(image),
                    Err(failure) => problem = failure,
                },
                // The next site continues the transfer of one that is lost.
                _ = session.next() => {}
            }
        }
        // The tag may have moved since.
        self.revisions
            .pull_named(&spec.deploy, way, guest.as_ref())
            .await
            .ok()
            .filter(|pulled| *pulled == image)
            .ok_or(problem)
    }

    /// The image for this site's architecture. Its name is resolved once for each image of the fleet, because a tag may move.
    async fn own_variant(
        &self,
        fleet: &Fleet,
        of: ImageId,
        deploy: &Deploy,
        (way, guest): (&Way, Option<&GuestDisk>),
    ) -> Result<ImageId, ApiProblem> {
        let (store, is_own) = (self.spec_store(), self.context.has_operator_of(fleet.home()));
        if let Some(own) = store.variant(fleet.id, of, is_own).await
            && self.context.runtime.image_present(own).await.map_err(engine)?
        {
            return Ok(own);
        }
        let mut own = self.revisions.pull_named(deploy, way, guest).await?;
        let others: Vec<_> = fleet.revisions.iter().map(|its| its.release.image.id).filter(|id| *id != of).collect();
        if guest.is_none()
            && join_all(others.into_iter().map(|id| store.variant(fleet.id, id, is_own))).await.contains(&Some(own))
        {
            let error = format!("{} is still an earlier revision's image here, and cannot be pulled", deploy.image);
            let stale =
                ApiProblem::new(Kind::NotFound, error).remedy(format!("push it for {ARCH}, or `godwit load` it here"));
            if deploy.options.labels.contains_key(NEVER_PULL) {
                return Err(stale);
            }
            own = self.context.runtime.pull_image(deploy.image.to_string()).await.map_err(|_| stale)?;
        }
        store.set_variant(fleet.id, of, own).await.map(|()| own)
    }

    pub async fn answer_about_fleets(
        &self,
        question: FleetQuestion,
        stream @ (sender, _, out): Stream<'_>,
    ) -> Result<Frame, ApiProblem> {
        if let FleetQuestion::Specification(id, number) = question {
            // The asker may have got the definition's block first.
            let is_known = |state: &State| state.fleet(&id).is_some_and(|fleet| fleet.revision(number).is_some());
            drop(timeout(scaled(BLOCK_WAIT), self.context.ledger.clone().wait_for(is_known)).await);
        }
        let state = self.context.ledger.borrow().clone();
        let lacking = || ApiProblem::new(Kind::NotFound, "this site keeps no such thing for the sending site");
        let readable = |id| {
            let fleet = state.fleet(&id).filter(|fleet| state.may_read_fleet(&sender, fleet));
            fleet
                .filter(|fleet| !super::succession::has_unaccepted_heir(&self.context, &state, fleet))
                .ok_or_else(lacking)
        };
        match question {
            FleetQuestion::Specification(id, number) => {
                let text = self.spec_store().read(&revision(readable(id)?, number)?.release.digest).await;
                self.remote.answer(text.filter(|text| super::spec::owner(&state, text) == Some(id)).ok_or_else(lacking))
            }
            FleetQuestion::Image(id, number) => {
                let (fleet, revision) = (readable(id)?, revision(readable(id)?, number)?);
                // Anyone's fleet can name the id of an image that is another's.
                let is_its =
                    self.context.has_operator_of(&revision.home) && state.may_read_fleet(&self.context.me, fleet);
                let image = revision.release.image.id;
                if !is_its || !self.context.runtime.image_present(image).await.map_err(engine)? {
                    return Err(lacking());
                }
                self.revisions.serve_image(image, stream).await
            }
            FleetQuestion::Failure(id) => {
                let may_read = sender == self.context.me || state.commands_fleet(&sender, readable(id)?);
                self.remote.answer(self.memory.failures.lock().get(&id).filter(|_| may_read).ok_or_else(lacking))
            }
            FleetQuestion::Balanced(height) => {
                self.context.balancing.follow(height).await;
                Ok(Frame::End)
            }
            FleetQuestion::Heartbeat => {
                while out.send(Frame::Again).await.is_ok() {
                    sleep(HEARTBEAT).await;
                }
                Ok(Frame::End)
            }
        }
    }

    /// Asks the sites at which a fleet has failed or is blocked for their own words.
    pub async fn fleet_failures(self: Arc<Self>, id: FleetId, caller: Caller) -> Result<Vec<FleetFailure>, ApiProblem> {
        let fleet = self.fleet(&id)?;
        let failed = fleet.rollout.cause.iter().chain(fleet.rollout.failures.values()).map(|failure| failure.site);
        let sites: BTreeSet<_> = failed.chain(fleet.obstacles.keys().copied()).take(ASKED_MAX).collect();
        let (this, caller) = (&self, &caller);
        let ask = |site: SiteId| async move {
            let lines = this.remote.ask(Target::Site(site), caller, Operation::Fleet(FleetQuestion::Failure(id)));
            Some(FleetFailure {
                lines: timeout(scaled(FAILURE_WAIT), lines).await.ok()?.ok()?,
                site_name: this.context.name_of(&site),
            })
        };
        Ok(join_all(sites.into_iter().map(ask)).await.into_iter().flatten().collect())
    }
}
