//! Reads blocks, proofs and old handoffs from the store, and checks proofs.

use godwit_api::caller::Caller;
use godwit_api::error::{ApiProblem, Kind};
use godwit_api::request::FOUND_MAX;
use godwit_api::routes::BLOCKS_MAX;
use godwit_api::view::{BlockView, Explanation, HandoffView, ProofCheck, ProvedRecord};
use godwit_daemon_core::history::History;
use godwit_daemon_core::history::describe::summary;
use godwit_daemon_core::snapshot::Snapshot;
use godwit_ledger::block::{Committed, Height};
use godwit_ledger::light::bundle::Bundle;
use godwit_ledger::recover::{Accepted, recovery_of};
use godwit_ledger::store::{Archive, StoreError};
use godwit_options::error::chain;
use godwit_protocol::record::membership::Role;
use godwit_protocol::{Event, OfferId, RecordId, SiteId};

/// Maximum number of blocks that are scanned for the end of an old offer.
const REPLAYED_MAX: usize = 10_000;

/// A snapshot together with the block store. The store may have newer blocks, and may prune its oldest at any time.
#[derive(Clone, Copy)]
pub(super) struct Stored<'a> {
    pub snapshot: &'a Snapshot,
    pub archive: &'a Archive,
}

#[allow(clippy::needless_pass_by_value)] // `map_err` passes the error by value.
pub(super) fn failed(error: StoreError) -> ApiProblem {
    ApiProblem::failed(&error)
}

fn unknown_offer(offer: &OfferId) -> ApiProblem {
    ApiProblem::new(Kind::NotFound, format!("offer {offer} is not in this site's ledger"))
        .remedy("`godwit offers` lists recent offers; a site with `retain = \"all\"` has all of them")
}

impl Stored<'_> {
    pub fn blocks(self, from: Height, most: u16) -> Result<Vec<BlockView>, ApiProblem> {
        let heights =
            (from.max(self.snapshot.base).0..=self.snapshot.state.height().0).take(most.min(BLOCKS_MAX).into());
        let blocks = heights.filter_map(|height| self.archive.block(Height(height)).transpose());
        blocks.map(|block| Ok(self.snapshot.block(&block.map_err(failed)?))).collect()
    }

    pub fn raw(self, from: Height, most: u16) -> Result<Vec<Vec<u8>>, ApiProblem> {
        self.archive.page(from, most.into()).map_err(failed)
    }

    pub fn find(self, prefix: &str) -> Result<Vec<RecordId>, ApiProblem> {
        self.archive.find(prefix, FOUND_MAX).map_err(failed)
    }

    pub fn prove(self, record: &RecordId) -> Result<Vec<u8>, ApiProblem> {
        let prove = || self.archive.prove(self.snapshot.state.founding(), record);
        // Retry once: a block that is pruned between the index lookup and the block's read looks like corruption.
        let bundle = prove().or_else(|_| prove()).map_err(failed)?.ok_or_else(|| {
            ApiProblem::new(Kind::NotFound, format!("record {record} is not in the ledger"))
                .remedy("`godwit log` lists the records")
        })?;
        bundle.to_bytes().map_err(|error| ApiProblem::failed(&error))
    }

    pub fn handoff(self, offer: &OfferId) -> Result<HandoffView, ApiProblem> {
        if let Some(recent) = self.snapshot.history.handoff(offer) {
            return Ok(recent);
        }
        self.replay(offer).map_err(failed)?.handoff(offer).ok_or_else(|| unknown_offer(offer))
    }

    pub fn explain(self, offer: &OfferId) -> Result<Explanation, ApiProblem> {
        let state = &self.snapshot.state;
        let eligible = state.members().filter(|member| member.role != Role::Observer);
        let members: Vec<SiteId> = eligible.map(|member| member.site).collect();
        let explain = |history: &History| history.explain(offer, &members, state.strategy().policy);
        if let Some(recent) = explain(&self.snapshot.history) {
            return Ok(recent);
        }
        explain(&self.replay(offer).map_err(failed)?).ok_or_else(|| unknown_offer(offer))
    }

    /// Returns a copy of the history into which an old offer's events are replayed from the block store.
    fn replay(self, offer: &OfferId) -> Result<History, StoreError> {
        let mut history = self.snapshot.history.clone();
        let Some(place) = self.archive.locate(&RecordId(offer.0))? else { return Ok(history) };
        for height in (place.height.0..=self.snapshot.state.height().0).take(REPLAYED_MAX).map(Height) {
            let mut events = self.archive.events(height)?;
            events.retain(|event| event.offer() == Some(*offer));
            if events.is_empty() && height > place.height {
                continue;
            }
            let Some(Committed { block, .. }) = self.archive.block(height)? else { break };
            history.note_records(&block);
            events.iter().for_each(|event| history.committed(block.header.time, event));
            // If the record's own block has no events for this id, the record is not an offer.
            let ends =
                |event: &Event| matches!(event, Event::Closed { .. } | Event::Ended { .. } | Event::Returned { .. });
            if events.is_empty() || events.iter().any(ends) {
                break;
            }
        }
        Ok(history)
    }
}

impl Stored<'_> {
    /// The recoveries in a proof that this site's ledger has too. If its block is pruned, the last one is known by its plan.
    fn followed(self, bundle: &Bundle) -> Accepted {
        let last = self.snapshot.state.last_recovery();
        let links = bundle.lineage.links.iter().filter(|link| recovery_of(&link.record.body.message).is_some());
        let hashes = links.filter_map(|link| match self.archive.block(link.header.height).ok()? {
            Some(stored) => Some(stored.block.header.hash()),
            None => last.filter(|last| last.height == link.header.height).map(|last| last.plan),
        });
        Accepted::new(hashes, [])
    }

    pub fn check_proof(self, caller: &Caller, bytes: &[u8]) -> ProofCheck {
        let check = |bundle: Bundle| bundle.check_accepting(&self.followed(&bundle)).map(|proved| (proved, bundle));
        let (proved, bundle) = match Bundle::from_bytes(bytes).and_then(check) {
            Ok(checked) => checked,
            Err(error) => return ProofCheck { valid: false, problem: Some(chain(&error)), proved: None },
        };
        let this_mesh = proved.mesh == self.snapshot.state.mesh();
        let container = self.subject(caller, &proved.message).filter(|_| this_mesh);
        // Anyone can found a mesh whose records name our containers: its proofs must not reveal their names.
        let nameless = History::default();
        // A tenant gets names only for the records that its search shows too.
        let is_shown = this_mesh && (caller.tenant.is_none() || container.is_some());
        let names = if is_shown { &self.snapshot.history } else { &nameless };
        let problem = (!this_mesh).then(|| format!("the proof is sound, but of another mesh: {}", proved.mesh));
        let mut text = summary(&proved.message, if caller.tenant.is_none() { names } else { &nameless });
        for recovery in &proved.recoveries {
            text.push_str(&format!(
                " (relies on the recovery in block {}, which no quorum vouches for)",
                recovery.height
            ));
        }
        let proved = ProvedRecord {
            mesh: proved.mesh,
            this_mesh,
            record: proved.record,
            author: proved.author,
            author_name: names.site(&proved.author),
            height: proved.height.0,
            time_ms: proved.time,
            kind: proved.message.name().to_owned(),
            summary: text,
            actor: names.actor_of(&bundle.attested.record.body.message),
            signers: proved.signers.len(),
            validators: proved.validators,
            container,
            container_name: container.map(|id| names.container(&id)),
        };
        ProofCheck { valid: this_mesh, problem, proved: Some(proved) }
    }
}
