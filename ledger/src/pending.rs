//! The changes that a site has made to its containers while it was cut off, and the state that it acts on until blocks have them.
//!
//! ```text
//!  committed state ─► renounced offers end ─► each pending change, in order ─► provisional state
//! ```
//!
//! The provisional state is derived again after each block. A change that the block has is dropped, whichever record carried it,
//! and one that the ledger would refuse by now is repaired or reported.
//!
//! Invariant: no IO. The host stores the changes before it answers or submits, and submits only [`PendingChanges::next`].

use std::collections::BTreeSet;

use ed25519_dalek::SigningKey;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::Text;
use godwit_protocol::fleet::FleetSlot;
use godwit_protocol::group::GroupMember;
use godwit_protocol::record::register::{ActedAt, Register};
use godwit_protocol::record::revision::{Revision, RevisionChange};
use godwit_protocol::version::TAGGED_RULES;
use godwit_protocol::volume::{MAX_VOLUMES, names_in, with_names};
use godwit_protocol::{Address, ContainerId, Event, Message, Millis, OfferId, Signed, SiteId, Time};
use serde::{Deserialize, Serialize};

use crate::apply::Work;
use crate::refusal::Refusal;
use crate::state::{State, StoredRevision};

pub use godwit_protocol::container::with_suffix;
pub use godwit_protocol::volume::renamed_volume;

/// The most pending changes. Each block costs the work of all of them.
pub const MAX_PENDING: usize = 1_024;

/// The time within which a revision that is signed again must be committed. It outlasts its record.
const SIGNATURE_LIFE: Millis = Millis(300_000);

/// A site's pending changes, the oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct PendingChanges(Vec<Pending>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Pending {
    container: ContainerId,
    message: Message,
    acted: Time,
    /// The container still runs with another address, or another name of a volume, than the message has.
    #[serde(default)]
    awaits_restart: bool,
    /// The container's address, if the message is a revision that awaits a restart.
    #[serde(default)]
    address: Option<Address>,
}

/// A pending change that the ledger would have refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The container.
    pub container: ContainerId,
    /// Its name when the change was made, if that was its registration.
    pub name: Option<Text<63>>,
    /// What became of the change.
    pub resolution: Resolution,
}

/// The outcome of a [`Conflict`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Resolution {
    /// The name was taken, and the container has this one now.
    Renamed(Text<63>),
    /// The address was taken. The host restarts the container with this one, and calls [`PendingChanges::restarted`].
    Readdressed(Address),
    /// The name of this volume was taken. The host restarts the container with the [`renamed_volume`], as for an address.
    VolumeRenamed(String),
    /// This change and its later ones are dropped, but for a removal. The host stops the container, and keeps its files.
    Refused(Refusal),
}

/// The container that a message changes, if it is of a kind that can be pending.
#[must_use]
pub fn subject(message: &Message) -> Option<ContainerId> {
    match message.untagged() {
        Message::Register(register) => Some(register.container),
        Message::Retire(retire) => Some(retire.container),
        Message::Revision(record) if !matches!(record.change, RevisionChange::Restore { .. }) => {
            Some(record.change.container())
        }
        _ => None,
    }
}

