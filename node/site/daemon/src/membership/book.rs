//! The proposals that a site has made or was asked to approve, with its admin's decisions.
//!
//! Invariant: a committed change ends all pending proposals on the same subject, so an old approval cannot undo a later change.

use std::time::{Duration, Instant};

use godwit_api::error::{ApiProblem, Kind};
use godwit_api::view::{ProposalState, ProposedChange};
use godwit_ledger::state::State;
use godwit_protocol::actor::Actor;
use godwit_protocol::operator::Mandate;
use godwit_protocol::record::amendment::MeshChange;
use godwit_protocol::record::membership::Change;
use godwit_protocol::{Hash, Millis, Signed, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::wire::Petition;

const LIFETIME: Millis = Millis(7 * 86_400_000);

/// Maximum number of pending proposals: for one proposer, and in total.
const OF_PROPOSER_MAX: usize = 16;
const PENDING_MAX: usize = 256;

/// Number of ended proposals that are kept for display.
const ENDED_MAX: usize = 64;

/// An ended admission is kept for at least this long, so that its site can fetch the mandate while many others join.
const MANDATE_KEPT: Duration = Duration::from_secs(600);

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Book {
    /// The membership epoch up to which all committed changes have been applied to the pending entries.
    pub epoch: u64,
    /// The proposals, oldest first.
    pub entries: Vec<Entry>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Entry {
    pub id: Hash,
    pub proposer: SiteId,
    pub petition: Petition,
    /// A description of the change for the admin, as of the last request for approvals.
    pub what: String,
    pub created: Time,
    pub state: ProposalState,
    /// The decision of this site's admin: true if approved, false if rejected, `None` if undecided.
    pub decision: Option<bool>,
    /// The user who has proposed or approved it at this site.
    #[serde(default)]
    pub approver: Option<Actor>,
    /// The operator's mandate for the new member. Only the proposer stores it.
    pub mandate: Option<Signed<Mandate>>,
    #[serde(skip)]
    pub approved_by: Vec<SiteId>,
    #[serde(skip)]
    pub blocked: Option<String>,
    /// When a committed change ended it.
    #[serde(skip)]
    pub decided: Option<Instant>,
}

impl Entry {
    pub fn new(now: Time, proposer: SiteId, petition: Petition, what: String) -> Self {
        Self {
            id: petition.id(&proposer),
            proposer,
            petition,
            what,
            created: now,
            state: ProposalState::Pending,
            decision: None,
            approver: None,
            mandate: None,
            approved_by: Vec::new(),
            blocked: None,
            decided: None,
        }
    }

    pub fn is_pending(&self) -> bool {
        self.state == ProposalState::Pending
    }

    /// Replaces a pending proposal's description, whose count of validators other changes outdate.
    pub fn redescribe(&mut self, what: String) {
        if self.is_pending() {
            self.what = what;
        }
    }

    /// Whether the proposer asks for its own removal from the mesh.
    pub fn is_departure(&self) -> bool {
        self.petition.action == ProposedChange::Membership(Change::Remove(self.proposer))
    }
}

/// The member that a change concerns; none for an amendment.
fn subject(change: &ProposedChange) -> Option<SiteId> {
    match change {
        ProposedChange::Membership(Change::Put(member)) => Some(member.site),
        ProposedChange::Membership(Change::Remove(site)) => Some(*site),
        ProposedChange::Membership(Change::Rotate(rotation)) => Some(rotation.body.old),
        ProposedChange::Mesh(_) => None,
    }
}

impl Book {
    pub fn entry(&mut self, id: &Hash) -> Option<&mut Entry> {
        self.entries.iter_mut().find(|entry| entry.id == *id)
    }

    fn pending(&mut self) -> impl Iterator<Item = &mut Entry> {
        self.entries.iter_mut().filter(|entry| entry.is_pending())
    }

    /// Whether a site may propose a further admission. Admissions leave half of its share to its admins.
    pub fn has_room_for_admission(&mut self, proposer: SiteId) -> bool {
        self.pending().filter(|entry| entry.proposer == proposer).count() < OF_PROPOSER_MAX / 2
    }

    pub fn add(&mut self, entry: Entry) -> Result<(), ApiProblem> {
        let own = self.pending().filter(|other| other.proposer == entry.proposer).count();
        if own >= OF_PROPOSER_MAX || self.pending().count() >= PENDING_MAX {
            return Err(ApiProblem::new(Kind::Conflict, "too many proposals are pending")
                .remedy("approve or reject some: `godwit member pending`"));
        }
        let mut surplus = (self.entries.len() - self.pending().count()).saturating_sub(ENDED_MAX);
        self.entries.retain(|old| {
            let is_awaited = old.mandate.is_some() && old.decided.is_some_and(|at| at.elapsed() < MANDATE_KEPT);
            let goes = surplus > 0 && !old.is_pending() && !is_awaited;
            surplus -= usize::from(goes);
            !goes
        });
        self.entries.push(entry);
        Ok(())
    }

    pub fn expire(&mut self, now: Time) {
        self.pending()
            .filter(|entry| now.since(entry.created) > LIFETIME)
            .for_each(|entry| entry.state = ProposalState::Expired);
    }

    /// Marks the pending proposals on a committed change's subject as committed or superseded. Returns whether any
    /// entry, on any subject, was pending.
    pub fn committed(&mut self, change: &ProposedChange, epoch: u64) -> bool {
        self.epoch = epoch;
        let any = self.pending().next().is_some();
        // The mesh's own changes of seats decide nothing that an admin has proposed, and a seat that passes on is part of leaving.
        let is_decided = |entry: &&mut Entry| match change {
            ProposedChange::Mesh(MeshChange::Seats(_)) => entry.petition.action == *change,
            ProposedChange::Mesh(MeshChange::Abandon { site, .. }) => {
                matches!(entry.petition.action, ProposedChange::Mesh(MeshChange::Abandon { site: its, .. }) if its == *site)
            }
            ProposedChange::Membership(Change::Put(_)) if entry.is_departure() => false,
            _ => subject(&entry.petition.action) == subject(change),
        };
        for entry in self.pending().filter(is_decided) {
            entry.decided = Some(Instant::now());
            entry.state =
                if entry.petition.action == *change { ProposalState::Committed } else { ProposalState::Superseded };
        }
        any
    }

    /// Ends all pending proposals if membership changes were missed, as after catching up from a ledger snapshot.
    pub fn recover(&mut self, state: &State) {
        if std::mem::replace(&mut self.epoch, state.membership_epoch()) == state.membership_epoch() {
            return;
        }
        for entry in self.pending() {
            let holds = match &entry.petition.action {
                ProposedChange::Membership(Change::Put(member)) => state.member(&member.site) == Some(member),
                ProposedChange::Membership(Change::Remove(site)) => state.member(site).is_none(),
                ProposedChange::Membership(Change::Rotate(rotation)) => state.member(&rotation.author).is_some(),
                ProposedChange::Mesh(_) => false,
            };
            entry.state = if holds { ProposalState::Committed } else { ProposalState::Superseded };
        }
    }
}

#[cfg(test)]
mod tests {
    use godwit_ledger::testing::{Mesh, member, site};
    use godwit_protocol::record::membership::Role;

    use super::*;

    fn put(n: u8, role: Role) -> ProposedChange {
        ProposedChange::Membership(Change::Put(member(n, role)))
    }

    fn entry(action: ProposedChange) -> Entry {
        Entry::new(
            Time(0),
            site(0),
            Petition { nonce: Hash(rand::random()), action, force: false, mandate: None },
            String::new(),
        )
    }

    fn states(book: &Book) -> Vec<ProposalState> {
        book.entries.iter().map(|entry| entry.state).collect()
    }

    #[test]
    fn a_change_ends_the_proposals_about_its_member_and_no_others() {
        let mut book = Book::default();
        [put(7, Role::Validator), put(8, Role::Member), put(9, Role::Member)]
            .into_iter()
            .for_each(|action| book.add(entry(action)).unwrap());
        book.committed(&ProposedChange::Membership(Change::Remove(site(7))), 1);
        book.committed(&put(8, Role::Member), 2);
        assert_eq!(states(&book), [ProposalState::Superseded, ProposalState::Committed, ProposalState::Pending]);
        book.expire(Time(LIFETIME.0 + 1));
        assert_eq!(book.entries[2].state, ProposalState::Expired);
    }

    #[test]
    fn a_seat_that_passes_on_ends_neither_an_amendment_nor_its_holders_departure() {
        let (mut book, leave) = (Book::default(), ProposedChange::Membership(Change::Remove(site(0))));
        [ProposedChange::Mesh(MeshChange::SetTimeBack), leave].into_iter().for_each(|it| book.add(entry(it)).unwrap());
        book.committed(&put(0, Role::Member), 1);
        book.committed(&ProposedChange::Mesh(MeshChange::Seats(Default::default())), 1);
        assert_eq!(states(&book), [ProposalState::Pending; 2]);
    }

    #[test]
    fn giving_up_a_site_ends_only_the_proposals_to_give_up_that_site() {
        let abandon = |n, restart| ProposedChange::Mesh(MeshChange::Abandon { site: site(n), restart });
        let mut book = Book::default();
        for action in [ProposedChange::Mesh(MeshChange::SetTimeBack), abandon(1, false), abandon(2, true)] {
            book.add(entry(action)).unwrap();
        }
        book.committed(&abandon(2, false), 1);
        assert_eq!(states(&book), [ProposalState::Pending, ProposalState::Pending, ProposalState::Superseded]);
    }

    #[test]
    fn decisions_do_not_outlive_changes_that_the_book_has_missed() {
        let (mut book, state) = (Book::default(), Mesh::new().state);
        book.add(entry(put(9, Role::Validator))).unwrap();
        book.recover(&state);
        assert_eq!(states(&book), [ProposalState::Pending]);
        book.epoch += 1;
        book.recover(&state);
        assert_eq!(states(&book), [ProposalState::Superseded]);
    }

    #[test]
    fn one_proposer_cannot_fill_the_book() {
        let mut book = Book::default();
        (0..OF_PROPOSER_MAX).for_each(|_| book.add(entry(put(9, Role::Member))).unwrap());
        assert!(book.add(entry(put(9, Role::Member))).is_err());
        book.add(Entry { proposer: site(1), ..entry(put(9, Role::Member)) }).unwrap();
    }
}
