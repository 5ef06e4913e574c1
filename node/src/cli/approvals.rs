//! Proposal files, which operators pass around to collect the validators' signatures.

use std::collections::BTreeMap;

use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input::read_text;
use godwit_project::terminal::output::Out;
use godwit_protocol::bounded::List;
use godwit_protocol::record::membership::MAX_VALIDATORS;
use godwit_protocol::signed::Signable;
use godwit_protocol::{MeshId, Signed, SiteId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A proposal and the approvals collected so far.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, bound(deserialize = "T: Deserialize<'de>"))]
pub struct PendingApproval<T: Signable> {
    /// A description for readers. It is not signed: `approve` describes the proposal itself.
    pub what: String,
    /// The mesh.
    pub mesh: MeshId,
    /// What validators sign.
    pub proposal: T,
    /// Who has signed it.
    pub approvals: Vec<Signed<T>>,
}

impl<T: Signable<Author = SiteId> + DeserializeOwned + PartialEq> PendingApproval<T> {
    /// Reads copies of one proposal from files, or `-` for standard input, and merges their approvals.
    pub fn read(sources: &[String]) -> Result<Self, CliError> {
        let mut found: Option<Self> = None;
        for source in sources {
            for pending in serde_json::Deserializer::from_str(&read_text(source)?).into_iter() {
                let pending: Self = pending.map_err(|error| bad(source, error.to_string()))?;
                match &mut found {
                    None => found = Some(pending),
                    Some(known) if (known.mesh, &known.proposal) == (pending.mesh, &pending.proposal) => {
                        known.approvals.extend(pending.approvals);
                    }
                    Some(_) => {
                        return Err(bad(source, "it holds a different proposal, or one of another epoch".to_owned()));
                    }
                }
            }
        }
        let mut pending = found.ok_or_else(|| bad("FILE", "it holds no proposal".to_owned()))?;
        // A copy that went round twice brings an approval twice, which the ledger would refuse.
        let approvals: BTreeMap<SiteId, Signed<T>> =
            pending.approvals.into_iter().map(|approval| (approval.author, approval)).collect();
        pending.approvals = approvals.into_values().collect();
        Ok(pending)
    }

    /// Adds a validator's approval and prints the file, for the next validator or for `submit`.
    pub fn approved(mut self, what: String, approval: Signed<T>, needed: u32, out: Out) -> Result<(), CliError> {
        self.approvals.retain(|known| known.author != approval.author);
        self.approvals.push(approval);
        let has = self.approvals.len();
        out.remark(&format!("approved: {what}\nthis file has {has} of the {needed} required approvals"));
        out.json_line(&Self { what, ..self })
    }

    /// The proposal and its approvals, if there are at least `needed`.
    pub fn enough(self, needed: u32) -> Result<(T, List<Signed<T>, MAX_VALIDATORS>), CliError> {
        let has = self.approvals.len();
        if has < needed as usize {
            return Err(bad("FILE", format!("{has} validators have approved it, and it needs {needed}")));
        }
        let approvals = List::new(self.approvals).map_err(|long| bad("FILE", long.to_string()))?;
        Ok((self.proposal, approvals))
    }
}

pub fn bad(what: &str, reason: String) -> CliError {
    let remedy =
        "the help of `godwit member`, `reclaim`, `upgrade` and `mesh` shows how to collect approvals".to_owned();
    CliError::Input { what: what.chars().take(80).collect(), reason, remedy }
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::SigningKey;
    use godwit_protocol::record::membership::{Change, Proposal};

    use super::*;

    fn key(n: u8) -> SigningKey {
        SigningKey::from_bytes(&[n; 32])
    }

    #[test]
    fn copies_of_a_proposal_merge_with_each_approval_once() {
        let dir = tempfile::tempdir().unwrap();
        let mesh = MeshId([1; 32]);
        let proposal = Proposal { epoch: 3, change: Change::Remove(key(4).verifying_key().into()) };
        let approve = |n: u8| Signed::sign(&mesh, &key(n), proposal.clone()).unwrap().into_signed();
        let write = |name: &str, epoch: u64, approvals: Vec<Signed<Proposal>>| {
            let proposal = Proposal { epoch, ..proposal.clone() };
            let pending = PendingApproval { what: "anything".to_owned(), mesh, proposal, approvals };
            let file = dir.path().join(name);
            std::fs::write(&file, serde_json::to_string(&pending).unwrap()).unwrap();
            file.display().to_string()
        };
        let (one, other) = (write("a", 3, vec![approve(1), approve(2)]), write("b", 3, vec![approve(2), approve(3)]));
        assert_eq!(PendingApproval::<Proposal>::read(&[one.clone(), other]).unwrap().approvals.len(), 3);
        let stale = write("c", 2, vec![]);
        assert!(PendingApproval::<Proposal>::read(&[one, stale]).unwrap_err().to_string().contains("another epoch"));
    }
}
