//! Stores this site's pending changes, and keeps the provisional state that follows from them.
//!
//! Invariant: a change is on disk before the site acts on it, and a conflict before the change that caused it is gone from there.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use anyhow::Context;
use godwit_api::error::{ApiProblem, Kind};
use godwit_config::storage::json;
use godwit_config::storage::layout::PENDING;
use godwit_ledger::pending::{Conflict, MAX_PENDING, PendingChanges, Resolution};
use godwit_ledger::state::State;
use godwit_options::clock::now;
use godwit_protocol::record::register::Retire;
use godwit_protocol::{Address, ContainerId, Message, Millis, OfferId, SiteId, Time};
use serde::{Deserialize, Serialize};

use super::Ledger;
use crate::problem::unsaved;

/// For how long a conflict that needs no more work is reported.
const CLASH_SHOWN: Millis = Millis(86_400_000);

/// The pending changes, and the state with them.
pub struct Provisional {
    path: PathBuf,
    stored: Stored,
    is_unsaved: bool,
    /// False while the ledger is being rebuilt: its old states would refuse every change.
    is_projecting: bool,
    renounced: Vec<OfferId>,
    /// None if it equals the committed state.
    state: Option<State>,
    /// The containers that may have changed in `state` other than by a ledger event; none if that state is as it was.
    touched: Option<BTreeSet<ContainerId>>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    changes: PendingChanges,
    clashes: Vec<Clash>,
}

/// A pending change that the ledger has not taken as it was made.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clash {
    pub container: ContainerId,
    /// Its name when the change was made.
    pub name: String,
    pub at: Time,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Outcome {
    Renamed(String),
    Readdressed(Address),
    /// The name of this volume was taken.
    VolumeRenamed(String),
    /// The ledger has refused it for this reason, and the container is yet to be stopped.
    Refused(String),
    /// The container is stopped. Its files are in the engine, or have been set aside.
    Stopped {
        why: String,
        files: Option<PathBuf>,
    },
}

impl Provisional {
    pub(super) fn open(data: &Path) -> anyhow::Result<Self> {
        let path = data.join(PENDING);
        let remedy =
            "if it is damaged, move it away, and repeat the changes that were made while this site was cut off";
        let stored =
            json::read(&path).with_context(|| format!("read the pending changes in {}; {remedy}", path.display()))?;
        // Earlier releases have left an empty file.
        let is_unsaved = stored == Some(Stored::default());
        let (stored, renounced) = (stored.unwrap_or_default(), Vec::new());
        Ok(Self { path, stored, is_unsaved, is_projecting: false, renounced, state: None, touched: None })
    }

    pub const fn state(&self) -> Option<&State> {
        self.state.as_ref()
    }

    pub const fn changes(&self) -> &PendingChanges {
        &self.stored.changes
    }

    pub fn clashes(&self) -> &[Clash] {
        &self.stored.clashes
    }

    pub(super) const fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    pub(super) fn save(&mut self) -> io::Result<()> {
        if self.is_unsaved {
            json::write_or_remove(&self.path, Some(&self.stored).filter(|stored| **stored != Stored::default()))?;
        }
        self.is_unsaved = false;
        Ok(())
    }

    pub(super) fn project(&mut self, committed: &State, me: SiteId) {
        let is_needed = !self.stored.changes.is_empty() || !self.renounced.is_empty();
        if !self.is_projecting || (!is_needed && self.state.is_none()) {
            return;
        }
        let (before, earlier) = (self.stored.changes.clone(), self.state.take());
        let (state, conflicts) = self.stored.changes.project(committed, me, &self.renounced);
        for Conflict { container, name, resolution, .. } in conflicts {
            let known = earlier.as_ref().unwrap_or(committed).container(&container).map(|known| &known.register.name);
            let name = name.as_ref().or(known).map_or_else(|| container.short(), ToString::to_string);
            let outcome = match resolution {
                Resolution::Renamed(name) => Outcome::Renamed(name.to_string()),
                Resolution::Readdressed(address) => Outcome::Readdressed(address),
                Resolution::VolumeRenamed(name) => Outcome::VolumeRenamed(name),
                Resolution::Refused(why) => Outcome::Refused(why.to_string()),
            };
            // Each pending revision of a container repeats the conflict of its volume.
            self.stored.clashes.retain(|clash| (clash.container, &clash.outcome) != (container, &outcome));
            self.stored.clashes.push(Clash { container, name, at: now(), outcome });
        }
        self.is_unsaved |= self.stored.changes != before;
        self.touched.get_or_insert_default().extend(before.containers());
        self.state = (!self.stored.changes.is_empty() || !self.renounced.is_empty()).then_some(state);
    }

