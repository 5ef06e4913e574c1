//! Builds and validates blocks.
//!
//! A block applies the deadlines that are due at its time, then its offers, then all other records. So a bid can share
//! a block with its offer, and a late bid loses. One record that violates its precondition invalidates the whole block:
//! the proposer should have left it out. A recovery, and a record that sets the time back, each have a block to themselves.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::LazyLock;

use godwit_protocol::bounded::List;
use godwit_protocol::signed::Keys;
use godwit_protocol::version::{NEWEST_RULES, supports};
use godwit_protocol::{Event, Forged, Hash, Malformed, MeshId, Message, RecordId, SiteId, Time, encode};

use crate::apply::Work;
use crate::block::{Block, Header, Height, MAX_BLOCK, MAX_RECORDS};
use crate::merkle::records_root;
use crate::record::{MAX_RECORD, Measured, SignedRecord, VerifiedRecord};
use crate::recover::recovery_in;
use crate::refusal::Refusal;
use crate::state::State;

/// More than a header and the length of the list take, encoded.
const HEADER_ROOM: usize = 512;

/// With fewer records a thread costs more than it saves: a signature takes some 40 µs to verify.
const RECORDS_A_THREAD: usize = 16;

/// The result of applying a block: the new state, its events and its record ids.
#[derive(Clone, Debug)]
pub struct Applied {
    /// The state after it.
    pub state: State,
    /// What changed, in order.
    pub events: Vec<Event>,
    /// The ids of the block's records.
    pub records: Vec<RecordId>,
}

/// The reason why a block is not a valid successor of the state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBlock {
    #[error("it needs rules {0}, and this godwit supports rules up to {NEWEST_RULES}: upgrade godwit")]
    Rules(u16),
    #[error("it belongs to mesh {0}")]
    Mesh(MeshId),
    #[error("it has height {got}, the next is {want}")]
    Height { want: Height, got: Height },
    #[error("its parent is {got}, the last block is {want}")]
    Parent { want: Hash, got: Hash },
    #[error("its time {got} is not after its parent's, {parent}")]
    Time { parent: Time, got: Time },
    #[error("it names validator set {got}, expected {want}")]
    Validators { want: Hash, got: Hash },
    #[error("its proposer {0} is not a validator of its height")]
    Proposer(SiteId),
    #[error("it has {0} bytes; the limit is {MAX_BLOCK}")]
    TooLarge(usize),
    #[error("cannot encode record {index}")]
    Malformed {
        index: usize,
        #[source]
        source: Malformed,
    },
    #[error("record {index} is forged")]
    Forged {
        index: usize,
        #[source]
        source: Forged,
    },
    #[error("record {0} is not the one whose signature was verified")]
    Unverified(usize),
    #[error("record {0} is an offer, but offers must precede all other records")]
    Order(usize),
    #[error("record {0} occurs twice")]
    Twice(RecordId),
    #[error("its header has records root {want}, but its records hash to {got}")]
    Records { want: Hash, got: Hash },
    #[error("it holds no record and closes no auction")]
    Empty,
    #[error("record {index} ({id}) is refused")]
    Refused {
        index: usize,
        id: RecordId,
        #[source]
        source: Refusal,
    },
    #[error("its header's state root is {want}, applying it leads to {got}")]
    State { want: Hash, got: Hash },
    #[error("it follows rules {got}, and the mesh follows rules {want} at its height")]
    WrongRules { want: u16, got: u16 },
    #[error("record {0} needs a block to itself")]
    NotAlone(usize),
}

impl BadBlock {
    /// Whether all blocks of this hash are bad. The hash covers the header, and by it what the records say. Signatures, and
    /// records that are not the header's, may have been bent by whoever passed the block on.
    #[must_use]
    pub const fn is_by_its_hash(&self) -> bool {
        !matches!(self, Self::Malformed { .. } | Self::Forged { .. } | Self::Unverified(_) | Self::Records { .. })
    }
}

