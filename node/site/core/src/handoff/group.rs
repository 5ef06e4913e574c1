//! The tasks of a group's handoff.
//!
//! The specification and the checkpoint have a subdirectory for each member, under one manifest. A member's image and streams
//! travel under a *transfer id*, which is derived from the offer and stands in for it on the wire.

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use godwit_checkpoint::inventory::Terms;
use godwit_chunks::Part;
use godwit_containers::containers::FilePlan;
use godwit_containers::traits::{GroupStep, MemberPaths};
use godwit_containers::{Frozen, Spec};
use godwit_os::file::WriteOptions;
use godwit_protocol::container::Mode;
use godwit_protocol::handoff::Outcome;
use godwit_protocol::{Bytes, ContainerId, Hash, ImageId, Millis, OfferId, SiteId};
use tracing::warn;

use super::context::{Context, Failure, make};
use super::streams::Which;
use super::target::RESUME_TRIES;
use super::{Haste, Order, Preparation, Step};

/// The file of a handoff's members. The ledger's may have changed when a site that was offline cleans up.
const MEMBERS: &str = "members.json";

/// The member and handoff behind a transfer id.
#[derive(Clone, Copy)]
pub(super) struct MemberTransfer {
    pub offer: OfferId,
    pub leader: ContainerId,
    pub image: ImageId,
}

struct Member {
    container: ContainerId,
    transfer: OfferId,
}

/// One task of a group's handoff.
pub(super) struct GroupTask<'a> {
    context: &'a Context,
    offer: OfferId,
    /// The leader is the first.
    members: Vec<Member>,
}

fn first_error<T, E>(results: Vec<Result<T, E>>) -> Result<Vec<T>, E> {
    results.into_iter().collect()
}

impl<'a> GroupTask<'a> {
    /// None for the task of a single container.
    pub fn of(context: &'a Context, order: &Order) -> Option<Self> {
        let (offer, (leader, image)) = (order.task.offer, *order.members.first()?);
        let cleans_up = matches!(order.step, Step::Discard { .. } | Step::Release);
        let stored = cleans_up.then(|| std::fs::read(context.disk(offer, MEMBERS)).ok()).flatten();
        let all = match stored.and_then(|json| serde_json::from_slice::<Vec<ContainerId>>(&json).ok()) {
            Some(stored) => {
                let followers = stored.into_iter().filter(|id| *id != leader);
                [leader].into_iter().chain(followers).map(|id| (id, image)).collect()
            }
            None if order.is_group => order.members.clone(),
            None => return None,
        };
        let member = |(container, image): (ContainerId, ImageId)| {
            let transfer = OfferId(Hash::of_parts("godwit/member", &[&offer.0, &container.0]).0);
            context.transfers.lock().insert(transfer, MemberTransfer { offer, leader, image });
            Member { container, transfer }
        };
        Some(Self { context, offer, members: all.into_iter().map(member).collect() })
    }

    pub async fn perform(&self, step: &Step) -> Result<Outcome, Failure> {
        let (context, offer) = (self.context, self.offer);
        let settled = |results| first_error::<Outcome, Failure>(results).map(|_| Outcome::Settled);
        if let Some(Err(failure)) = step.page_source().map(|source| self.open_page_streams(source)) {
            warn!(offer = %offer.short(), %failure, "cannot open the page streams to the source");
        }
        match *step {
            Step::Serve { target, mode, terms, files } => self.serve(target, mode, terms, files).await,
            Step::Prepare(ref preparation) => self.prepare(preparation).await,
            Step::Freeze { target, mode, haste } => self.freeze(target, mode, haste).await,
            Step::Fetch { source, root } => context.fetch(offer, source, root).await,
            Step::Restore { .. } => Ok(self.step(GroupStep::Restore).await.map(|_| Outcome::Restored)?),
            Step::Resume { .. } => Ok(self.resume().await),
            Step::Fill { source, places_late } => self.fill(source, places_late).await,
            Step::Thaw => {
                self.members.iter().for_each(|member| context.leaving.remove(member.transfer));
                context.thaw(offer, &self.containers()).await
            }
            Step::Discard { elsewhere } => {
                self.close_page_streams();
                context.discard(offer, &self.containers(), elsewhere).await
            }
            Step::Release => {
                settled(join_all(self.members.iter().map(|one| context.release(offer, one.container))).await)
            }
        }
    }

    fn containers(&self) -> Vec<ContainerId> {
        self.members.iter().map(|member| member.container).collect()
    }

    fn paths(&self, parent: &Path, which: Which) -> Vec<MemberPaths> {
        let paths = |member: &Member| {
            MemberPaths::from_fields(
                member.container,
                parent.join(member.container.to_string()),
                self.context.dirs.socket(member.transfer, which),
            )
        };
        self.members.iter().map(paths).collect()
    }

    /// Performs a step on the checkpoint.
    async fn step(&self, step: GroupStep) -> Result<Option<Frozen>, godwit_containers::Error> {
        self.context.runtime.group_step(step, self.paths(&self.context.memory(self.offer), Which::Late)).await
    }

    async fn store_members(&self) -> Result<(), Failure> {
        make(&self.context.disk(self.offer, "")).await?;
        let (path, json) = (self.context.disk(self.offer, MEMBERS), serde_json::json!(self.containers()).to_string());
        godwit_os::file::write(&path, json, WriteOptions::DURABLE).map_err(|source| Failure::Io {
            what: "write",
            path,
            source,
        })
    }

