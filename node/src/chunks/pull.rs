//! The target's side of a transfer: pulls a directory from its source, resuming after broken connections.
//!
//! A pull is a sequence of sessions with its source, one per connection. A session opens a stream, requests the
//! manifest and fetches the missing chunks. If it breaks, the next one continues, until the pull times out for lack of
//! progress.
//!
//! Other members may serve the layers of an image. The source's manifest is authoritative for all of them. A helper
//! that disconnects, stalls or sends wrong bytes is dropped, and its outstanding chunks are requested elsewhere.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, stream};
use godwit_deadline::scaled;
use godwit_net::{Endpoint, Refusal};
use godwit_protocol::bounded::List;
use godwit_protocol::handoff::manifest::Manifest;
use godwit_protocol::{Hash, LayerId, SiteId, decode};
use tracing::debug;

use super::PartKey;
use super::error::PullError;
use super::pending::PendingPieces;
use super::session::{COMING, HELPER, SOURCE, Session};
use super::stage::{Piece, Stage, StageError};
use super::transfer::{FileIndices, Plan, Progress, Transfer};
use super::wire::{Refused, Request};

/// Helpers at once: with the source they fill a site's link, and each costs its window of memory.
const HELPERS_MAX: usize = 3;
/// What the source sends in a second or less is not worth the others' attention.
const WORTH_HELP: u64 = 16 << 20;
/// Between sessions.
const PAUSE: Duration = Duration::from_millis(200);
/// How long to try without progress, unless told otherwise.
const PATIENCE: Duration = Duration::from_secs(30);

/// A pull that is complete.
#[derive(Debug)]
pub struct Pulled {
    /// What was laid out.
    pub manifest: Manifest,
    /// Its root.
    pub root: Hash,
    /// Bytes of chunks that travelled; what was there already, or occurs twice, does not count twice.
    pub transferred: u64,
    /// Sessions after the first.
    pub reconnections: u32,
}

/// What to pull from whom.
#[derive(Clone)]
pub struct Pull {
    endpoint: Endpoint,
    from: SiteId,
    key: PartKey,
    into: PathBuf,
    expected: Option<Hash>,
    only: Option<BTreeSet<String>>,
    helpers: Vec<SiteId>,
    layers: Vec<LayerId>,
    patience: Duration,
    publication: Duration,
    coming: bool,
}

impl Pull {
    /// A part, from a site, into a directory that is complete once it exists.
    #[must_use]
    pub fn new(endpoint: &Endpoint, from: SiteId, key: PartKey, into: &Path) -> Self {
        let (endpoint, into, helpers, layers) = (endpoint.clone(), into.to_owned(), Vec::new(), Vec::new());
        let (patience, publication) = (scaled(PATIENCE), scaled(PATIENCE));
        let coming = false;
        Self { endpoint, from, key, into, expected: None, only: None, helpers, layers, patience, publication, coming }
    }

    /// What it pulls.
    #[must_use]
    pub const fn key(&self) -> PartKey {
        self.key
    }

    /// Accept this manifest only.
    #[must_use]
    pub fn expect_root(mut self, root: Hash) -> Self {
        self.expected = Some(root);
        self
    }

    /// Leave out all other files.
    #[must_use]
    pub fn only(mut self, files: BTreeSet<String>) -> Self {
        self.only = Some(files);
        self
    }

    /// Ask these members as well, one after the other, for the files that are layers of this image.
    #[must_use]
    pub fn with_help(mut self, helpers: Vec<SiteId>, layers: Vec<LayerId>) -> Self {
        (self.helpers, self.layers) = (helpers, layers);
        self
    }

    /// How long to go on without progress.
    #[must_use]
    pub fn patience(mut self, patience: Duration) -> Self {
        self.patience = patience;
        self
    }

    /// How long to ask for what the source has not published: it may be busy making it.
    #[must_use]
    pub fn publication(mut self, within: Duration) -> Self {
        self.publication = within;
        self
    }

    /// What the source is still making: asks before it is there, so that it comes without a round trip when it is. Only who was
    /// offered the specification may.
    #[must_use]
    pub fn coming(self) -> Self {
        Self { coming: true, ..self }
    }

    /// For how long to go on in spite of an error; not at all if it will not pass.
    const fn patience_with(&self, error: &PullError) -> Duration {
        match error {
            PullError::Refused { source: Refused::NotOffered, .. } => self.publication,
            PullError::Open(_) | PullError::Broken { .. } | PullError::Interrupted => self.patience,
            _ => Duration::ZERO,
        }
    }

    /// Pulls. Dropping the future stops it; what arrived is used by the next pull into the same directory.
    ///
    /// # Errors
    /// [`PullError`].
    pub async fn run(self, progress: impl Fn(Progress) + Send + Sync) -> Result<Pulled, PullError> {
        let into = self.into.clone();
        let transfer = Transfer::new(self.endpoint.clone(), self.from, &progress);
        let puller = Puller { pull: self, transfer };
        let fetched = tokio::select! {
            fetched = puller.fetch_from_source() => fetched,
            () = puller.fetch_from_helpers() => Ok(()),
        };
        match fetched {
            Ok(()) => puller.finish().await,
            Err(error) => {
                if matches!(error, PullError::DiskFull { .. }) {
                    blocking(move || Stage::abandon(&into)).await?;
                }
                Err(error)
            }
        }
    }
}

async fn blocking<T: Send + 'static>(
    job: impl FnOnce() -> Result<T, StageError> + Send + 'static,
) -> Result<T, PullError> {
    tokio::task::spawn_blocking(job).await.map_err(|_| PullError::Interrupted)?.map_err(Into::into)
}