impl PendingChanges {
    /// The number of changes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether the ledger has all changes.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The container of each change, with the time at which the site acted.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (ContainerId, Time)> {
        self.0.iter().map(|one| (one.container, one.acted))
    }

    /// The containers that have a pending change.
    #[must_use]
    pub fn containers(&self) -> BTreeSet<ContainerId> {
        self.0.iter().map(|one| one.container).collect()
    }

    /// Adds a change of `me`, and applies it to the provisional state. Returns its events; none if that state has the change already.
    ///
    /// # Errors
    /// The ledger's objection. Nothing has changed then.
    ///
    /// # Panics
    /// If the message has no [`subject`].
    pub fn push(&mut self, state: &mut State, me: SiteId, now: Time, message: Message) -> Result<Vec<Event>, Refusal> {
        let container = subject(&message).expect("only some kinds of change can be pending");
        if is_done(state, &me, &message) {
            return Ok(Vec::new());
        }
        let mut work = Work::on(state, now);
        let events = work.suppose(me, now, &message)?;
        *state = work.into_state();
        self.0.push(Pending { container, message, acted: now, awaits_restart: false, address: None });
        Ok(events)
    }

    /// Derives the provisional state from a committed one, in which `me` never yields for the `renounced` offers, nor for
    /// one of a container with a pending change.
    pub fn project(&mut self, committed: &State, me: SiteId, renounced: &[OfferId]) -> (State, Vec<Conflict>) {
        let mut work = Work::on(committed, committed.time());
        let kept = self.0.iter().filter_map(|one| committed.container(&committed.leader(&one.container)));
        let kept = kept.filter(|known| known.owner == me).filter_map(|known| known.open);
        renounced.iter().copied().chain(kept).for_each(|offer| work.suppose_ended(offer));
        let (mut conflicts, mut refused) = (Vec::new(), BTreeSet::new());
        let is_retire = |one: &&Pending| matches!(one.message.untagged(), Message::Retire(_));
        let removed: BTreeSet<ContainerId> = self.0.iter().filter(is_retire).map(|one| one.container).collect();
        for mut one in std::mem::take(&mut self.0) {
            let (container, name) = (one.container, one.register().map(|register| register.name.clone()));
            if is_done(work.state(), &me, &one.message) {
                if committed.container(&container).is_some_and(|it| it.owner == me) && !removed.contains(&container) {
                    let resolution = one.take_committed_address(committed);
                    conflicts.extend(resolution.map(|resolution| Conflict { container, name, resolution }));
                    self.0.extend(one.awaits_restart.then_some(one));
                }
                continue;
            }
            if refused.contains(&one.container) {
                // A container that was removed after a refused update has to leave the ledger all the same.
                let is_removed = is_retire(&&one) && work.suppose(me, one.acted, &one.message).is_ok();
                self.0.extend(is_removed.then_some(one));
                continue;
            }
            one.follow_fleet(work.state());
            let mut resolutions = Vec::new();
            while let Err(refusal) = work.suppose(me, one.acted, &one.message) {
                // A name, an address and each volume: a further objection is final.
                let repaired = match &refusal {
                    Refusal::Volume(name, _) => {
                        one.rename_volume(work.state(), name.as_str(), removed.contains(&container))
                    }
                    _ => one.repair(work.state(), &refusal),
                };
                match repaired.filter(|_| resolutions.len() < 2 + MAX_VOLUMES) {
                    Some(resolution) => resolutions.push(resolution),
                    None => {
                        resolutions = vec![Resolution::Refused(refusal)];
                        refused.insert(container);
                        break;
                    }
                }
            }
            // A container that has come and gone while the site was cut off concerns nobody.
            let has_gone = removed.contains(&container) && name.is_some();
            one.awaits_restart &= !removed.contains(&container);
            let conflict = |resolution| Conflict { container, name: name.clone(), resolution };
            conflicts.extend(resolutions.into_iter().filter(|_| !has_gone).map(conflict));
            self.0.extend((!refused.contains(&container)).then_some(one));
        }
        (work.into_state(), conflicts)
    }

    /// The containers that are still to be restarted with another address or volume, each with its address.
    pub fn restarts(&self) -> impl Iterator<Item = (ContainerId, Address)> {
        self.0.iter().filter(|one| one.awaits_restart).filter_map(|one| Some((one.container, one.address()?)))
    }

    /// Notes that a container has this address now.
    pub fn restarted(&mut self, container: ContainerId, address: Address) {
        let has_it = |one: &&mut Pending| one.container == container && one.address() == Some(address);
        self.0.iter_mut().filter(has_it).for_each(|one| one.awaits_restart = false);
    }

    /// The record of the oldest change, marked with the time at which the site acted.
    #[must_use]
    pub fn next(&self, committed: &State, key: &SigningKey, now: Time) -> Option<Message> {
        let Pending { message, acted, .. } = self.0.first().filter(|one| !one.awaits_restart)?;
        let mut message = message.clone();
        if let Message::Revision(record) = &mut message
            && let RevisionChange::Begin(signed) = &mut record.change
        {
            let revision = Revision { expires: now.after(SIGNATURE_LIFE), ..signed.body.clone() };
            **signed = Signed::sign(&committed.mesh(), key, revision).ok()?.into_signed();
        }
        let marked = message.attributes().clone().try_with(&ActedAt(*acted)).ok();
        Some(match marked.filter(|_| committed.rules() >= TAGGED_RULES) {
            Some(attributes) => message.with_attributes(attributes),
            None => message,
        })
    }
}

impl Pending {
    fn register(&self) -> Option<&Register> {
        if let Message::Register(register) = self.message.untagged() { Some(register) } else { None }
    }

