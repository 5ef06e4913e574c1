//! The state that all sessions of one pull share: the plan, the pieces still missing, and the progress.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use godwit_net::{Endpoint, Refusal};
use godwit_protocol::handoff::manifest::{File, Manifest};
use godwit_protocol::{Hash, SiteId};
use tokio::sync::SetOnce;

use super::error::PullError;
use super::pending::PendingPieces;
use super::stage::{Piece, Stage};
use super::wire::ChunkIndex;

/// How far a pull is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that are there and verified.
    pub done: u64,
    /// Bytes of the manifest.
    pub total: u64,
}

/// A pull in progress, shared by its sessions with the source and the helpers.
pub struct Transfer<'a> {
    endpoint: Endpoint,
    source: SiteId,
    pub tell: &'a (dyn Fn(Progress) + Send + Sync),
    /// Made when the source's first manifest has arrived.
    pub plan: SetOnce<Plan>,
    state: Mutex<State>,
}

/// What is to be laid out.
pub struct Plan {
    /// Where.
    pub stage: Arc<Stage>,
    /// What was missing there.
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

/// Where a site has the files of a plan: their indices in its own manifest.
pub struct FileIndices(Vec<Option<u32>>);

impl FileIndices {
    /// By name and content.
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

    /// Where to ask for a piece.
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
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The final state, and the plan if a manifest arrived.
    pub fn into_parts(self) -> (State, Option<Plan>) {
        (self.state.into_inner().unwrap_or_else(PoisonError::into_inner), self.plan.into_inner())
    }

    /// The endpoint that it goes over.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether everything is here; not before it is known what that is.
    pub fn is_complete(&self) -> bool {
        self.plan.get().is_some() && self.state().pending.is_complete()
    }

    /// What to ask next of a site that has its files at these places, and does not owe what is `owed` already.
    pub fn next(&self, plan: &Plan, places: &FileIndices, owed: impl Fn(usize) -> bool) -> Option<(usize, ChunkIndex)> {
        let find = |piece: usize| places.find(&plan.pieces[piece]);
        let piece = self.state().pending.next(Instant::now(), |piece| find(piece).is_some() && !owed(piece))?;
        Some((piece, find(piece)?))
    }

    /// What a site owed and will not send.
    pub fn give_back(&self, pieces: impl IntoIterator<Item = usize>) {
        let mut state = self.state();
        pieces.into_iter().for_each(|piece| state.pending.give_back(piece));
    }

    /// Bytes of a chunk came over the network.
    pub fn travelled(&self, bytes: usize) {
        self.state().transferred += bytes as u64;
    }

    /// A piece is in its places.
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

    /// A piece was not what its hash names. The first time it may have been a fault; the second time it is the source's. A
    /// helper is left at once.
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