/// Runs a pull: opens sessions with the source and the helpers until the transfer is complete.
struct Puller<'a> {
    pull: Pull,
    transfer: Transfer<'a>,
}

impl Puller<'_> {
    /// Session after session, until everything is here.
    async fn fetch_from_source(&self) -> Result<(), PullError> {
        // Who says that it has nothing yet is there.
        let mut heard = Instant::now();
        loop {
            let Err(error) = self.ask_source().await else { return Ok(()) };
            let mut since = self.transfer.state().last_progress;
            if let PullError::Refused { source: Refused::NotOffered, .. } = &error {
                heard = Instant::now();
            } else {
                since = since.max(heard);
            }
            if since.elapsed() >= self.pull.patience_with(&error) {
                return Err(error);
            }
            debug!(pull.from = %self.pull.from, %error, "retrying an interrupted pull");
            self.transfer.state().reconnections += 1;
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn ask_source(&self) -> Result<(), PullError> {
        let (request, role) = match self.pull.coming && self.transfer.plan.get().is_none() {
            true => (Request::Coming(self.pull.key), COMING),
            false => (Request::Open(self.pull.key), SOURCE),
        };
        let (session, manifest) = Session::open(&self.transfer, self.pull.from, &request, role).await?;
        let (plan, places) = self.plan(&manifest).await?;
        session.fetch(plan, &places).await
    }

    /// Ends when everything is here.
    async fn fetch_from_helpers(&self) {
        let missing = {
            self.transfer.plan.wait().await;
            let progress = self.transfer.state().progress;
            progress.total - progress.done
        };
        if missing >= WORTH_HELP {
            let helpers = stream::iter(self.pull.helpers.clone()).map(|site| self.ask_helper(site));
            let mut helped = helpers.buffer_unordered(HELPERS_MAX);
            while let Some((site, result)) = helped.next().await {
                if self.transfer.is_complete() {
                    return;
                }
                debug!(pull.helper = %site, ?result, "stopped pulling from a helper");
            }
        }
        std::future::pending().await
    }

    async fn ask_helper(&self, site: SiteId) -> (SiteId, Result<(), PullError>) {
        let help = async {
            let request = Request::Layers(List::first(self.pull.layers.iter().copied()));
            let (session, manifest) = Session::open(&self.transfer, site, &request, HELPER).await?;
            let (plan, theirs) = (self.transfer.plan.wait().await, self.read(site, &manifest)?.0);
            let places = FileIndices::of(plan.stage.manifest(), &theirs);
            // Whoever has nothing is not waited for.
            if places.is_empty() { Ok(()) } else { session.fetch(plan, &places).await }
        };
        (site, help.await)
    }

    /// A manifest that can be laid out, and its root.
    fn read(&self, from: SiteId, bytes: &[u8]) -> Result<(Manifest, Hash), PullError> {
        let none = |source| PullError::NoManifest { from, source };
        let read = || {
            let manifest: Manifest = decode(bytes).map_err(none)?;
            let root = manifest.root().map_err(none)?;
            manifest.check().map_err(|source| PullError::BadManifest { from, source })?;
            Ok((manifest, root))
        };
        read().inspect_err(|_| self.pull.endpoint.refusals().refuse(from, Refusal::BadManifest))
    }

    /// Checks the source's manifest and, the first time, looks at what is there already.
    async fn plan(&self, bytes: &[u8]) -> Result<(&Plan, FileIndices), PullError> {
        let from = self.pull.from;
        let (theirs, got) = self.read(from, bytes)?;
        if let Some(expected) = self.transfer.plan.get().map(|plan| plan.root).or(self.pull.expected)
            && expected != got
        {
            self.pull.endpoint.refusals().refuse(from, Refusal::BadManifest);
            return Err(PullError::WrongRoot { from, expected, got });
        }
        if self.transfer.plan.get().is_none() {
            self.prepare(theirs.clone(), got).await?;
        }
        let plan = self.transfer.plan.wait().await;
        (self.transfer.tell)(self.transfer.state().progress);
        let places = FileIndices::of(plan.stage.manifest(), &theirs);
        Ok((plan, places))
    }

    async fn prepare(&self, mut manifest: Manifest, root: Hash) -> Result<(), PullError> {
        if let Some(only) = &self.pull.only {
            let files = manifest.files.into_inner().into_iter().filter(|file| only.contains(file.path.as_str()));
            manifest = Manifest { files: List::first(files) };
        }
        let (into, total) = (self.pull.into.clone(), manifest.bytes().0);
        let (stage, missing) = blocking(move || Stage::prepare(&into, manifest)).await?;
        let lacking = |piece: &Piece| piece.places.iter().map(|at| stage.extent(*at).1 as u64).sum::<u64>();
        let done = total - missing.iter().map(lacking).sum::<u64>();
        {
            let mut state = self.transfer.state();
            state.pending = PendingPieces::new(missing.len());
            state.progress = Progress { done, total };
            state.last_progress = Instant::now();
        }
        let pieces = missing.into_iter().map(Arc::new).collect();
        let planned = self.transfer.plan.set(Plan { stage: Arc::new(stage), pieces, root });
        assert!(planned.is_ok(), "only the source's session plans");
        Ok(())
    }

    async fn finish(self) -> Result<Pulled, PullError> {
        let (state, plan) = self.transfer.into_parts();
        let Some(plan) = plan else { return Err(PullError::Interrupted) };
        let stage = Arc::clone(&plan.stage);
        blocking(move || stage.finish()).await?;
        let (manifest, root) = (plan.stage.manifest().clone(), plan.root);
        Ok(Pulled { manifest, root, transferred: state.transferred, reconnections: state.reconnections })
    }
}
