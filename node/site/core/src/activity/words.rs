//! The words for each activity, in errors and in `godwit ps`.

use godwit_api::error::{ApiProblem, Kind};
use godwit_ledger::state::State;

use super::{Activity, Hindrance};
use crate::problem::{banned, elsewhere, unaware};

/// An activity's phrases. A remedy may contain `NAME` and `OFFER`.
pub struct Words {
    /// Follows the container's name.
    pub state: &'static str,
    /// Follows "waits for".
    pub awaited: &'static str,
    pub remedy: &'static str,
}

impl Activity {
    pub const fn words(self) -> Words {
        const LATER: &str = "try again when that has ended";
        let (state, awaited, remedy) = match self {
            Self::Ban => ("is at a banned site", "the end of its site's ban", LATER),
            Self::Startup => ("is at a site that is starting", "the ledger", LATER),
            Self::Elsewhere => ("is at another site", "its return", LATER),
            Self::Handoff | Self::Arrival => (
                "is migrating",
                "the end of its handoff",
                "wait for it: `godwit timeline OFFER`, or see `godwit health`",
            ),
            Self::EarlyOffer | Self::HandoffEnd => {
                ("has an offer that has not ended here", "the end of its handoff", "watch it with `godwit offers`")
            }
            Self::Frozen => (
                "is still frozen after a failed handoff",
                "the end of its handoff",
                "try again when it runs: `godwit ps`",
            ),
            Self::Takeover => (
                "is being brought up after the loss of its site",
                "the end of its takeover",
                "try again when it runs; `godwit health` says why it does not",
            ),
            Self::PendingChange => (
                "has a change that the ledger does not have yet",
                "the ledger",
                "try again once `godwit ps` no longer shows it as pending",
            ),
            Self::Restore => ("is being restored from a backup", "the end of its restore", LATER),
            Self::Update | Self::Trial => (
                "is being updated or restarted",
                "the end of its update",
                "wait for that; while `godwit ps` shows a new revision, `godwit rollback NAME` cancels it",
            ),
            Self::StartFirst => (
                "is being updated start-first",
                "the end of its update",
                "wait, or end its substitute's trial: `godwit stop NAME-next`",
            ),
            Self::Registration => ("is being deployed or removed", "the end of its deployment or removal", LATER),
            Self::FallingAsleep => ("is falling asleep", "the end of its sleep", LATER),
            Self::Asleep => ("is asleep", "the end of its sleep", "`godwit wake NAME` wakes it"),
            Self::Waking => ("is waking", "the end of its sleep", LATER),
            Self::Exec => ("is in use by `godwit exec`", "the end of a command", LATER),
            Self::FileCopy | Self::FileWrite => ("is in use by `godwit cp`", "the end of a command", LATER),
            Self::Command | Self::Upkeep => ("is in use by another command", "the end of a command", LATER),
            Self::Deadline => (
                "is at a site whose drain has reached its deadline",
                "the end of its site's drain",
                "`godwit drain --off` ends the drain, and starts the containers that it has stopped",
            ),
            Self::Paused => (
                "is paused, because its site's disk is full",
                "room on its site's disk",
                "it resumes when the disk has room; `godwit start NAME` resumes it earlier, so that it can delete files",
            ),
            Self::Stopped => ("is stopped", "`godwit start`", "`godwit start NAME` starts it"),
            Self::Reboot | Self::Revival => (
                "awaits its start after a reboot",
                "its start after a reboot",
                "wait for that, or `godwit stop` it to move it stopped",
            ),
            Self::FleetTurn => ("has its turn in its fleet's rollout", "the end of its turn", LATER),
        };
        Words { state, awaited, remedy }
    }
}

impl Hindrance {
    /// The error for the request's caller.
    pub fn problem(&self, state: &State) -> ApiProblem {
        match (self.activity, state.container(&self.container)) {
            (Activity::Ban, _) => banned(),
            (Activity::Startup, _) => unaware(),
            (Activity::Elsewhere, _) | (_, None) => elsewhere(state, &self.container),
            (activity, Some(known)) => {
                let (words, name) = (activity.words(), known.register.name.as_str());
                let offer = known.open.map(|offer| offer.short()).unwrap_or_default();
                ApiProblem::new(Kind::Conflict, format!("{name} {}", words.state))
                    .remedy(words.remedy.replace("OFFER", &offer).replace("NAME", name))
            }
        }
    }
}
