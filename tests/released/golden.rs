//! Every public type that is signed, stored or sent keeps its released bytes and their meaning.

use std::fs;

use anyhow::{Context, Result, bail, ensure};
use godwit::{api, chunks, runtime};
use godwit_ledger::{attested, block, bundle, genesis, record, replica, state, store};
use godwit_protocol::signed::signing_bytes;
use godwit_protocol::{
    Event, Message, Signable, Signed, abort, bid, capacity, container, decode, encode, handoff, manifest, membership,
    offer, report, vote, word, yield_,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::describe::{self, MESH, hex};
use crate::{ensure_kept, ensure_same};

/// A line of `golden.jsonl`.
#[derive(Deserialize)]
struct Sample {
    #[serde(rename = "type")]
    name: String,
    value: Value,
    /// The canonical bytes in hexadecimal; empty for a type that exists only as JSON.
    #[serde(default)]
    bytes: String,
    /// The bytes that the signature covers, if the type is signed.
    #[serde(default)]
    signed: String,
}

fn samples() -> Result<Vec<Sample>> {
    crate::text("golden.jsonl")?.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

impl Sample {
    fn json<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        let value = T::deserialize(&self.value).context("read the released JSON")?;
        ensure_same("the JSON", &self.value, &json!(value))
    }

    /// Comparing with the JSON catches swapped fields and variants, which would still encode to the same bytes.
    fn decoded<T: Serialize + DeserializeOwned>(&self) -> Result<T> {
        let byte = |at| u8::from_str_radix(&self.bytes[at..at + 2], 16);
        let bytes = (0..self.bytes.len()).step_by(2).map(byte).collect::<Result<Vec<_>, _>>()?;
        let value: T = decode(&bytes).context("decode the released bytes")?;
        ensure!(encode(&value)? == bytes, "the value encodes to other bytes now");
        ensure_same("the decoded value", &self.value, &json!(value))?;
        self.json::<T>()?;
        Ok(value)
    }

    fn binary<T: Serialize + DeserializeOwned>(&self) -> Result<()> {
        self.decoded::<T>().map(drop)
    }

    fn signed<T: Signable + DeserializeOwned>(&self) -> Result<()> {
        let signed: Signed<T> = self.decoded()?;
        ensure!(hex(&signing_bytes(&MESH, &signed.body)?) == self.signed, "the signature covers other bytes now");
        signed.verify(&MESH).map(drop).context("verify the released signature")
    }

    fn check(&self) -> Result<()> {
        match self.name.as_str() {
            "Signed<Yield>" => self.signed::<yield_::Yield>(),
            "Signed<Report>" => self.signed::<report::Report>(),
            "Signed<Capacity>" => self.signed::<capacity::Capacity>(),
            "Signed<Vote>" => self.signed::<vote::Vote>(),
            "Signed<vote::Proposal>" => self.signed::<vote::Proposal>(),
            "Signed<ReclaimApproval>" => self.signed::<abort::ReclaimApproval>(),
            "Signed<Rotation>" => self.signed::<membership::Rotation>(),
            "Signed<membership::Proposal>" => self.signed::<membership::Proposal>(),
            "Signed<Record>" => self.signed::<record::Record>(),
            "Profile" => self.binary::<container::Profile>(),
            "Kind" => self.binary::<container::Kind>(),
            "Mode" => self.binary::<container::Mode>(),
            "Role" => self.binary::<membership::Role>(),
            "Change" => self.binary::<membership::Change>(),
            "Why" => self.binary::<offer::Why>(),
            "Reason" => self.binary::<bid::Reason>(),
            "Message" => self.binary::<Message>(),
            "Event" => self.binary::<Event>(),
            "Word" => self.binary::<word::Word>(),
            "Promise" => self.binary::<handoff::Promise>(),
            "Manifest" => self.binary::<manifest::Manifest>(),
            "Genesis" => self.binary::<genesis::Genesis>(),
            "Committed" => self.binary::<block::Committed>(),
            "Attested" => self.binary::<attested::Attested>(),
            "Bundle" => self.binary::<bundle::Bundle>(),
            "LedgerMessage" => self.binary::<replica::LedgerMessage>(),
            "store::Place" => self.binary::<store::Place>(),
            "state::Seat" => self.binary::<state::Seat>(),
            "state::Author" => self.binary::<state::Author>(),
            "state::Phase" => self.binary::<state::Phase>(),
            "state::Container" => self.binary::<state::Container>(),
            "state::Auction" => self.binary::<state::Auction>(),
            "report::Answer" => self.binary::<godwit_net::report::Answer>(),
            "chunks::Request" => self.binary::<chunks::wire::Request>(),
            "chunks::Refused" => self.binary::<chunks::wire::Refused>(),
            "oci::Said" => self.json::<godwit_oci::link::Said>(),
            "oci::Order" => self.json::<godwit_oci::link::Order>(),
            "engine::Container" => self.json::<runtime::engine::Container>(),
            "runtime::Frozen" => self.json::<runtime::Frozen>(),
            "depart::Init" => self.json::<runtime::depart::Init>(),
            "api::Fault" => self.json::<api::Fault>(),
            "Spec" => self.json::<runtime::Spec>(),
            _ => bail!("no check for this type"),
        }
    }
}

#[test]
fn released_values_decode_to_the_same_meaning_and_encode_to_the_same_bytes() -> Result<()> {
    let samples = samples()?;
    ensure!(!samples.is_empty(), "golden.jsonl is empty");
    let failure = |(line, sample): (usize, &Sample)| {
        sample.check().err().map(|error| format!("golden.jsonl:{line}: {}: {error:#}", sample.name))
    };
    let failures: Vec<String> = (1..).zip(&samples).filter_map(failure).collect();
    ensure!(failures.is_empty(), "released formats have changed:\n{}", failures.join("\n"));
    Ok(())
}

#[test]
fn hashes_ids_frames_and_protocol_names_are_the_released_ones() -> Result<()> {
    let samples = samples()?;
    let first = |name: &str| json!(samples.iter().find(|sample| sample.name == name).map(|sample| &sample.value));
    ensure_kept("derived.txt", &crate::lines("derived.txt")?, &describe::derived(&first)?)
}

/// Compressed batches, prefetched pages and the images that travel beside CRIU's own.
#[test]
fn released_checkpoint_formats_are_read() -> Result<()> {
    let files = fs::read_dir(crate::path("wire/checkpoint"))?.collect::<Result<Vec<_>, _>>()?;
    ensure!(!files.is_empty(), "wire/checkpoint is empty");
    for file in files {
        ensure!(godwit_checkpoint::testing::read(&fs::read(file.path())?), "{} is refused", file.path().display());
    }
    Ok(())
}