/// Builds the next block: takes those candidates whose preconditions hold, in their order but offers first, within the
/// limits of a block; says why it left out the others. The block's time is `time`, or just after the last block's.
///
/// If it took none, the block is valid only if its time ends some bidding: see [`State::due`].
///
/// # Panics
/// Never: the limits kept here are those of the types.
pub fn build(
    state: &State,
    proposer: SiteId,
    time: Time,
    candidates: impl IntoIterator<Item = VerifiedRecord>,
) -> (Block, Applied, Vec<(RecordId, Refusal)>) {
    let (mesh, candidates) = (state.mesh(), candidates.into_iter().collect::<Vec<_>>());
    // A record without canonical form has no id to report it by, and no signature could have been verified over it.
    let measured = candidates.iter().filter_map(|record| Measured::of(&mesh, record).ok());
    build_of(state, proposer, time, measured)
}

/// As [`build`], of candidates that were measured before.
pub(crate) fn build_of<'a>(
    state: &State,
    proposer: SiteId,
    time: Time,
    candidates: impl Iterator<Item = Measured<'a>>,
) -> (Block, Applied, Vec<(RecordId, Refusal)>) {
    let (back, others): (Vec<_>, Vec<_>) = candidates.partition(|it| it.record.body.message.sets_time_back());
    let mut left_out = Vec::new();
    for candidate in back {
        match state.judge_at(time).check(candidate.record) {
            Ok(()) => return fill(Work::begin(state, time), state, proposer, time, vec![candidate]),
            Err(refusal) => left_out.push((candidate.id, refusal)),
        }
    }
    let time = time.max(Time(state.time().0.saturating_add(1)));
    let (block, applied, refused) = fill(Work::begin(state, time), state, proposer, time, others);
    left_out.extend(refused);
    (block, applied, left_out)
}

/// Builds the block of a recovery. Its time is `time`, or just after the last block's.
pub(crate) fn build_recovery(state: &State, time: Time, record: Measured<'_>) -> Result<Block, Refusal> {
    let time = time.max(Time(state.time().0.saturating_add(1)));
    let mut work = Work::begin(state, time);
    work.is_recovery = true;
    let (block, _, refused) = fill(work, state, record.record.author, time, vec![record]);
    refused.into_iter().next().map_or(Ok(block), |(_, refusal)| Err(refusal))
}

fn fill(
    mut work: Work,
    state: &State,
    proposer: SiteId,
    time: Time,
    candidates: Vec<Measured<'_>>,
) -> (Block, Applied, Vec<(RecordId, Refusal)>) {
    let mesh = state.mesh();
    let (offers, others): (Vec<_>, Vec<_>) = candidates.into_iter().partition(|candidate| is_offer(candidate.record));
    let (mut records, mut ids, mut left_out) = (Vec::new(), Vec::new(), Vec::new());
    let mut room = MAX_BLOCK - HEADER_ROOM;
    for Measured { record, id, size, .. } in offers.into_iter().chain(others) {
        let taken = if size > MAX_RECORD {
            Err(Refusal::TooLarge { size })
        } else if size > room || records.len() == MAX_RECORDS {
            Err(Refusal::BlockFull)
        } else {
            work.record(record, &id)
        };
        match taken {
            Ok(()) => {
                room -= size;
                records.push(record.clone());
                ids.push(id);
            }
            Err(refusal) => left_out.push((id, refusal)),
        }
    }
    let (mut after, events) = work.finish();
    let header = Header {
        rules: state.rules(),
        mesh,
        height: state.height().next(),
        parent: state.tip(),
        time,
        proposer,
        validators: state.validators_hash(),
        records: records_root(&ids),
        state: after.root(),
    };
    after.advance(&header);
    let records = List::new(records).expect("no more than a block holds were taken");
    (Block { header, records }, Applied { state: after, events, records: ids }, left_out)
}

/// On how many threads signatures are verified. The system is asked once: it reads several files for the answer.
pub(crate) fn cores() -> usize {
    static CORES: LazyLock<usize> = LazyLock::new(|| std::thread::available_parallelism().map_or(1, NonZeroUsize::get));
    *CORES
}

