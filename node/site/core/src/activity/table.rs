//! The table that decides every pair of a request and an activity.
//!
//! Invariant: no arm has a wildcard, so a new activity or request does not compile until each of its pairs is decided.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

use super::{Activity, Request};

/// The answer to a request during one activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Go,
    /// The activity ends by itself. A command waits a few seconds for that, and background work tries again later.
    Wait,
    /// The request ends the activity, and is then decided again.
    First(Step),
    Refuse,
}

/// A way to end an activity for the sake of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Wakes the group at this site.
    Wake,
    /// Withdraws the offer ahead of time.
    Withdraw,
    /// Rolls the update back.
    Cancel,
}

impl Decision {
    /// Of several activities, the one whose decision has the lowest rank counts. Waking and withdrawing precede a refusal, because
    /// both outwait an open offer. An update is never cancelled for a request that another activity refuses.
    pub(super) const fn rank(self) -> u8 {
        match self {
            Self::First(Step::Wake) => 0,
            Self::First(Step::Withdraw) => 1,
            Self::Refuse => 2,
            Self::Wait => 3,
            Self::First(Step::Cancel) => 4,
            Self::Go => 5,
        }
    }
}

/// Decides a request for a container. `is_own` says whether the activity is that container's, or another member's of its group.
pub fn decide(request: Request, activity: Activity, is_own: bool) -> Decision {
    use Decision::{First, Go, Refuse, Wait};
    use Request::*;

    let own = |decision| if is_own { decision } else { Go };
    match activity {
        Activity::Ban => match request {
            Start | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | IdleSleep => Refuse,
            Stop | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw | KeepAwake | PolicyStart
            | JobRun | Revive | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck | TendJob
            | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart
            | RecordExit => Go,
        },
        Activity::Startup => match request {
            Start | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Exec | CopyFiles | WriteFiles
            | BackUp | Restore | Protect => Refuse,
            Wake | IdleSleep | PolicyStart | JobRun | JudgeExit | RecordExit => Wait,
            Stop | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw | KeepAwake | Revive
            | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeTrial
            | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart => Go,
        },
        Activity::Elsewhere => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | IdleSleep | ShutdownSleep
            | Thaw | PolicyStart | JobRun | Revive | Access | HealthCheck | TendJob | TendPod | JudgeExit
            | JudgeTrial => Refuse,
            MoveStopped | KeepAwake | Readdress | Reconcile | Draft | ReportPod | FleetUpdate | CopyToStandby
            | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::EarlyOffer => match request {
            Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Restore | TerminatePod => {
                First(Step::Withdraw)
            }
            Start | Wake | Exec | CopyFiles | WriteFiles | BackUp | Protect | Join | Offer | MoveStopped
            | IdleSleep | ShutdownSleep | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile
            | Access | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate
            | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Handoff => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | ShutdownSleep | Access => Refuse,
            Wake | Offer | IdleSleep | Thaw | PolicyStart | JobRun | Revive | HealthCheck | TendJob | TendPod
            | JudgeExit | JudgeTrial | TrackPages => Wait,
            MoveStopped | KeepAwake | Readdress | Reconcile | Draft | ReportPod | FleetUpdate | CopyToStandby
            | TendVolume | AutoStart | RecordExit => Go,
        },
        // A stop ends a post-copy whose source is gone.
        Activity::Arrival => match request {
            Start | Remove | ForceRemove | Update | StartFirst | Sleep | Exec | CopyFiles | WriteFiles | BackUp
            | Restore | Protect | Join | TerminatePod | ShutdownSleep | Access => Refuse,
            Migrate | Wake | Offer | IdleSleep | Thaw | PolicyStart | JobRun | Revive | HealthCheck | TendJob
            | TendPod | JudgeExit | JudgeTrial | TrackPages => Wait,
            Stop | MoveStopped | KeepAwake | Readdress | Reconcile | Draft | ReportPod | FleetUpdate
            | CopyToStandby | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Frozen => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Sleep | Exec | CopyFiles | WriteFiles
            | BackUp | Restore | Protect | Join | TerminatePod | ShutdownSleep | Access => Refuse,
            Migrate | Wake | Offer | IdleSleep | Thaw | PolicyStart | JobRun | Revive | HealthCheck | TendJob
            | TendPod | JudgeExit | JudgeTrial => Wait,
            MoveStopped | KeepAwake | Readdress | Reconcile | Draft | ReportPod | FleetUpdate | CopyToStandby
            | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        // A container that does not come up may be removed or replaced.
        Activity::Takeover => match request {
            Start | Stop | Update | StartFirst | Migrate | Sleep | Exec | CopyFiles | WriteFiles | BackUp | Protect
            | Join | TerminatePod | ShutdownSleep | Access => Refuse,
            Wake | Offer | IdleSleep | Thaw | PolicyStart | JobRun | Revive | ReportPod | HealthCheck | TendJob
            | TendPod | JudgeExit | JudgeTrial => Wait,
            Remove | ForceRemove | Restore | MoveStopped | KeepAwake | Readdress | Reconcile | Draft | FleetUpdate
            | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::HandoffEnd => match request {
            Migrate | Wake | Offer | JobRun => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Sleep | Exec | CopyFiles | WriteFiles
            | BackUp | Restore | Protect | Join | TerminatePod | MoveStopped | IdleSleep | ShutdownSleep | Thaw
            | KeepAwake | PolicyStart | Revive | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck
            | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages | TendVolume
            | AutoStart | RecordExit => Go,
        },
        Activity::PendingChange => match request {
            Migrate => Refuse,
            Offer => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | MoveStopped | IdleSleep
            | ShutdownSleep | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access
            | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate
            | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Restore => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | ShutdownSleep | Draft => Refuse,
            Offer | IdleSleep | PolicyStart | JobRun | Revive | Readdress | JudgeTrial => Wait,
            Wake | MoveStopped | Thaw | KeepAwake | Reconcile | Access | ReportPod | HealthCheck | TendJob
            | TendPod | JudgeExit | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => {
                Go
            }
        },
        // Another member's rollback may need the volumes that a removal would leave. Either outcome drops one of the two layers.
        Activity::Update => match request {
            Start | Update | StartFirst => own(Refuse),
            Stop => own(First(Step::Cancel)),
            Remove | Migrate | Sleep | BackUp | ShutdownSleep => Refuse,
            ForceRemove => {
                if is_own {
                    First(Step::Cancel)
                } else {
                    Refuse
                }
            }
            Restore => First(Step::Cancel),
            Offer | IdleSleep => Wait,
            WriteFiles | PolicyStart | JobRun | Revive | Readdress | TendJob | TendPod | JudgeExit | RecordExit => {
                own(Wait)
            }
            Wake | Exec | CopyFiles | Protect | Join | TerminatePod | MoveStopped | Thaw | KeepAwake | Reconcile
            | Access | Draft | ReportPod | HealthCheck | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages
            | TendVolume | AutoStart => Go,
        },
        // A rollback may still replace the container's files and volumes. A trial is an update too, whose row decides the rest.
        Activity::Trial => match request {
            CopyToStandby => Wait,
            TendVolume => own(Wait),
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | MoveStopped | IdleSleep
            | ShutdownSleep | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access
            | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate
            | TrackPages | AutoStart | RecordExit => Go,
        },
        Activity::StartFirst => match request {
            Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Restore | Protect | Join | ShutdownSleep
            | Draft => Refuse,
            Offer | IdleSleep | Readdress => Wait,
            WriteFiles => own(Wait),
            Start | Stop | Wake | Exec | CopyFiles | BackUp | TerminatePod | MoveStopped | Thaw | KeepAwake
            | PolicyStart | JobRun | Revive | Reconcile | Access | ReportPod | HealthCheck | TendJob | TendPod
            | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart
            | RecordExit => Go,
        },
        Activity::Registration => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Wake | Exec | CopyFiles | WriteFiles
            | Restore | Join | PolicyStart | JobRun | Revive | Readdress | Reconcile => own(Wait),
            Migrate | Sleep | IdleSleep => Wait,
            BackUp => Refuse,
            Protect | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw | KeepAwake | Access | Draft
            | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby
            | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::FallingAsleep | Activity::Waking => match request {
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Exec | CopyFiles | WriteFiles | Join
            | KeepAwake => First(Step::Wake),
            PolicyStart | JobRun | HealthCheck | FleetUpdate => Wait,
            Migrate | Sleep | Wake | BackUp | Restore | Protect | TerminatePod | Offer | MoveStopped | IdleSleep
            | ShutdownSleep | Thaw | Revive | Readdress | Reconcile | Access | Draft | ReportPod | TendJob
            | TendPod | JudgeExit | JudgeTrial | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        // A sleeper may save data at its stop signal. Before a removal, only the other members of its group need their memory.
        Activity::Asleep => match request {
            Start | Stop | Update | StartFirst | Exec | CopyFiles | WriteFiles | Join | KeepAwake => First(Step::Wake),
            Remove | ForceRemove => {
                if is_own {
                    Go
                } else {
                    First(Step::Wake)
                }
            }
            PolicyStart | JobRun | HealthCheck | FleetUpdate => Wait,
            Migrate | Sleep | Wake | BackUp | Restore | Protect | TerminatePod | Offer | MoveStopped | IdleSleep
            | ShutdownSleep | Thaw | Revive | Readdress | Reconcile | Access | Draft | ReportPod | TendJob
            | TendPod | JudgeExit | JudgeTrial | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        // A handoff ends the sessions itself, once it has a winner.
        Activity::Exec => match request {
            Sleep => Refuse,
            IdleSleep => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep
            | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access | Draft | ReportPod
            | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages
            | TendVolume | AutoStart | RecordExit => Go,
        },
        // A restore would lose what is written after it has copied the files aside.
        Activity::FileCopy => match request {
            Sleep => Refuse,
            Restore | IdleSleep => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Protect | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw
            | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access | Draft | ReportPod
            | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages
            | TendVolume | AutoStart | RecordExit => Go,
        },
        // The rest of the copy would go to a layer that is dropped.
        Activity::FileWrite => match request {
            Sleep => Refuse,
            Restore | IdleSleep => Wait,
            Update | StartFirst | Readdress => own(Wait),
            Start | Stop | Remove | ForceRemove | Migrate | Wake | Exec | CopyFiles | WriteFiles | BackUp | Protect
            | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw | KeepAwake | PolicyStart | JobRun
            | Revive | Reconcile | Access | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit
            | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Command => match request {
            Sleep | IdleSleep => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep
            | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access | Draft | ReportPod
            | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages
            | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Deadline => match request {
            Start | Update | StartFirst | Migrate | Wake | Restore | Thaw => Refuse,
            PolicyStart | JobRun | Revive | FleetUpdate => Wait,
            Stop | Remove | ForceRemove | Sleep | Exec | CopyFiles | WriteFiles | BackUp | Protect | Join
            | TerminatePod | Offer | MoveStopped | IdleSleep | ShutdownSleep | KeepAwake | Readdress | Reconcile
            | Access | Draft | ReportPod | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | CopyToStandby
            | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        // A paused container can neither be dumped nor run a command, and must not count as unhealthy or idle. Its files can be read.
        Activity::Paused => match request {
            Update | StartFirst | Migrate | Sleep | BackUp | Restore | ShutdownSleep => Refuse,
            Exec => own(Refuse),
            Offer | IdleSleep | Readdress | JudgeTrial | FleetUpdate | TrackPages => Wait,
            HealthCheck | TendPod => own(Wait),
            Start | Stop | Remove | ForceRemove | Wake | CopyFiles | WriteFiles | Protect | Join | TerminatePod
            | MoveStopped | Thaw | KeepAwake | PolicyStart | JobRun | Revive | Reconcile | Access | Draft
            | ReportPod | TendJob | JudgeExit | CopyToStandby | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::Stopped => match request {
            PolicyStart | JobRun | Revive | JudgeTrial | AutoStart => own(Refuse),
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | MoveStopped | IdleSleep
            | ShutdownSleep | Thaw | KeepAwake | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck
            | TendJob | TendPod | JudgeExit | FleetUpdate | CopyToStandby | TrackPages | TendVolume | RecordExit => Go,
        },
        Activity::Reboot => match request {
            MoveStopped => own(Refuse),
            PolicyStart | JobRun | TendJob | JudgeTrial => own(Wait),
            JudgeExit => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | IdleSleep | ShutdownSleep
            | Thaw | KeepAwake | Revive | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck
            | TendPod | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        // The target would never start the container.
        Activity::Revival => match request {
            MoveStopped => own(Refuse),
            PolicyStart | JobRun | JudgeTrial => own(Wait),
            JudgeExit => Wait,
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | WriteFiles | BackUp | Restore | Protect | Join | TerminatePod | Offer | IdleSleep | ShutdownSleep
            | Thaw | KeepAwake | Revive | Readdress | Reconcile | Access | Draft | ReportPod | HealthCheck
            | TendJob | TendPod | FleetUpdate | CopyToStandby | TrackPages | TendVolume | AutoStart | RecordExit => Go,
        },
        Activity::FleetTurn => match request {
            IdleSleep => Wait,
            WriteFiles => own(Wait),
            Start | Stop | Remove | ForceRemove | Update | StartFirst | Migrate | Sleep | Wake | Exec | CopyFiles
            | BackUp | Restore | Protect | Join | TerminatePod | Offer | MoveStopped | ShutdownSleep | Thaw
            | KeepAwake | PolicyStart | JobRun | Revive | Readdress | Reconcile | Access | Draft | ReportPod
            | HealthCheck | TendJob | TendPod | JudgeExit | JudgeTrial | FleetUpdate | CopyToStandby | TrackPages
            | TendVolume | AutoStart | RecordExit => Go,
        },
        // Such work runs in the group's queue of tasks, and fails harmlessly if the container is removed meanwhile.
        Activity::Upkeep => Go,
    }
}
