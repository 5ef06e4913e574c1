//! Gives a Pod the data of its claims before it is deployed.
//!
//! A claim's data is a named volume of the mesh. It moves with its Pod, and stays at the site at which that is removed. The node of
//! the next Pod fetches it from there under a new name:
//!
//! ```text
//! become the holder ─► locate the copy ─► fetch it as NEW ─► record NEW ─► delete the old one ─► deploy
//! ```
//!
//! Invariant: only the copy that the `PersistentVolume` names is used, so one that a crash or a cut leaves behind never is.
//! Invariant: an empty copy is made only while the record names none. The runtime starts no container without its copy.

mod locate;
mod transfer;
mod upkeep;

use std::collections::BTreeMap;
use std::time::Duration;

use godwit_api::operation::{Operation, Target};
use godwit_api::view::Deploy;
use godwit_api::{ApiProblem, Kind};
use godwit_kube::claims::ClaimVolume;
use godwit_kube::{Error, MobilePod};
use godwit_protocol::ContainerId;
use godwit_protocol::container::Kind as ContainerKind;
use tokio::time::sleep;
use tracing::warn;

use super::status::event;
use super::{Controller, Failure};

/// The pause before a failed request to the API server is repeated.
const RETRY: Duration = Duration::from_secs(3);

fn conflict(why: impl Into<String>) -> Failure {
    ApiProblem::new(Kind::Conflict, why.into()).into()
}

impl Controller {
    /// Brings the data of a Pod's claims to this site, and adds their volumes to its members. An error says what the Pod waits for.
    pub(super) async fn attach_claims(&self, object: &MobilePod, deploys: &mut [Deploy]) -> Result<(), ApiProblem> {
        // All Pods take their claims in one order, so no two wait for each other.
        let mut users = BTreeMap::<String, Vec<usize>>::new();
        for (index, deploy) in deploys.iter().enumerate() {
            let mounts = deploy.options.pod_volumes().into_iter().flat_map(|volumes| &volumes.mounts);
            for mount in mounts.filter(|mount| mount.is_claim) {
                users.entry(mount.source.clone()).or_default().push(index);
            }
        }
        for (claim, members) in users {
            let named = |why: Failure| ApiProblem::new(Kind::Conflict, format!("persistentVolumeClaim {claim}: {why}"));
            if deploys.iter().any(|deploy| deploy.kind == ContainerKind::Stateless) {
                return Err(named(conflict("a stateless Pod moves without its data; choose another mode or profile")));
            }
            let copy = self.attach(object, &claim).await.map_err(named)?;
            members.into_iter().for_each(|index| deploys[index].options.add_claim(&claim, &copy));
        }
        Ok(())
    }

    /// Returns the name of the claim's copy at this site.
    async fn attach(&self, object: &MobilePod, claim: &str) -> Result<String, Failure> {
        let mut volume = self.cluster.volume_of_claim(object.namespace(), claim).await?;
        self.become_holder(object, &mut volume).await?;
        let new = volume.copy_name(rand::random());
        let Some(old) = volume.record().copy else {
            self.create_copy(&new).await?;
            return self.switch_to(&mut volume, new).await;
        };
        // An interrupted deployment has left some of the Pod's members. Admission refuses the others if the user is a stranger.
        if self.user_of(&volume).is_some() {
            return Ok(old);
        }
        let source = self.locate(&volume).await?;
        if source == self.context.me {
            return Ok(old);
        }
        let subject = format!("the data of the claim {claim} from {}", self.context.name_of(&source));
        self.tell_of_claim(object, "FetchingVolume", format!("fetching {subject}")).await;
        let fetched = self.fetch_copy(object, &subject, (source, &old), &new).await;
        let size = fetched.map_err(|problem| conflict(format!("cannot fetch its data yet: {}", problem.error)))?;
        // A container that has adopted the old copy meanwhile may have changed it.
        if self.locate(&volume).await.ok() != Some(source) {
            self.delete_copy(self.context.me, &new).await?;
            return Err(conflict("cannot fetch its data yet: its site has fallen silent, or has given it away"));
        }
        let new = self.switch_to(&mut volume, new).await?;
        if let Err(problem) = self.delete_copy(source, &old).await {
            warn!(volume = old, cause = problem.error, "a claim's former copy is left; `godwit volume rm` deletes it");
        }
        self.tell_of_claim(object, "FetchedVolume", format!("fetched {subject}: {} MiB", size.0.div_ceil(1 << 20)))
            .await;
        Ok(new)
    }

    /// Records an object as the one that may use a volume, once the former holder is gone or has finished.
    async fn become_holder(&self, object: &MobilePod, volume: &mut ClaimVolume) -> Result<(), Failure> {
        let mut record = volume.record();
        if let Some((name, uid)) = &record.holder {
            if uid == object.uid() {
                return Ok(());
            }
            let holder = self.cluster.mobile_pod(object.namespace(), name).await?;
            if let Some(holder) = holder.filter(|holder| holder.uid() == uid) {
                if !self.cluster.has_finished(&holder).await? {
                    return Err(conflict(format!(
                        "the Pod {name} has it until it is deleted or finishes; a Deployment needs the strategy Recreate"
                    )));
                }
                if let Some(leader) = holder.status.container.as_ref().and_then(|id| id.parse().ok()) {
                    self.remove_finished(leader, volume).await?;
                }
            }
        }
        self.check_unused(volume)?;
        record.holder = Some((object.name().to_owned(), object.uid().to_owned()));
        match self.cluster.set_volume_record(volume, &record).await {
            Err(Error::Api { code: 409, .. }) => Err(conflict("its PersistentVolume has just changed; trying again")),
            written => Ok(written?),
        }
    }

    /// Removes the containers of a finished Pod if they have the volume. The leader provides the network, and goes last.
    async fn remove_finished(&self, leader: ContainerId, volume: &ClaimVolume) -> Result<(), ApiProblem> {
        let members = self.context.ledger.borrow().group_members(&leader);
        if self.user_of(volume).is_some_and(|user| members.contains(&user.container)) {
            for member in members.into_iter().rev() {
                self.command(Target::Container(member), Operation::Remove { force: false }).await?;
            }
        }
        Ok(())
    }

    /// Records this site's new copy, or deletes it if the record has got another copy or holder meanwhile. Lasts until the
    /// API server has said which.
    async fn switch_to(&self, volume: &mut ClaimVolume, new: String) -> Result<String, Failure> {
        let (before, mut after) = (volume.record(), volume.record());
        (after.copy, after.site) = (Some(new.clone()), self.context.me.to_string());
        after.height = self.context.ledger.borrow().height().0;
        loop {
            let written = async {
                self.cluster.refresh_volume(volume).await?;
                let present = volume.record();
                if (&present.copy, &present.holder) == (&before.copy, &before.holder) {
                    self.cluster.set_volume_record(volume, &after).await?;
                }
                Ok::<_, Error>(())
            };
            match written.await {
                Ok(()) => break,
                Err(Error::Unreachable(_) | Error::Api { code: 409 | 429 | 500.., .. }) => sleep(RETRY).await,
                Err(cause) => return Err(cause.into()),
            }
        }
        if volume.record().copy != after.copy {
            self.delete_copy(self.context.me, &new).await?;
            return Err(conflict("another node has taken its data meanwhile"));
        }
        Ok(new)
    }

    async fn tell_of_claim(&self, object: &MobilePod, reason: &str, message: String) {
        drop(self.cluster.record(object, &event(reason, &message, false)).await);
    }
}