/// Verifies the signatures of a block's records, on all cores.
///
/// # Errors
/// [`BadBlock::Forged`] names the first record whose signature does not hold.
pub fn verify_records(mesh: &MeshId, block: &Block) -> Result<Vec<VerifiedRecord>, BadBlock> {
    verify_these(mesh, &block.records.iter().enumerate().collect::<Vec<_>>())
}

/// As [`verify_records`], of some of a block's records, each with its place.
pub(crate) fn verify_these(mesh: &MeshId, records: &[(usize, &SignedRecord)]) -> Result<Vec<VerifiedRecord>, BadBlock> {
    let share = records.len().div_ceil(cores()).max(RECORDS_A_THREAD);
    if records.len() <= share {
        return verify_some(mesh, records.iter().copied(), &mut Keys::default());
    }
    std::thread::scope(|scope| {
        let verify = |part| move || verify_some(mesh, <[_]>::iter(part).copied(), &mut Keys::default());
        let threads: Vec<_> = records.chunks(share).map(|part| scope.spawn(verify(part))).collect();
        let mut all = Vec::with_capacity(records.len());
        for thread in threads {
            all.extend(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(all)
    })
}

/// Verifies records of a block, each with its place, on this thread.
pub(crate) fn verify_some<'a>(
    mesh: &MeshId,
    records: impl Iterator<Item = (usize, &'a SignedRecord)>,
    keys: &mut Keys,
) -> Result<Vec<VerifiedRecord>, BadBlock> {
    let verified = records.map(|(index, record)| {
        record.clone().verify_with(mesh, keys).map_err(|source| BadBlock::Forged { index, source })
    });
    verified.collect()
}

/// Judges a block by the state before it, with its records as [`verify_records`] gave them. The proposer's clock is not
/// judged here: that belongs to a block's first proposal alone.
///
/// # Errors
/// [`BadBlock`] names the first rule it breaks.
pub fn validate(state: &State, block: &Block, verified: &[VerifiedRecord]) -> Result<Applied, BadBlock> {
    check_header(state, &block.header)?;
    validate_records(state, block, &measure_all(&state.mesh(), verified.iter().map(|record| &**record))?)
}

/// As [`validate`], for a block that this site has stored. It takes the records' signatures as checked.
pub(crate) fn replay(state: &State, block: &Block) -> Result<Applied, BadBlock> {
    let mut records = measure_all(&state.mesh(), block.records.iter())?;
    records.iter_mut().for_each(|record| record.is_certified = true);
    validate_of(state, block, &records)
}

pub(crate) fn measure_all<'a>(
    mesh: &MeshId,
    records: impl Iterator<Item = &'a SignedRecord>,
) -> Result<Vec<Measured<'a>>, BadBlock> {
    let measure = |(index, record)| Measured::of(mesh, record).map_err(|source| BadBlock::Malformed { index, source });
    records.enumerate().map(measure).collect()
}

