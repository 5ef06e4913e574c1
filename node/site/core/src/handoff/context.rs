//! The state that all handoff tasks share, their error type, and the transfer steps that both sides use.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use godwit_api::text_causes::{DISK_FULL, is_disk_full};
use godwit_checkpoint::inventory::ObstacleKind;
use godwit_chunks::{ManifestError, Part, PartKey, Progress, PublishError, Pull, PullError, Pulled};
use godwit_containers::ErrorKind;
use godwit_containers::traits::MigrationOps;
use godwit_net::Endpoint;
use godwit_options::error::chain;
use godwit_os::deadline::scaled;
use godwit_protocol::bounded::Text;
use godwit_protocol::handoff::{Action, Outcome};
use godwit_protocol::record::bid::Reason;
use godwit_protocol::version::UNFIT_TARGET;
use godwit_protocol::{Bytes, Hash, Millis, OfferId, SiteId};
use parking_lot::{Mutex, MutexGuard};
use streams::Which;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::warn;

use super::dirs::HandoffDirs;
use super::image_store::Images;
use super::{Advance, Finished, streams};

/// How long a pull waits for the source to publish a part. An engine takes minutes to export an image of several gigabytes.
const PUBLICATION: Duration = Duration::from_secs(600);

/// The state that the workers of all containers share.
pub(super) struct Context {
    pub(super) runtime: Arc<dyn MigrationOps>,
    pub(super) server: godwit_chunks::Server,
    pub(super) images: Arc<Images>,
    pub(super) net: Endpoint,
    pub(super) dirs: HandoffDirs,
    pub(super) leaving: streams::Leaving,
    pub(super) turns: super::freeze_turns::FreezeTurns,
    /// The post-copy socket of each incoming handoff, which forwards to its source.
    pub(super) bridges: Mutex<BTreeMap<OfferId, streams::Bridge>>,
    pub(super) finished: mpsc::UnboundedSender<Finished>,
    pub(super) advances: mpsc::UnboundedSender<Advance>,
    /// A token for each offer that cancels its work when the attempt ends, since that work might otherwise wait forever.
    pub(super) ends: Mutex<BTreeMap<OfferId, CancellationToken>>,
    /// Checkpoint pulls that were started before the freeze, and wait for the source to publish.
    pub(super) coming: Mutex<BTreeMap<OfferId, Coming>>,
    /// Bytes pulled so far for each handoff.
    pub(super) travelled: Mutex<BTreeMap<OfferId, u64>>,
    /// The members of moving groups, by their transfer ids.
    pub(super) transfers: Mutex<BTreeMap<OfferId, super::group::MemberTransfer>>,
}

type Coming = AbortOnDropHandle<Result<Pulled, Failure>>;

