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
use godwit_net::{Endpoint, Refusal};
use godwit_os::deadline::scaled;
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

/// The maximum number of concurrent helpers: with the source they fill a site's link, and each costs a window of memory.
const HELPERS_MAX: usize = 3;
/// The number of missing bytes from which helpers are asked. The source alone sends less than that within a second.
const WORTH_HELP: u64 = 16 << 20;
/// The delay before a failed session with the source is retried.
const PAUSE: Duration = Duration::from_millis(200);
/// The default timeout of a pull that makes no progress.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a completed pull.
#[derive(Debug)]
pub struct Pulled {
    /// The manifest of the files that were written.
    pub manifest: Manifest,
    /// The root hash of the source's manifest.
    pub root: Hash,
    /// The chunk bytes received. Chunks that were already on disk, and repeats of a chunk, are not requested.
    pub transferred: u64,
    /// The number of sessions with the source after the first.
    pub reconnections: u32,
}

/// A builder for the pull of one part from its source.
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
    timeout: Duration,
    publication: Duration,
    coming: bool,
}

impl Pull {
    /// Prepares to pull the part `key` from the site `from`. The directory `into` appears only once it is complete.
    #[must_use]
    pub fn new(endpoint: &Endpoint, from: SiteId, key: PartKey, into: &Path) -> Self {
        let (endpoint, into, helpers, layers) = (endpoint.clone(), into.to_owned(), Vec::new(), Vec::new());
        let (timeout, publication) = (scaled(DEFAULT_TIMEOUT), scaled(DEFAULT_TIMEOUT));
        let coming = false;
        Self { endpoint, from, key, into, expected: None, only: None, helpers, layers, timeout, publication, coming }
    }

    /// The key of the part to pull.
    #[must_use]
    pub const fn key(&self) -> PartKey {
        self.key
    }

    /// Accepts only a manifest with this root hash.
    #[must_use]
    pub fn expect_root(mut self, root: Hash) -> Self {
        self.expected = Some(root);
        self
    }

    /// Restricts the pull to these files.
    #[must_use]
    pub fn only(mut self, files: BTreeSet<String>) -> Self {
        self.only = Some(files);
        self
    }

    /// Also requests the files that are `layers` of the image from these members, which are tried in order.
    #[must_use]
    pub fn with_help(mut self, helpers: Vec<SiteId>, layers: Vec<LayerId>) -> Self {
        (self.helpers, self.layers) = (helpers, layers);
        self
    }

    /// Sets how long the pull retries connection failures without progress.
    #[must_use]
    pub fn patience(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long the pull retries a part that the source has not published, and may still be producing.
    #[must_use]
    pub fn publication(mut self, within: Duration) -> Self {
        self.publication = within;
        self
    }

    /// Requests the part before it is published, so that the source then pushes it without a round trip. The source allows this
    /// only to the site to which it offers the specification.
    #[must_use]
    pub fn coming(self) -> Self {
        Self { coming: true, ..self }
    }

    /// How long to keep retrying after this error; zero for a permanent one.
    const fn timeout_for(&self, error: &PullError) -> Duration {
        match error {
            PullError::Refused { source: Refused::NotOffered, .. } => self.publication,
            PullError::Open(_) | PullError::Broken { .. } | PullError::Interrupted => self.timeout,
            _ => Duration::ZERO,
        }
    }

    /// Runs the pull. Dropping the future cancels it; the next pull into the same directory reuses the received chunks.
    ///
    /// # Errors
    /// [`PullError`] on a permanent failure, or when retries time out.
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
    /// Opens sessions with the source, one after another, until the pull is complete or fails for good.
    async fn fetch_from_source(&self) -> Result<(), PullError> {
        // A `NotOffered` refusal shows that the source is alive, so it restarts the timeout for connection failures.
        let mut heard = Instant::now();
        loop {
            let Err(error) = self.ask_source().await else { return Ok(()) };
            let mut since = self.transfer.state().last_progress;
            if let PullError::Refused { source: Refused::NotOffered, .. } = &error {
                heard = Instant::now();
            } else {
                since = since.max(heard);
            }
            if since.elapsed() >= self.pull.timeout_for(&error) {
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

    /// Fetches layers from the helpers. Returns only if the pull is complete, and otherwise stays pending.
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
            // A helper without a matching file frees its slot at once.
            if places.is_empty() { Ok(()) } else { session.fetch(plan, &places).await }
        };
        (site, help.await)
    }

    /// Decodes and validates a manifest, and computes its root hash.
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

    /// Checks the source's manifest and, in the first session, plans the pull from the chunks that are already staged.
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