/// As [`validate`], with records that were measured before.
pub(crate) fn validate_of(state: &State, block: &Block, verified: &[Measured<'_>]) -> Result<Applied, BadBlock> {
    check_header(state, &block.header)?;
    validate_records(state, block, verified)
}

fn validate_records(state: &State, block: &Block, verified: &[Measured<'_>]) -> Result<Applied, BadBlock> {
    let ids = check_records(block, verified)?;
    check_origin(state, block)?;
    if ids.is_empty() && state.due().is_none_or(|due| block.header.time < due) {
        return Err(BadBlock::Empty);
    }
    let mut work = Work::begin(state, block.header.time);
    work.is_recovery = recovery_in(block).is_some();
    for (index, Measured { record, id, is_certified, .. }) in verified.iter().enumerate() {
        work.is_certified = *is_certified;
        work.record(record, id).map_err(|source| match source {
            Refusal::UnknownRules(rules) => BadBlock::Rules(rules),
            source => BadBlock::Refused { index, id: *id, source },
        })?;
    }
    let (mut after, events) = work.finish();
    if block.header.state != after.root() {
        return Err(BadBlock::State { want: block.header.state, got: after.root() });
    }
    after.advance(&block.header);
    Ok(Applied { state: after, events, records: ids })
}

fn is_offer(record: &SignedRecord) -> bool {
    matches!(record.body.message.untagged(), Message::Offer(_))
}

fn check_header(state: &State, header: &Header) -> Result<(), BadBlock> {
    if !supports(header.rules) {
        return Err(BadBlock::Rules(header.rules));
    }
    if header.rules != state.rules() {
        return Err(BadBlock::WrongRules { want: state.rules(), got: header.rules });
    }
    if header.mesh != state.mesh() {
        return Err(BadBlock::Mesh(header.mesh));
    }
    if header.height != state.height().next() {
        return Err(BadBlock::Height { want: state.height().next(), got: header.height });
    }
    if header.parent != state.tip() {
        return Err(BadBlock::Parent { want: state.tip(), got: header.parent });
    }
    if header.validators != state.validators_hash() {
        return Err(BadBlock::Validators { want: state.validators_hash(), got: header.validators });
    }
    Ok(())
}

/// Checks the header's time and proposer, which depend on the records. So those must be known to be the header's.
fn check_origin(state: &State, block: &Block) -> Result<(), BadBlock> {
    let Block { header, records } = block;
    let sets_time_back = records.iter().position(|record| record.body.message.sets_time_back());
    if let Some(index) = sets_time_back.filter(|_| records.len() > 1) {
        return Err(BadBlock::NotAlone(index));
    }
    if header.time <= state.time() && sets_time_back.is_none() {
        return Err(BadBlock::Time { parent: state.time(), got: header.time });
    }
    let may_propose = recovery_in(block)
        .map_or(state.validators().contains(&header.proposer), |recovery| recovery.plan.initiator == header.proposer);
    if may_propose { Ok(()) } else { Err(BadBlock::Proposer(header.proposer)) }
}

/// The records' ids, if the records are those verified, under the header's root, in order, unique and within limits.
fn check_records(block: &Block, verified: &[Measured<'_>]) -> Result<Vec<RecordId>, BadBlock> {
    let records = &block.records;
    let is_same = |one: &SignedRecord, other: &SignedRecord| std::ptr::eq(one, other) || one == other;
    let differs =
        |index: &usize| verified.get(*index).is_none_or(|verified| !is_same(verified.record, &records[*index]));
    if let Some(index) = (0..records.len()).find(differs) {
        return Err(BadBlock::Unverified(index));
    }
    if verified.len() > records.len() {
        return Err(BadBlock::Unverified(records.len()));
    }
    // First of all that is about the records: whatever is wrong with others than the header's is not this block's fault.
    let ids: Vec<RecordId> = verified.iter().map(|record| record.id).collect();
    let got = records_root(&ids);
    if block.header.records != got {
        return Err(BadBlock::Records { want: block.header.records, got });
    }
    if let Some(index) = verified.iter().position(|record| record.size > MAX_RECORD) {
        let Measured { id, size, .. } = verified[index];
        return Err(BadBlock::Refused { index, id, source: Refusal::TooLarge { size } });
    }
    let size = size_of(&block.header, verified.iter().map(|record| record.size));
    if size > MAX_BLOCK {
        return Err(BadBlock::TooLarge(size));
    }
    let first_other = records.iter().position(|record| !is_offer(record)).unwrap_or(records.len());
    if let Some(index) = records[first_other..].iter().position(is_offer) {
        return Err(BadBlock::Order(first_other + index));
    }
    let mut seen = BTreeSet::new();
    match ids.iter().find(|id| !seen.insert(**id)) {
        Some(id) => Err(BadBlock::Twice(*id)),
        None => Ok(ids),
    }
}

/// The encoded size of a block with records of these sizes.
fn size_of(header: &Header, records: impl ExactSizeIterator<Item = usize>) -> usize {
    // The encoding of a list is its length and then its items; what is encoded alone begins with the version.
    let frame = |part: Result<Vec<u8>, Malformed>| part.map_or(usize::MAX, |bytes| bytes.len());
    let (header, length) = (frame(encode(header)), frame(encode(&records.len())) - 1);
    records.fold(header.saturating_add(length), |sum, size| sum.saturating_add(size - 1))
}

#[cfg(test)]
mod tests;
