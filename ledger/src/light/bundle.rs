//! A self-contained proof file, which shows that the mesh committed one record. Verifying it needs neither a copy of
//! the ledger nor a connection to a site.
//!
//! ```text
//!  magic (8) │ version (1) │ canonical bytes of: genesis, validator chain, header, certificate, inclusion, record
//! ```
//!
//! Version 2 is only for a validator chain that version 1 cannot hold. It has the genesis, each link and the record in frames
//! of their own: `length (4) │ canonical bytes`.
//!
//! `docs/proof-format.md` specifies it byte by byte and `tests/golden/` has examples, for independent verifiers.
//! [`super::validator_chain`] states the trust assumptions. The verifier must compare the mesh id with one that it
//! trusts.

use godwit_protocol::bounded::List;
use godwit_protocol::{Hash, Malformed, MeshId, Message, RecordId, SiteId, Time, decode, encode};
use serde::{Deserialize, Serialize};

use super::certified_record::{BadAttested, CertifiedRecord};
use super::validator_chain::{BadLineage, UNPAGED_LINKS_MAX, ValidatorChain};
use crate::block::Height;
use crate::genesis::{Genesis, VersionedGenesis};
use crate::recover::{Accepted, Break};

/// With what a proof begins.
pub const MAGIC: [u8; 8] = *b"GDWPROOF";

/// The format's version, the byte behind [`MAGIC`].
pub const VERSION: u8 = 1;

/// The version of a proof whose validator chain is too long for [`VERSION`].
pub const FRAMED_VERSION: u8 = 2;

/// The largest proof of version 1: what the codec takes, and its head.
pub const MAX_BUNDLE: usize = MAGIC.len() + 1 + godwit_protocol::codec::LIMIT;

/// A record with everything needed to verify it from the genesis.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bundle {
    /// The mesh's founding document; its hash is the mesh's id.
    pub genesis: Genesis,
    /// How the validators of the record's height follow from it.
    pub lineage: ValidatorChain,
    /// The record, and that they agreed on it.
    pub attested: CertifiedRecord,
}

/// The reason why a proof is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadBundle {
    /// It is something else.
    #[error("this is no proof: it does not begin with `GDWPROOF`")]
    Magic,
    /// It was written by another program than this one.
    #[error("it has version {0} of the format; the newest known here is {FRAMED_VERSION}")]
    Version(u8),
    /// It is cut off, or was changed.
    #[error("it is damaged")]
    Malformed(#[from] Malformed),
    /// The validators of its height do not follow from its genesis.
    #[error("its validators do not follow from its genesis")]
    Lineage(#[from] BadLineage),
    /// The mesh did not agree on the record.
    #[error(transparent)]
    Record(#[from] BadAttested),
}

/// The facts that a verified proof establishes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Proved {
    /// The mesh: everything below holds in this one, and it is what has to be compared.
    pub mesh: MeshId,
    /// The record.
    pub record: RecordId,
    /// Who said it.
    pub author: SiteId,
    /// The height of its block.
    pub height: Height,
    /// The block's time.
    pub time: Time,
    /// Its place in the block, from 0.
    pub index: u32,
    /// The block's records.
    pub count: u32,
    /// The hash of the block's header: a checkpoint.
    pub block: Hash,
    /// Validators that signed the block.
    pub signers: Vec<SiteId>,
    /// How many validators there were.
    pub validators: usize,
    /// How often they had changed.
    pub changes: usize,
    /// The record, without its attributes.
    pub message: Message,
    /// The accepted recoveries up to its block.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recoveries: Vec<Break>,
}

impl Bundle {
    /// As a file.
    ///
    /// # Errors
    /// [`Malformed`] if a part exceeds the codec's limit.
    pub fn to_bytes(&self) -> Result<Vec<u8>, Malformed> {
        if self.lineage.links.len() <= UNPAGED_LINKS_MAX
            && let Ok(body) = encode(self)
        {
            return Ok([&MAGIC[..], &[VERSION], &body].concat());
        }
        let mut bytes = [&MAGIC[..], &[FRAMED_VERSION]].concat();
        let records = self.lineage.links.iter().chain([&self.attested]).map(encode);
        for frame in std::iter::once(encode(&self.genesis)).chain(records) {
            let frame = frame?;
            bytes.extend(u32::try_from(frame.len()).map_err(|_| Malformed::TooLong(frame.len()))?.to_be_bytes());
            bytes.extend(frame);
        }
        Ok(bytes)
    }

    fn from_frames(mut rest: &[u8]) -> Result<Self, Malformed> {
        let genesis = decode(next_frame(&mut rest)?)?;
        let (mut links, mut attested) = (Vec::new(), decode(next_frame(&mut rest)?)?);
        while !rest.is_empty() {
            links.push(std::mem::replace(&mut attested, decode(next_frame(&mut rest)?)?));
        }
        Ok(Self { genesis, lineage: ValidatorChain { links: List::first(links) }, attested })
    }

    /// From a file; nothing in it is believed.
    ///
    /// # Errors
    /// [`BadBundle`] if it is none.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, BadBundle> {
        let (version, body) = bytes.strip_prefix(&MAGIC).and_then(<[u8]>::split_first).ok_or(BadBundle::Magic)?;
        let bundle: Self = match *version {
            VERSION => decode(body)?,
            FRAMED_VERSION => Self::from_frames(body)?,
            other => return Err(BadBundle::Version(other)),
        };
        // The length of its chain decides a proof's version, so that it has one form.
        if bundle.to_bytes()? == bytes { Ok(bundle) } else { Err(Malformed::NotCanonical.into()) }
    }

    /// What it proves of the mesh that it names.
    ///
    /// # Errors
    /// [`BadBundle`] says what is wrong with it.
    pub fn check(&self) -> Result<Proved, BadBundle> {
        self.check_accepting(&Accepted::default())
    }

    /// As [`Bundle::check`], also through accepted recoveries.
    ///
    /// # Errors
    /// [`BadBundle`] says what is wrong with it.
    pub fn check_accepting(&self, accepted: &Accepted) -> Result<Proved, BadBundle> {
        // A header of another mesh is refused below.
        let genesis = VersionedGenesis::of_mesh(&self.genesis, &self.attested.header.mesh);
        let validators =
            self.lineage.follow_accepting(&genesis.unwrap_or_else(|| self.genesis.clone().into()), accepted)?;
        let (id, record) = self.attested.check(&validators)?;
        let CertifiedRecord { inclusion, header, certificate, .. } = &self.attested;
        Ok(Proved {
            mesh: validators.mesh(),
            record: id,
            author: record.author,
            height: header.height,
            time: header.time,
            index: inclusion.index,
            count: inclusion.count,
            block: header.hash(),
            signers: certificate.signatures.iter().map(|(site, _)| *site).collect(),
            validators: validators.sites().len(),
            changes: self.lineage.links.len(),
            message: record.body.message.untagged().clone(),
            recoveries: validators.recoveries().to_vec(),
        })
    }
}

fn next_frame<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], Malformed> {
    let bytes: &'a [u8] = rest;
    let split = bytes
        .split_first_chunk()
        .and_then(|(length, after)| after.split_at_checked(u32::from_be_bytes(*length) as usize));
    let (frame, after) = split.ok_or_else(|| Malformed::Invalid("it ends early".to_owned()))?;
    *rest = after;
    Ok(frame)
}

#[cfg(test)]
mod tests;