/// The error of a handoff task. Other sites and operators see it as a [`Reason`].
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Engine(#[from] godwit_containers::Error),
    #[error(transparent)]
    Pull(#[from] PullError),
    #[error(transparent)]
    Hash(#[from] ManifestError),
    #[error(transparent)]
    Publish(#[from] PublishError),
    #[error(transparent)]
    Refused(#[from] godwit_containers::admission::Refusal),
    #[error(transparent)]
    DiskLimit(#[from] godwit_api::error::ApiProblem),
    #[error("the source relies on repairs or patches of CRIU that this site no longer has")]
    Terms,
    #[error("a protected container keeps its architecture: first run `godwit update NAME --on-site-loss wait`")]
    ProtectedArchitecture,
    #[error("the {0} in the source's container spec differs from the ledger's")]
    Other(&'static str),
    #[error("sending the remaining memory would take {left}, more than the maximum downtime of {max_downtime}")]
    TooMuchLeft { left: Millis, max_downtime: Millis },
    #[error("the handoff attempt has already ended")]
    Ended,
    #[error("{what} {path}")]
    Io { what: &'static str, path: PathBuf, source: std::io::Error },
}

impl Failure {
    /// The outcome of an action that has failed so. It tells the state machine whether another target may succeed.
    pub(super) fn outcome(self, action: &Action) -> Outcome {
        let kind = match &self {
            Self::Engine(godwit_containers::Error { cause: ErrorKind::Obstacle(obstacle), .. }) => Some(obstacle.kind),
            _ => None,
        };
        let is_gone =
            matches!(&self, Self::Engine(error) if matches!(error.cause, ErrorKind::NotRunning | ErrorKind::Absent));
        match (action, kind) {
            (Action::Freeze { .. }, _) if is_gone => Outcome::Lost(self.into()),
            (Action::Serve { .. }, Some(ObstacleKind::Terms))
            | (Action::Freeze { .. }, Some(ObstacleKind::Verifier)) => Outcome::Unfit(self.into()),
            _ => Outcome::Failed(self.into()),
        }
    }
}

impl From<Failure> for Reason {
    fn from(failure: Failure) -> Self {
        let whole = chain(&failure);
        let mut text = Text::clipped(&whole);
        // The cause comes last, where a long path pushes it out of the reason.
        if is_disk_full(&whole) && !is_disk_full(text.as_str()) {
            text = Text::clipped(&format!("{DISK_FULL}: {whole}"));
        }
        match failure {
            Failure::Engine(error)
                if matches!(error.cause, ErrorKind::ImageAbsent(_) | ErrorKind::WrongImage { .. }) =>
            {
                Self::Image(text)
            }
            Failure::Engine(error) if error.cause.is_out_of_memory() => Self::Memory,
            // A reason has 200 bytes, which the obstacle and its remedy need.
            Failure::Engine(godwit_containers::Error { cause: ErrorKind::Obstacle(obstacle), .. }) => {
                let is_targets = obstacle.kind == ObstacleKind::Terms;
                Self::Failed(Text::clipped(&format!("{}{obstacle}", if is_targets { UNFIT_TARGET } else { "" })))
            }
            _ => Self::Failed(text),
        }
    }
}

impl Context {
    pub(super) async fn clean(&self, offer: OfferId) {
        self.ends().remove(&offer);
        self.coming.lock().remove(&offer);
        self.travelled.lock().remove(&offer);
        self.withdraw(offer);
        for id in self.ids_of(offer) {
            self.bridges.lock().remove(&id);
            self.transfers.lock().remove(&id);
        }
        for dir in [&self.dirs.disk, &self.dirs.memory] {
            if let Err(failure) = remove(&dir.join(offer.to_string())).await {
                warn!(offer = %offer.short(), failure = chain(&failure), "cannot remove the handoff's directory");
            }
        }
    }

    /// The offer for which an id stands: that of a member's transfer, or else the id itself.
    pub(super) fn offer_of(&self, id: OfferId) -> OfferId {
        self.transfers.lock().get(&id).map_or(id, |member| member.offer)
    }

    /// An offer, and the transfer ids of its members.
    fn ids_of(&self, offer: OfferId) -> Vec<OfferId> {
        self.transfers
            .lock()
            .iter()
            .filter(|(_, member)| member.offer == offer)
            .map(|(id, _)| *id)
            .chain([offer])
            .collect()
    }

    pub(super) fn withdraw(&self, offer: OfferId) {
        for offer in self.ids_of(offer) {
            self.leaving.remove(offer);
            for part in [Part::Spec, Part::Image, Part::Checkpoint] {
                self.server.withdraw(&PartKey { offer, part });
            }
        }
    }

    pub(super) async fn publish(
        &self,
        offer: OfferId,
        part: Part,
        dir: PathBuf,
        target: SiteId,
    ) -> Result<(Hash, Bytes), Failure> {
        let manifest = godwit_chunks::manifest_of(&dir).await?;
        let bytes = manifest.bytes();
        let root = self.server.publish(PartKey { offer, part }, &dir, manifest, target)?;
        Ok((root, bytes))
    }

    pub(super) fn end(&self, offer: OfferId) -> CancellationToken {
        let offer = self.offer_of(offer);
        self.ends().entry(offer).or_default().clone()
    }

    pub(super) fn ends(&self) -> MutexGuard<'_, BTreeMap<OfferId, CancellationToken>> {
        self.ends.lock()
    }

    /// Opens the offer's post-copy socket to the source, unless it is open already.
    pub(super) fn bridge(&self, offer: OfferId, source: SiteId) -> Result<(), Failure> {
        self.bridge_with(offer, source, None)
    }

    /// As [`Self::bridge`]. The source is to send `unasked` bytes of memory behind its `Yield`.
    pub(super) fn bridge_with(&self, offer: OfferId, source: SiteId, unasked: Option<Bytes>) -> Result<(), Failure> {
        let mut bridges = self.bridges.lock();
        if let Entry::Vacant(vacant) = bridges.entry(offer) {
            vacant.insert(self.open(offer, source, Which::Late, unasked)?.1);
        }
        Ok(())
    }

    /// Listens on a Unix socket that forwards streams of kind `which` to the source. Returns its path and its handle.
    pub(super) fn open(
        &self,
        offer: OfferId,
        source: SiteId,
        which: Which,
        unasked: Option<Bytes>,
    ) -> Result<(PathBuf, streams::Bridge), Failure> {
        let (path, end) = (self.dirs.socket(offer, which), self.end(offer));
        match streams::Bridge::open(&self.net, offer, source, which, unasked, &path, end) {
            Ok(bridge) => Ok((path, bridge)),
            Err(source) => Err(Failure::Io { what: "listen on", path, source }),
        }
    }

    pub(super) fn part(&self, offer: OfferId, part: Part, source: SiteId, into: &Path) -> Pull {
        Pull::new(&self.net, source, PartKey { offer, part }, into).publication(scaled(PUBLICATION))
    }

    /// Pulls a part from the source. Fails if the attempt ends first.
    pub(super) async fn pull(&self, pull: Pull) -> Result<Pulled, Failure> {
        let key = pull.key();
        let offer = self.offer_of(key.offer);
        // Create only the parents: the pull creates its destination directory when it completes.
        for dir in [&self.dirs.disk, &self.dirs.memory] {
            make(&dir.join(offer.to_string())).await?;
        }
        let pulled = self.unless_ended(offer, pull.run(self.advance(key))).await??;
        *self.travelled.lock().entry(offer).or_default() += pulled.transferred;
        Ok(pulled)
    }

    /// Returns a callback that reports a pull's progress to the event loop.
    pub(super) fn advance(&self, PartKey { offer, part }: PartKey) -> impl Fn(Progress) + Send + Sync + use<> {
        let (advances, offer) = (self.advances.clone(), self.offer_of(offer));
        move |progress| drop(advances.send(Advance { offer, part, progress }))
    }

    /// Runs `work`, or fails with [`Failure::Ended`] if the attempt ends first.
    pub(super) async fn unless_ended<T>(&self, offer: OfferId, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.end(offer).run_until_cancelled(work).await.ok_or(Failure::Ended)
    }

    pub(super) fn disk(&self, offer: OfferId, name: &str) -> PathBuf {
        let handoff = self.offer_of(offer);
        let dir = self.dirs.disk.join(handoff.to_string());
        if handoff == offer { dir.join(name) } else { dir.join(format!("{name}-{offer}")) }
    }

    /// The tmpfs directory of the handoff's checkpoint.
    pub(super) fn memory(&self, offer: OfferId) -> PathBuf {
        self.dirs.memory.join(offer.to_string()).join("frozen")
    }

    /// The path of the socket through which post-copy fetches missing pages from the source.
    pub(super) fn socket(&self, offer: OfferId) -> PathBuf {
        self.dirs.socket(offer, Which::Late)
    }
}

pub(super) async fn make(path: &Path) -> Result<(), Failure> {
    let made = tokio::fs::create_dir_all(path).await;
    made.map_err(|source| Failure::Io { what: "create the directory", path: path.to_owned(), source })
}

pub(super) async fn remove(path: &Path) -> Result<(), Failure> {
    match godwit_containers::disk::remove_tree(path).await {
        Err(source) if source.kind() != std::io::ErrorKind::NotFound => {
            Err(Failure::Io { what: "remove", path: path.to_owned(), source })
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use godwit_checkpoint::inventory::{Obstacle, Remedy};

    use super::*;

    #[test]
    fn the_kind_of_an_obstacle_and_not_its_words_makes_a_target_unfit() {
        let target = SiteId([1; 32]);
        for (action, kind, is_unfit) in [
            (Action::Serve { target }, ObstacleKind::Terms, true),
            (Action::Freeze { target }, ObstacleKind::Verifier, true),
            (Action::Serve { target }, ObstacleKind::Container, false),
            (Action::Freeze { target }, ObstacleKind::Container, false),
            (Action::Restore, ObstacleKind::Verifier, false),
        ] {
            let cause = Obstacle::of_container("cannot take its memory there", Remedy(kind, "any advice")).into();
            let failure = Failure::from(godwit_containers::Error { operation: "move", container: None, cause });
            assert_eq!(matches!(failure.outcome(&action), Outcome::Unfit(_)), is_unfit, "{action:?} {kind:?}");
        }
    }
}
