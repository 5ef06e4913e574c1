//! Decides which containers a site may start without a quorum.
//!
//! An unprotected container that is at rest leaves a site only by that site's journaled `Yield`, or by an operator's `abandon`,
//! which admits a second copy. So the site's own ledger and journal suffice, however many blocks it has missed.

use godwit_protocol::handoff::JournalEntry;
use godwit_protocol::planted::{self, Bug};
use godwit_protocol::{ContainerId, Millis, OfferId, SiteId};

use crate::state::State;

/// The time for which a site listens after its start, and for which the validators must be silent, before it acts alone.
pub const LISTEN: Millis = Millis(15_000);

/// The reason why only the ledger can say whether a container may run at a site.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    /// The site's ledger does not name it as the owner.
    #[error("it is not this site's in the last block that this site has")]
    NotOwned,
    /// A standby may have taken it over.
    #[error("it is protected, and its standby may have taken it over")]
    Protected,
    /// The site has journaled a `Yield`, or has yet to renounce an offer.
    #[error("it was being handed to another site, by offer {}", .0.short())]
    Leaving(OfferId),
    /// The site has received it without a committed `Done`.
    #[error("it was arriving by offer {}, and its source may have reclaimed it", .0.short())]
    Arriving(OfferId),
}

/// The reason why `me` must not start a container without a quorum; none if it may. `journal` has the entries of its open handoffs,
/// and the state is one of a replica that is not being rebuilt.
#[must_use]
pub fn doubt(state: &State, me: &SiteId, journal: &[JournalEntry], container: &ContainerId) -> Option<Doubt> {
    let leader = state.leader(container);
    let Some(known) = state.container(&leader).filter(|known| known.owner == *me) else { return Some(Doubt::NotOwned) };
    if state.protected(&leader).is_some() {
        return Some(Doubt::Protected);
    }
    let is_its = |offer| journal.iter().any(|entry| entry.offer() == offer && entry.container() == Some(leader));
    let has_passed = |offer, attempt| state.offer(&offer).is_some_and(|auction| auction.attempt > attempt);
    let is_renounced = |offer| journal.contains(&JournalEntry::Renounce { offer, container: leader });
    for entry in journal.iter().filter(|entry| is_its(entry.offer()) && !is_renounced(entry.offer())) {
        match entry {
            JournalEntry::Yield(_) if planted::is(Bug::ReviveAfterYield) => return None,
            JournalEntry::Yield(body) if !has_passed(body.offer, body.attempt) => {
                return Some(Doubt::Leaving(body.offer));
            }
            JournalEntry::Receipt { .. }
            | JournalEntry::Resume { .. }
            | JournalEntry::EarlyResume { .. }
            | JournalEntry::Abort { .. } => {
                return Some(Doubt::Arriving(entry.offer()));
            }
            _ => {}
        }
    }
    let offer = known.open.filter(|offer| !is_renounced(*offer))?;
    let is_source = state.offer(&offer).is_some_and(|auction| auction.source == *me);
    Some(if is_source { Doubt::Leaving(offer) } else { Doubt::Arriving(offer) })
}

#[cfg(test)]
mod tests {
    use godwit_protocol::handoff::yield_::Yield;
    use godwit_protocol::{Epoch, Hash, Message};

    use super::*;
    use crate::testing::{Mesh, container, register, site};

    #[test]
    fn only_a_handoff_in_doubt_keeps_its_own_container_from_starting() {
        let mut mesh = Mesh::new();
        mesh.say(0, Message::Register(register(9)));
        let (received, offer) = (mesh.received(1), mesh.awarded(2));
        let target = mesh.state.container(&container(1)).unwrap().owner;
        let (freeze_ms, collect_ms) = (Millis(0), Millis(0));
        let yielded = Yield { offer, attempt: 1, target, epoch: Epoch(1), freeze_ms, collect_ms, root: Hash::ZERO };
        let yielded =
            [JournalEntry::Freeze { offer, container: container(2), attempt: 1 }, JournalEntry::Yield(yielded)];
        let renounced = [JournalEntry::Renounce { offer, container: container(2) }];
        for (me, journal, n, expected) in [
            (site(0), &yielded[..], 9, None),
            (site(0), &yielded, 2, Some(Doubt::Leaving(offer))),
            (site(0), &[], 2, Some(Doubt::Leaving(offer))),
            (site(0), &renounced, 2, None),
            (site(0), &[], 1, Some(Doubt::NotOwned)),
            (target, &[], 1, Some(Doubt::Arriving(received))),
        ] {
            assert_eq!(doubt(&mesh.state, &me, journal, &container(n)), expected, "container {n} with {journal:?}");
        }
    }
}
