//! Verifies a copy of the ledger from genesis, offline. This implements `godwit audit`.
//!
//! Each block must follow its parent, carry a certificate of the validators of its height, hold only records with valid
//! signatures and preconditions, and lead to the state root in its header. The membership follows from the blocks, so
//! only the genesis has to be trusted.
//!
//! ```text
//!  blocks ─► batches ─► workers: decode, verify all signatures ─► in order: certificate, rules, state
//! ```
//!
//! With a [`Checkpoint`] the hash of one block is trusted as well. The hash chain covers all earlier blocks, so their
//! certificates are not verified. Their records are, because no hash covers the records' signatures.

mod pipeline;

use std::collections::BTreeMap;
use std::error::Error;
use std::str::FromStr;

use godwit_protocol::{Hash, MeshId, Time};
use serde::Serialize;

use crate::block::{BadCertificate, Block, Committed, Height};
use crate::genesis::{BadGenesis, VersionedGenesis};
use crate::quorum::Quorum;
use crate::recover::{Accepted, Break, recovery_in};
use crate::rules::{Applied, BadBlock, validate};
use crate::state::State;
use pipeline::{Judged, Pipeline};

/// The statistics of a ledger that passed the audit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Report {
    /// The mesh.
    pub mesh: MeshId,
    /// The last block's height, which is also their number.
    pub height: Height,
    /// The last block's time.
    pub time: Time,
    /// The hash of the last header.
    pub tip: Hash,
    /// The state root after the last block.
    pub root: Hash,
    /// How many records there are of each kind.
    pub records: BTreeMap<&'static str, u64>,
    /// Members after the last block.
    pub members: usize,
    /// Containers after the last block.
    pub containers: usize,
    /// Offers that have not ended.
    pub open_offers: usize,
    /// Signatures of records and certificates that were verified; those inside of records (yields, approvals, reports) are
    /// verified too, and not counted.
    pub signatures: u64,
    /// The recoveries that the ledger continues through.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<Break>,
    /// The blocks after the checkpoint at which one validator could have forked the ledger.
    pub forkable: Vec<Forkable>,
}

/// Consecutive blocks whose quorums need share only one validator: a sole one, or any of three of which two decide.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Forkable {
    /// The first of them.
    pub from: Height,
    /// The last of them.
    pub to: Height,
    /// The number of their validators.
    pub validators: usize,
}

/// The progress of a running audit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The last block that is good.
    pub height: Height,
    /// As in the [`Report`].
    pub signatures: u64,
}

/// A block that is trusted by its hash, which an earlier audit printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Checkpoint {
    /// Its height.
    pub height: Height,
    /// The hash of its header.
    pub hash: Hash,
}

/// A string is not a checkpoint of the form `HEIGHT:HASH`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected HEIGHT:HASH, such as 4711:0f3c..., with 64 hexadecimal digits")]
pub struct NoCheckpoint;

impl FromStr for Checkpoint {
    type Err = NoCheckpoint;

    fn from_str(text: &str) -> Result<Self, NoCheckpoint> {
        let (height, hash) = text.split_once(':').ok_or(NoCheckpoint)?;
        let height = height.parse().ok().filter(|height| *height > 0).ok_or(NoCheckpoint)?;
        Ok(Self { height: Height(height), hash: hash.parse().map_err(|_| NoCheckpoint)? })
    }
}

/// The first invalid block of a ledger, and its fault.
#[derive(Debug, thiserror::Error)]
#[error("block {height}")]
pub struct Finding {
    /// The height that was due; 0 for the genesis.
    pub height: Height,
    /// What is wrong there.
    #[source]
    pub fault: Fault,
}

