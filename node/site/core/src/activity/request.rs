//! The requests that commands and background work make for a container.

use super::Activity;

listed! {
    /// A thing that somebody wants to do to a container. Users' commands come first.
    Request {
        /// `godwit start`.
        Start,
        /// `godwit stop`.
        Stop,
        /// `godwit rm`.
        Remove,
        /// `godwit rm --force`.
        ForceRemove,
        /// An update, a rollback or `godwit restart`.
        Update,
        /// An update behind a substitute.
        StartFirst,
        /// `godwit migrate`.
        Migrate,
        /// `godwit sleep`.
        Sleep,
        /// A waking, by command or for a packet.
        Wake,
        /// `godwit exec`.
        Exec,
        /// `godwit cp` out of the container.
        CopyFiles,
        /// `godwit cp` into the container, or a fill of one of its volumes.
        WriteFiles,
        /// The checkpoint of a backup, or `godwit checkpoint`.
        BackUp,
        /// A restore that replaces the container.
        Restore,
        /// A change of the container's protection.
        Protect,
        /// The deployment of a new member of the container's group.
        Join,
        /// The deletion of the container's Pod.
        TerminatePod,
        /// A move by the site's own policies, such as a drain.
        Offer,
        /// A move that leaves an exited container stopped at the target.
        MoveStopped,
        /// A sleep after `--sleep-after`.
        IdleSleep,
        /// A sleep through the machine's shutdown.
        ShutdownSleep,
        /// A waking of a container whose checkpoint is not complete.
        Thaw,
        /// Work that only needs the container awake, such as a comparison of its files.
        KeepAwake,
        /// A start by the restart policy, or of a Pod's member.
        PolicyStart,
        /// A start by a job's schedule.
        JobRun,
        /// A start after a reboot.
        Revive,
        /// A restart with another address, after a conflict of pending changes.
        Readdress,
        /// The clean-up after an interrupted deployment or removal.
        Reconcile,
        /// A query of the engine whose answer must be of this site's own copy, or the next step of claimed work.
        Access,
        /// The checks and the image of a revision, before its update.
        Draft,
        /// A report of a Pod's state to its cluster.
        ReportPod,
        /// A health check.
        HealthCheck,
        /// A change of a job's log.
        TendJob,
        /// A probe, a hook or a signal for a Pod's member.
        TendPod,
        /// Counting the exit of a Pod's member as its own.
        JudgeExit,
        /// Counting a failed trial against a fleet's revision.
        JudgeTrial,
        /// A fleet's claim of the turn to update its member.
        FleetUpdate,
        /// A copy for a later takeover: a standby's checkpoint, or the specification at the container's home.
        CopyToStandby,
        /// Tracking the container's dirty pages between its standby's checkpoints.
        TrackPages,
        /// A change of the site's notes on one of the container's volumes.
        TendVolume,
        /// A start that is a step of other work, such as an update, a takeover or a fleet's turn.
        AutoStart,
        /// Recording the cause of the container's exit.
        RecordExit,
    }
}

impl Request {
    /// The activity that other requests meet while this request's claim is held.
    pub const fn activity(self) -> Activity {
        match self {
            Self::Start | Self::Stop | Self::Wake | Self::Join | Self::TerminatePod | Self::Thaw | Self::KeepAwake => {
                Activity::Command
            }
            Self::Remove | Self::ForceRemove | Self::Reconcile => Activity::Registration,
            Self::Update | Self::Readdress => Activity::Update,
            Self::StartFirst => Activity::StartFirst,
            Self::Migrate
            | Self::BackUp
            | Self::Protect
            | Self::Offer
            | Self::MoveStopped
            | Self::PolicyStart
            | Self::JobRun
            | Self::Revive
            | Self::Access
            | Self::Draft
            | Self::ReportPod
            | Self::HealthCheck
            | Self::TendJob
            | Self::TendPod
            | Self::JudgeExit
            | Self::JudgeTrial
            | Self::FleetUpdate
            | Self::CopyToStandby
            | Self::TrackPages
            | Self::TendVolume
            | Self::AutoStart
            | Self::RecordExit => Activity::Upkeep,
            Self::Sleep | Self::IdleSleep | Self::ShutdownSleep => Activity::FallingAsleep,
            Self::Exec => Activity::Exec,
            Self::CopyFiles => Activity::FileCopy,
            Self::WriteFiles => Activity::FileWrite,
            Self::Restore => Activity::Restore,
        }
    }
}