    fn offer_streams(&self, mode: Mode) {
        for member in &self.members {
            self.context.leaving.insert_as(member.transfer, self.offer, member.container, mode);
        }
    }

    fn open_page_streams(&self, source: SiteId) -> Result<(), Failure> {
        self.members.iter().try_for_each(|member| self.context.bridge(member.transfer, source))
    }

    fn close_page_streams(&self) {
        self.context.bridges.lock().retain(|id, _| self.members.iter().all(|member| member.transfer != *id));
    }

    // H4, source
    async fn serve(
        &self,
        target: SiteId,
        mode: Mode,
        terms: Terms,
        files: Option<FilePlan>,
    ) -> Result<Outcome, Failure> {
        let (context, dir) = (self.context, self.context.disk(self.offer, "spec"));
        let paths = self.paths(&dir, Which::Files);
        self.store_members().await?;
        for one in &paths {
            context.begin_attempt(self.offer, one.container, &one.dir, terms, files).await?;
        }
        context.runtime.group_step(GroupStep::Describe, paths).await?;
        self.offer_streams(mode);
        context.publish(self.offer, Part::Spec, dir, target).await.map(|_| Outcome::Serving)
    }

    // H4, target
    async fn prepare(&self, preparation: &Preparation) -> Result<Outcome, Failure> {
        let source = preparation.source;
        let (context, offer, dir) = (self.context, self.offer, self.context.disk(self.offer, "spec"));
        self.store_members().await?;
        context.pull(context.part(offer, Part::Spec, source, &dir)).await?;
        let (paths, mut admitted, mut precopies, mut files) =
            (self.paths(&dir, Which::Files), Vec::new(), Vec::new(), Vec::new());
        // One image after the other, so that a layer that two of them have travels once.
        for ((member, incoming), one) in self.members.iter().zip(&preparation.members).zip(&paths) {
            Spec::peek(&one.dir, one.container).ok_or(Failure::Other("list of members"))?;
            admitted.push(context.admit(member.transfer, preparation, incoming, &one.dir).await?);
        }
        for (member, one) in self.members.iter().zip(&paths) {
            precopies.push(context.begin_precopy(member.transfer, member.container, preparation, &one.dir).await?);
            files.push(context.open(member.transfer, source, Which::Files, None)?);
        }
        context.runtime.group_step(GroupStep::Prepare, paths).await?;
        drop((admitted, files));
        if let Some(guest) = &preparation.leader().disk {
            guest.measure().await;
            guest.admit(0).await?;
        }
        let received = join_all(self.members.iter().zip(&precopies).filter_map(|(member, precopy)| {
            Some(context.receive_ahead(offer, member.container, precopy.as_ref()?.0.clone()))
        }));
        first_error(received.await)?;
        let share = preparation.unasked.map(|bytes| Bytes(bytes.0 / self.members.len() as u64));
        self.members.iter().try_for_each(|member| context.bridge_with(member.transfer, source, share))?;
        context.expect_checkpoint(offer, source);
        Ok(Outcome::Prepared)
    }

    // H5
    async fn freeze(&self, target: SiteId, mode: Mode, haste: Haste) -> Result<Outcome, Failure> {
        let (context, dir) = (self.context, self.context.memory(self.offer));
        make(&dir).await?;
        let containers = Vec::from_iter(self.members.iter().map(|member| member.container));
        let turn = context.await_freeze(self.offer, &containers, mode, haste).await?;
        let (freeze, collect) =
            self.step(GroupStep::Freeze).await?.map_or((Millis(0), Millis(0)), |it| (it.stop_ms, it.copy_ms));
        turn.end_after(Duration::from_millis(freeze.0) * super::source::RESTORE_IN_DUMPS);
        self.offer_streams(mode);
        context.publish_checkpoint(self.offer, target, freeze, collect).await
    }

    // H7
    async fn resume(&self) -> Outcome {
        let mut tries = 1;
        loop {
            match self.step(GroupStep::Resume).await {
                Ok(_) => return Outcome::Resumed,
                Err(error) if !error.cause.is_unclear() => return Outcome::Failed(Failure::from(error).into()),
                Err(error) if tries == RESUME_TRIES => return Outcome::Unclear(Failure::from(error).into()),
                Err(error) => {
                    warn!(offer = %self.offer.short(), %error, "cannot tell whether the group resumed: retrying")
                }
            }
            tries += 1;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    // H7
    async fn fill(&self, source: SiteId, places_late: bool) -> Result<Outcome, Failure> {
        let context = self.context;
        self.open_page_streams(source)?;
        let paths = self.paths(&context.memory(self.offer), Which::Late);
        let filling =
            join_all(paths.into_iter().map(|one| context.await_pages(one.container, one.dir, one.socket, places_late)));
        let filled = first_error(context.unless_ended(self.offer, filling).await?)?;
        self.close_page_streams();
        let roots: Vec<&[u8]> = filled.iter().map(|one| &one.late_root.0[..]).collect();
        let has_late_pages = filled.iter().any(|one| one.late_root != Hash::ZERO);
        Ok(Outcome::Filled {
            bytes: filled.iter().fold(Bytes(0), |sum, one| sum.plus(one.bytes)),
            late_root: if has_late_pages { Hash::of_parts("godwit/members", &roots) } else { Hash::ZERO },
            has_lost_memory: filled.iter().any(|one| one.has_lost_memory),
        })
    }
}