/// The reason why a block fails the audit.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The genesis founds no mesh.
    #[error("invalid genesis")]
    Genesis(#[source] BadGenesis),
    /// The copy cannot be read here.
    #[error("cannot read the block")]
    Unreadable(#[source] Box<dyn Error + Send + Sync>),
    /// Another block lies here: one before it was dropped or put in.
    #[error("found block {0} in its place")]
    Missing(Height),
    /// Its validators did not decide on it.
    #[error("invalid certificate")]
    Certificate(#[source] BadCertificate),
    /// It breaks the rules.
    #[error("invalid block")]
    Block(#[source] BadBlock),
    /// It is not the one that is trusted: it, or one before it, was exchanged.
    #[error("its hash {0} differs from the checkpoint's")]
    Checkpoint(Hash),
    /// The trusted block is not there.
    #[error("the ledger ends before this checkpoint")]
    Ends,
    /// It is a valid recovery, and is not accepted.
    #[error(transparent)]
    Recovery(Break),
}

/// A block as input to the audit, which decodes raw bytes on all cores.
#[derive(Clone, Debug)]
pub enum Stored {
    /// Its canonical bytes.
    Bytes(Vec<u8>),
    /// The block.
    Block(Box<Committed>),
}

impl From<Vec<u8>> for Stored {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Bytes(bytes)
    }
}

impl From<Committed> for Stored {
    fn from(committed: Committed) -> Self {
        Self::Block(Box::new(committed))
    }
}

/// Verifies blocks from height 1 on. An empty ledger is honest.
///
/// # Errors
/// The first [`Finding`], with the height at which it lies.
pub fn audit<B, E>(
    genesis: &VersionedGenesis,
    blocks: impl IntoIterator<Item = Result<B, E>>,
) -> Result<Report, Finding>
where
    B: Into<Stored>,
    E: Into<Box<dyn Error + Send + Sync>>,
{
    Auditor::founded(genesis)?.run(blocks, &mut |_| {})
}

/// Verifies a ledger against a trusted genesis and an optional checkpoint.
#[derive(Clone, Debug)]
pub struct Auditor {
    state: State,
    checkpoint: Option<Checkpoint>,
    records: BTreeMap<&'static str, u64>,
    signatures: u64,
    accepted: Accepted,
    recoveries: Vec<Break>,
    forkable: Vec<Forkable>,
}

impl Auditor {
    /// Trusts a genesis.
    ///
    /// # Errors
    /// A [`Finding`] at height 0 if it founds no mesh.
    pub fn founded(genesis: &VersionedGenesis) -> Result<Self, Finding> {
        genesis.check().map_err(|bad| Finding { height: Height(0), fault: Fault::Genesis(bad) })?;
        Ok(Self::since(State::founded(genesis)))
    }

    /// Trusts a state: the blocks begin behind it.
    #[must_use]
    pub fn since(state: State) -> Self {
        let (records, accepted, recoveries, forkable) = Default::default();
        Self { state, checkpoint: None, records, signatures: 0, accepted, recoveries, forkable }
    }

    /// Continues through these recoveries. Any other ends the audit.
    #[must_use]
    pub fn accepting(self, accepted: Accepted) -> Self {
        Self { accepted, ..self }
    }

    /// Trusts a block's hash as well.
    #[must_use]
    pub fn trusting(self, checkpoint: Option<Checkpoint>) -> Self {
        Self { checkpoint, ..self }
    }

    /// Verifies blocks, on all cores, and tells how far it is.
    ///
    /// # Errors
    /// The first [`Finding`], with the height at which it lies.
    pub fn run<B, E>(
        self,
        blocks: impl IntoIterator<Item = Result<B, E>>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Report, Finding>
    where
        B: Into<Stored>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        self.replay(blocks, progress, &mut |_, _| {})
    }

    /// As [`Self::run`], and passes each valid block with its effects to `observe`.
    ///
    /// # Errors
    /// The first [`Finding`], with the height at which it lies.
    pub fn replay<B, E>(
        mut self,
        blocks: impl IntoIterator<Item = Result<B, E>>,
        progress: &mut dyn FnMut(Progress),
        observe: &mut dyn FnMut(&Block, &Applied),
    ) -> Result<Report, Finding>
    where
        B: Into<Stored>,
        E: Into<Box<dyn Error + Send + Sync>>,
    {
        let blocks = blocks.into_iter().map(|block| match block {
            Ok(block) => Ok(block.into()),
            Err(unreadable) => Err(Fault::Unreadable(unreadable.into())),
        });
        let pipeline = Pipeline { mesh: self.state.mesh(), trusted: self.trusted() };
        pipeline.run(blocks, |batch| -> Result<(), Finding> {
            for judged in batch {
                let height = self.state.height().next();
                judged.and_then(|judged| self.take(&judged, observe)).map_err(|fault| Finding { height, fault })?;
            }
            progress(Progress { height: self.state.height(), signatures: self.signatures });
            Ok(())
        })?;
        match self.checkpoint {
            Some(Checkpoint { height, .. }) if height > self.state.height() => {
                Err(Finding { height, fault: Fault::Ends })
            }
            _ => Ok(self.report()),
        }
    }

    /// Up to this height certificates are not looked at.
    fn trusted(&self) -> Height {
        self.checkpoint.map_or(Height(0), |checkpoint| checkpoint.height)
    }

    /// The next block, whose signatures have been judged.
    fn take(
        &mut self,
        Judged { committed, records, votes }: &Judged,
        observe: &mut dyn FnMut(&Block, &Applied),
    ) -> Result<(), Fault> {
        let Committed { block, certificate } = committed;
        let (state, header) = (&self.state, &block.header);
        if header.height != state.height().next() {
            return Err(Fault::Missing(header.height));
        }
        if header.mesh != state.mesh() {
            return Err(Fault::Block(BadBlock::Mesh(header.mesh)));
        }
        let recovery = recovery_in(block);
        if header.height > self.trusted() {
            let (signers, quorum) = match recovery {
                Some(recovery) => (&recovery.plan.validators[..], Quorum::all(recovery.plan.validators.len())),
                None => (state.validators(), state.quorum()),
            };
            let holds = |index: usize| votes.get(index).is_some_and(|holds| *holds);
            certificate.check_by(header, signers, quorum, holds).map_err(Fault::Certificate)?;
        }
        let records = records.as_ref().map_err(|bad| Fault::Block(bad.clone()))?;
        let applied = validate(state, block, records).map_err(Fault::Block)?;
        let after = &applied.state;
        if self.checkpoint.is_some_and(|trusted| trusted.height == header.height && trusted.hash != after.tip()) {
            return Err(Fault::Checkpoint(after.tip()));
        }
        if let Some(recovery) = recovery {
            if header.height > self.trusted() && !self.accepted.has(header, recovery) {
                return Err(Fault::Recovery(Break::at(header)));
            }
            self.recoveries.push(Break::at(header));
        }
        if header.height > self.trusted() && recovery.is_none() && state.quorum().rests_on_one() {
            let (at, validators) = (header.height, state.validators().len());
            match self.forkable.last_mut().filter(|last| last.to.next() == at && last.validators == validators) {
                Some(last) => last.to = at,
                None => self.forkable.push(Forkable { from: at, to: at, validators }),
            }
        }
        observe(block, &applied);
        self.state = applied.state;
        self.signatures += (records.len() + votes.len()) as u64;
        for record in records {
            *self.records.entry(record.body.message.name()).or_default() += 1;
        }
        Ok(())
    }

    fn report(self) -> Report {
        let state = self.state;
        Report {
            mesh: state.mesh(),
            height: state.height(),
            time: state.time(),
            tip: state.tip(),
            root: state.root(),
            records: self.records,
            members: state.members().count(),
            containers: state.container_count(),
            open_offers: state.offers().count(),
            signatures: self.signatures,
            recoveries: self.recoveries,
            forkable: self.forkable,
        }
    }
}

#[cfg(test)]
mod tests;
