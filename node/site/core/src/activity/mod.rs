//! Decides what may happen to a container while something else is happening to it.
//!
//! ```text
//! ledger, state machines, markers, claims ─► Activity ─┐
//!                                            Request ──┴─► table::decide ─► Claim ─► the runtime
//!                                                                        └► Hindrance ─► errors, `godwit ps`
//! ```
//!
//! Invariant: a feature asks the table, and never tests another feature's state to find out whether it may act.
//! Invariant: only a [`Claim`] changes a container, which this crate's `clippy.toml` enforces. A handoff and a takeover have a record
//! in the ledger as their claim.

/// Defines an enum with the list of all its variants.
macro_rules! listed {
    ($(#[$doc:meta])* $name:ident { $($(#[$about:meta])* $variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $($(#[$about])* $variant,)* }

        impl $name {
            #[allow(dead_code)] // Only the tests list the requests.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];
        }
    };
}

mod claim;
mod request;
mod start;
mod table;
#[cfg(test)]
pub mod tests;
mod words;

pub use claim::{Claim, Claims, Holder};
use godwit_protocol::ContainerId;
pub use request::Request;
pub use start::{NewRun, StartCause};
pub use table::{Decision, Step, decide};

listed! {
    /// A thing that is happening to a container. Of two with the same decision, an error names the earlier in this list.
    Activity {
        /// The site has accepted its ban by a recovery.
        Ban,
        /// The site has not yet caught up and recovered, so it cannot know which containers it owns or has frozen.
        Startup,
        /// Another site owns the container, or none does.
        Elsewhere,
        /// An offer ahead of a vehicle's handover, pending or open, which the site may withdraw.
        EarlyOffer,
        /// An open offer, other than an arrival.
        Handoff,
        /// A handoff has made this site the owner, and is not done yet.
        Arrival,
        /// A handoff that has ended still holds the container's processes.
        Frozen,
        /// The site has yet to bring the container up after a takeover, or has passed it on.
        Takeover,
        /// The site's state machine of a handoff has work left.
        HandoffEnd,
        /// A change of a cut-off site, which the ledger does not have yet.
        PendingChange,
        /// A restore from a store, for the containers that it replaces and for their successors.
        Restore,
        /// An update or a restart, by its task or by the ledger's trial.
        Update,
        /// The part of an update in which the ledger has its revision on trial.
        Trial,
        /// An update behind a substitute, from the substitute's start to its removal.
        StartFirst,
        /// A deployment or a removal, during which the engine and the ledger may disagree.
        Registration,
        FallingAsleep,
        Asleep,
        /// The container runs again, and still needs its checkpoint.
        Waking,
        Exec,
        FileCopy,
        /// A copy into the container.
        FileWrite,
        /// Any other command that uses the container, such as a start.
        Command,
        /// The site's drain has no time left for moves, and keeps its containers stopped or asleep.
        Deadline,
        /// The site has paused the container until its disk has room.
        Paused,
        /// A user has stopped the container, or the site has for disk space.
        Stopped,
        /// The machine has rebooted, and the site does not know yet which containers that has ended.
        Reboot,
        /// A reboot has ended the container, which awaits its start.
        Revival,
        /// The container's slot has the turn in its fleet's rollout.
        FleetTurn,
        /// Other work on the container, such as a backup, which does not count as its use.
        Upkeep,
    }
}

/// One request for one container.
#[derive(Clone, Debug)]
pub struct Ask {
    pub container: ContainerId,
    pub request: Request,
    /// The larger task of which the request is a step. That task's claims do not hinder it.
    pub holder: Option<Holder>,
    /// The steps that have failed, and without which the request goes on.
    pub waived: Vec<Step>,
}

/// The reason why a request does not go now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hindrance {
    /// Never [`Decision::Go`].
    pub decision: Decision,
    pub activity: Activity,
    /// The member of the group that has the activity.
    pub container: ContainerId,
}

impl Request {
    pub const fn of(self, container: ContainerId) -> Ask {
        Ask { container, request: self, holder: None, waived: Vec::new() }
    }
}

impl Ask {
    /// Decides the request by the activities of all `members` of its group. Calls `has` only for those that could hinder it.
    fn judge(&self, members: &[ContainerId], has: impl Fn(&ContainerId, Activity) -> bool) -> Result<(), Hindrance> {
        let group = [&self.container].into_iter().chain(members.iter().filter(|id| **id != self.container));
        let pairs = Activity::ALL.iter().flat_map(|&activity| {
            group.clone().map(move |&container| Hindrance {
                decision: decide(self.request, activity, container == self.container),
                activity,
                container,
            })
        });
        let hinders = |decision| match decision {
            Decision::Go => false,
            Decision::First(step) => !self.waived.contains(&step),
            Decision::Wait | Decision::Refuse => true,
        };
        let found = pairs.filter(|pair| hinders(pair.decision) && has(&pair.container, pair.activity));
        found.min_by_key(|pair| pair.decision.rank()).map_or(Ok(()), Err)
    }
}
