//! The state that all sessions of one pull share: the plan, the pieces still missing, and the progress.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Instant;

use godwit_net::{Endpoint, Refusal};
use godwit_protocol::handoff::manifest::{File, Manifest};
use godwit_protocol::{Hash, SiteId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::SetOnce;

use super::error::PullError;
use super::pending::PendingPieces;
use super::stage::{Piece, Stage};
use super::wire::ChunkIndex;

/// The progress of a pull.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes that are written and verified.
    pub done: u64,
    /// The total size of the files to pull, in bytes.
    pub total: u64,
}

/// A pull in progress, shared by its sessions with the source and the helpers.
pub struct Transfer<'a> {
    endpoint: Endpoint,
    source: SiteId,
    pub tell: &'a (dyn Fn(Progress) + Send + Sync),
    /// The plan, which is set when the source's first manifest arrives.
    pub plan: SetOnce<Plan>,
    state: Mutex<State>,
}

/// The work of a pull, derived from the source's manifest.
pub struct Plan {
    /// The staging directory.
    pub stage: Arc<Stage>,
    /// The pieces that the staging directory lacked at the start.
    pub pieces: Vec<Arc<Piece>>,
    /// The root of the source's manifest.
    pub root: Hash,
}

pub struct State {
    pub pending: PendingPieces,
    /// Pieces that the source sent corrupt once.
    struck: HashSet<usize>,
    pub progress: Progress,
    pub transferred: u64,
    pub reconnections: u32,
    pub last_progress: Instant,
}

/// For each file of the plan, its index in a serving site's manifest, if that site has it.
pub struct FileIndices(Vec<Option<u32>>);

impl FileIndices {
    /// Matches the files of two manifests by name and content.
    pub fn of(ours: &Manifest, theirs: &Manifest) -> Self {
        let all: HashMap<&str, (u32, &File)> =
            (0..).zip(theirs.files.iter()).map(|(index, file)| (file.path.as_str(), (index, file))).collect();
        let find = |file: &File| {
            let (index, other) = all.get(file.path.as_str())?;
            (*other == file).then_some(*index)
        };
        Self(ours.files.iter().map(find).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.iter().all(Option::is_none)
    }

    /// The index by which to request a piece from the site, if the site has it.
    pub fn find(&self, piece: &Piece) -> Option<ChunkIndex> {
        let there = |at: &ChunkIndex| self.0[at.file as usize].map(|file| ChunkIndex { file, chunk: at.chunk });
        piece.places.iter().find_map(there)
    }
}

impl<'a> Transfer<'a> {
    pub fn new(endpoint: Endpoint, source: SiteId, tell: &'a (dyn Fn(Progress) + Send + Sync)) -> Self {
        let state = State {
            pending: PendingPieces::new(0),
            struck: HashSet::new(),
            progress: Progress::default(),
            transferred: 0,
            reconnections: 0,
            last_progress: Instant::now(),
        };
        Self { endpoint, source, tell, plan: SetOnce::new(), state: Mutex::new(state) }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The final state, and the plan if a manifest arrived.
    pub fn into_parts(self) -> (State, Option<Plan>) {
        (self.state.into_inner(), self.plan.into_inner())
    }

    /// The network endpoint of the pull.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether all pieces are written; `false` until there is a plan.
    pub fn is_complete(&self) -> bool {
        self.plan.get().is_some() && self.state().pending.is_complete()
    }

    /// The next piece to request from a site, with its index there. Skips the pieces already requested from that site (`owed`).
    pub fn next(&self, plan: &Plan, places: &FileIndices, owed: impl Fn(usize) -> bool) -> Option<(usize, ChunkIndex)> {
        let find = |piece: usize| places.find(&plan.pieces[piece]);
        let piece = self.state().pending.next(Instant::now(), |piece| find(piece).is_some() && !owed(piece))?;
        Some((piece, find(piece)?))
    }

    /// Requeues requested pieces that a site will not deliver.
    pub fn give_back(&self, pieces: impl IntoIterator<Item = usize>) {
        let mut state = self.state();
        pieces.into_iter().for_each(|piece| state.pending.give_back(piece));
    }

    /// Counts the bytes of a received chunk.
    pub fn travelled(&self, bytes: usize) {
        self.state().transferred += bytes as u64;
    }

    /// Marks a piece as written, and reports the progress.
    pub fn written(&self, plan: &Plan, piece: usize) {
        let progress = {
            let mut state = self.state();
            if !state.pending.arrived(piece) {
                return;
            }
            state.last_progress = Instant::now();
            state.progress.done +=
                plan.pieces[piece].places.iter().map(|at| plan.stage.extent(*at).1 as u64).sum::<u64>();
            state.progress
        };
        (self.tell)(progress);
    }

    /// Requeues a piece that failed its hash check. The source gets one retry per piece, because the fault may be transient; a
    /// helper's session fails at once.
    pub fn corrupt(&self, from: SiteId, plan: &Plan, piece: usize) -> Result<(), PullError> {
        self.endpoint.refusals().refuse(from, Refusal::CorruptChunk);
        self.give_back([piece]);
        if from == self.source && self.state().struck.insert(piece) {
            return Ok(());
        }
        let place = plan.pieces[piece].places[0];
        let file = plan.stage.manifest().files[place.file as usize].path.to_string();
        Err(PullError::Corrupt { from, file, chunk: place.chunk })
    }
}