    /// Changes the stored part other than by a change of a container.
    fn edit(&mut self, edit: impl FnOnce(&mut Stored)) {
        let before = self.stored.clone();
        edit(&mut self.stored);
        if self.stored != before {
            self.is_unsaved = true;
            self.touched.get_or_insert_default();
        }
    }

    /// Notes that a container runs with the address that its pending registration has.
    pub fn restarted(&mut self, container: ContainerId, address: Address) {
        self.edit(|stored| stored.changes.restarted(container, address));
    }

    /// Notes that a container whose change was refused is stopped.
    pub fn stopped(&mut self, container: ContainerId, files: Option<&Path>) {
        self.edit(|stored| {
            for clash in stored.clashes.iter_mut().filter(|clash| clash.container == container) {
                if let Outcome::Refused(why) = &clash.outcome {
                    let files = files.map(Path::to_owned);
                    (clash.at, clash.outcome) = (now(), Outcome::Stopped { why: why.clone(), files });
                }
            }
        });
    }

    pub const fn take_touched(&mut self) -> Option<BTreeSet<ContainerId>> {
        self.touched.take()
    }
}

impl Ledger {
    pub const fn provisional(&self) -> &Provisional {
        &self.provisional
    }

    pub const fn provisional_mut(&mut self) -> &mut Provisional {
        &mut self.provisional
    }

    /// Applies the pending changes from now on. The replica must have every block that this site has acted on.
    pub fn begin_projecting(&mut self) {
        if !std::mem::replace(&mut self.provisional.is_projecting, true) {
            self.provisional.project(self.replica.state(), self.replica.site());
        }
    }

    /// Sets the open offers for which this site never yields.
    pub fn set_renounced(&mut self, offers: Vec<OfferId>) {
        if self.provisional.renounced != offers {
            self.provisional.renounced = offers;
            self.provisional.project(self.replica.state(), self.replica.site());
        }
    }

    /// The containers that must not move until the ledger has their changes.
    pub fn kept_here(&self) -> BTreeSet<ContainerId> {
        let changed = self.provisional.changes().iter();
        changed.flat_map(|(id, _)| [id, self.committed().leader(&id), self.state().leader(&id)]).collect()
    }

    /// Stores a change as pending, and applies it to the provisional state.
    pub fn pend(&mut self, message: Message) -> Result<(), ApiProblem> {
        if self.provisional.changes().len() >= MAX_PENDING {
            return Err(ApiProblem::new(
                Kind::Unavailable,
                format!("{MAX_PENDING} changes wait for the ledger already"),
            )
            .remedy("reconnect this site to the validators; `godwit health` names them"));
        }
        let (mut state, mut stored) = (self.state().clone(), self.provisional.stored.clone());
        let pushed = stored.changes.push(&mut state, self.replica.site(), now(), message);
        pushed.map_err(|why| ApiProblem::new(Kind::Conflict, format!("the ledger would refuse the change: {why}")))?;
        if stored == self.provisional.stored {
            return Ok(());
        }
        json::write(&self.provisional.path, &stored).map_err(unsaved)?;
        self.provisional.touched.get_or_insert_default().extend(stored.changes.containers());
        (self.provisional.stored, self.provisional.state) = (stored, Some(state));
        Ok(())
    }

    /// Withdraws a pending registration, so that the changes behind it go on. Its container is then stopped as a refused one.
    pub fn give_up_pending(&mut self, container: ContainerId, why: String) -> Result<(), ApiProblem> {
        let Some(name) = self.state().container(&container).map(|known| known.register.name.to_string()) else {
            return Ok(());
        };
        self.pend(Message::Retire(Retire { container }))?;
        self.provisional
            .edit(|stored| stored.clashes.push(Clash { container, name, at: now(), outcome: Outcome::Refused(why) }));
        self.provisional.project(self.replica.state(), self.replica.site());
        Ok(())
    }

    /// Drops the conflicts that are old, or whose container is gone.
    pub fn forget_clashes(&mut self) {
        if self.provisional.clashes().is_empty() || !self.provisional.is_projecting {
            return;
        }
        let state = self.state().clone();
        self.provisional.edit(|stored| {
            stored.clashes.retain(|clash| match clash.outcome {
                Outcome::Refused(_) => true,
                _ if now().since(clash.at) > CLASH_SHOWN => false,
                Outcome::Stopped { ref files, .. } => files.as_ref().is_none_or(|files| files.exists()),
                _ => state.container(&clash.container).is_some(),
            });
        });
    }
}