    fn address(&self) -> Option<Address> {
        self.register().map(|register| register.address).or(self.address)
    }

    /// Gives a new member the constraints and the home that its fleet has by now.
    fn follow_fleet(&mut self, state: &State) {
        let place = self.register().and_then(|_| self.message.attributes().get::<FleetSlot>());
        if let Some(present) = place.and_then(|its| state.fleet(&its.fleet)?.member_attributes(&its.slot, its.revision))
        {
            self.message = self.message.clone().with_attributes(present);
        }
    }

    /// Gives a volume whose name is taken a suffix. The volume of a container that `is_removed` since is left out: its site declares
    /// the files. The members of a group would have to change at once, so theirs stay.
    fn rename_volume(&mut self, state: &State, taken: &str, is_removed: bool) -> Option<Resolution> {
        let renamed = |attributes: &Attributes| {
            let mut names = names_in(attributes);
            names.retain(|name| name != taken);
            names.extend((!is_removed).then(|| renamed_volume(taken, &self.container)));
            names.sort_unstable();
            with_names(attributes.clone(), &names).ok().filter(|new| is_removed || !new.has::<GroupMember>())
        };
        if let Message::Revision(record) = &mut self.message
            && let RevisionChange::Begin(signed) = &mut record.change
        {
            signed.body.attributes = renamed(&signed.body.attributes)?;
        } else {
            self.message = self.message.clone().with_attributes(renamed(self.message.attributes())?);
        }
        (self.awaits_restart, self.address) = (true, state.container(&self.container).map(|it| it.register.address));
        Some(Resolution::VolumeRenamed(taken.to_owned()))
    }

    /// Returns to the ledger's address: a record from before a repair is committed after all if its address has become free.
    fn take_committed_address(&mut self, committed: &State) -> Option<Resolution> {
        let address = committed.container(&self.container)?.register.address;
        let register = Register { address, ..self.register().filter(|it| it.address != address)?.clone() };
        self.message = Message::Register(register).with_attributes(self.message.attributes().clone());
        self.awaits_restart = true;
        Some(Resolution::Readdressed(address))
    }

    /// Gives a new container another name or address, if that answers the objection.
    fn repair(&mut self, state: &State, refusal: &Refusal) -> Option<Resolution> {
        let (mut register, attributes) = (self.register()?.clone(), self.message.attributes().clone());
        let resolution = match refusal {
            Refusal::NameTaken(_) => {
                register.name = with_suffix(&register.name, &register.container.short());
                Resolution::Renamed(register.name.clone())
            }
            Refusal::AddressTaken { .. } | Refusal::AddressOfClient { .. } => {
                register.address = state.free_address(&register.container.0, |_| false)?;
                Resolution::Readdressed(register.address)
            }
            // The member whose network it shares has got another address.
            Refusal::BadGroup => {
                let shared = state.container(&attributes.get::<GroupMember>()?.network?)?.register.address;
                register.address = Some(shared).filter(|shared| *shared != register.address)?;
                Resolution::Readdressed(shared)
            }
            _ => return None,
        };
        self.awaits_restart |= matches!(resolution, Resolution::Readdressed(_));
        self.message = Message::Register(register).with_attributes(attributes);
        Some(resolution)
    }
}

/// Whether a state has a change already, as by a record that was sent just before the cut.
fn is_done(state: &State, me: &SiteId, message: &Message) -> bool {
    match message.untagged() {
        Message::Register(Register { container, .. }) => {
            state.container(container).is_some() || state.has_leftover(*me, *container)
        }
        Message::Retire(retire) => state.container(&retire.container).is_none(),
        Message::Revision(record) => {
            let id = record.change.container();
            let is_ours = state.container(&id).is_some_and(|known| known.owner == *me);
            match &record.change {
                RevisionChange::Begin(signed) => {
                    // The site may have lost the block of another revision with this number.
                    let Revision { number, image, profile, attributes, .. } = &signed.body;
                    let is_other = |stored: &StoredRevision| {
                        stored.number == *number
                            && (&stored.image, &stored.profile, &stored.attributes)
                                != (image, profile, &attributes.revisable())
                    };
                    is_ours && state.last_revision(&id) >= *number && !state.revisions(&id).iter().any(is_other)
                }
                RevisionChange::Keep { number, .. } | RevisionChange::RollBack { number, .. } => {
                    is_ours && state.trial(&id) != Some(*number)
                }
                RevisionChange::Restore { .. } => false,
            }
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests;
