//! Deliberate bugs, enabled one at a time, which prove that the simulator's checkers detect them.
//!
//! Invariant: without the feature `planted`, which a release build of the node refuses, [`is`] is false at compile
//! time.

/// A deliberate bug that the simulator must detect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// A vote leaves before the write-ahead log is synced.
    SpeakBeforeSync,
    /// The ledger accepts a second receipt of an attempt.
    ReceiptTwice,
    /// One signature too few makes a certificate.
    QuorumOffByOne,
    /// Whoever bids first wins.
    AwardByArrival,
    /// The source lets its copy run before the ledger has ended the attempt.
    ResumeWithoutAbort,
    /// When a site's process dies, its frozen copies run again.
    CrashThaws,
    /// A receipt of an earlier attempt, with that attempt's yield, is accepted.
    StaleYield,
    /// The proposer's clock is judged on re-proposals too.
    ClockOfReproposals,
    /// A site whose ledger was lost acts on what little it knows of it.
    ActOnLostLedger,
    /// The target says `Done` as soon as the container runs, whatever it lacks.
    DoneBeforeFilled,
    /// A site keeps nothing free for what it has bid on.
    ForgetReservation,
    /// A lease is counted from its last grant, and not from its request.
    LeaseFromAnswer,
    /// A validator approves a takeover while its lease runs.
    ApproveWithoutWaiting,
    /// A restarted validator does not wait out the leases that it may have granted before.
    ForgetGrants,
    /// The ledger accepts a takeover after its suspicion was refuted.
    TakeoverAfterAlive,
    /// A standby that is replaced drops its copy before its successor has one.
    DropFormerStandby,
    /// A site ends a container that was taken from it before the new owner runs it.
    EvictEarly,
    /// The ledger accepts the bids of sites that a container's constraints exclude.
    IgnoreConstraints,
    /// After a reboot, a site without a quorum starts a container for which it has journaled a `Yield`.
    ReviveAfterYield,
    /// A source whose wait for an early `Receipt` times out ends the attempt as if it had never yielded, and resumes.
    ResumeOnTimeout,
    /// A site signs its refusal of an attempt that may be early without a journal entry.
    RefusalNotJournaled,
    /// The ledger ends an early attempt when a changed constraint excludes its winner.
    ConstraintEndsEarlyAttempt,
    /// A site whose mandate was revoked inherits its former operator's fleets.
    RevokedSiteInherits,
    /// A site inherits a fleet that it neither keeps nor runs.
    AnySiteInherits,
    /// The ledger accepts a registration without a home.
    AcceptHomeless,
    /// Fleets count against their operator key, and outlast it.
    CountFleetsByKey,
    /// Empty fleets outlast their operator's last site.
    KeepOrphanedFleets,
    /// One site may enrol all of a mesh's clients.
    NoShareOfClients,
    /// A volume that another operator's site has declared holds its name.
    ClaimBlocksVolume,
    /// The ledger forgets whose site a former member was, so the volumes that it has declared hold no name.
    ForgetVolumesOperator,
    /// An owner acknowledges writes without its standby before its record of the stale copy has committed.
    GoOnBeforeStaleCommits,
    /// The ledger accepts a takeover from a stale copy.
    TakeOverStaleCopy,
}

impl Bug {
    /// All of them.
    pub const ALL: [Self; 32] = [
        Self::SpeakBeforeSync,
        Self::ReceiptTwice,
        Self::QuorumOffByOne,
        Self::AwardByArrival,
        Self::ResumeWithoutAbort,
        Self::CrashThaws,
        Self::StaleYield,
        Self::ClockOfReproposals,
        Self::ActOnLostLedger,
        Self::DoneBeforeFilled,
        Self::ForgetReservation,
        Self::LeaseFromAnswer,
        Self::ApproveWithoutWaiting,
        Self::ForgetGrants,
        Self::TakeoverAfterAlive,
        Self::DropFormerStandby,
        Self::EvictEarly,
        Self::IgnoreConstraints,
        Self::ReviveAfterYield,
        Self::ResumeOnTimeout,
        Self::RefusalNotJournaled,
        Self::ConstraintEndsEarlyAttempt,
        Self::RevokedSiteInherits,
        Self::AnySiteInherits,
        Self::AcceptHomeless,
        Self::CountFleetsByKey,
        Self::KeepOrphanedFleets,
        Self::NoShareOfClients,
        Self::ClaimBlocksVolume,
        Self::ForgetVolumesOperator,
        Self::GoOnBeforeStaleCommits,
        Self::TakeOverStaleCopy,
    ];
}

#[cfg(feature = "planted")]
mod switch {
    use core::sync::atomic::{AtomicU8, Ordering};

    use super::Bug;

    /// 0, or one more than the bug's number: one for the process, as the code that asks has no place to keep it.
    static PLANTED: AtomicU8 = AtomicU8::new(0);

    /// Plants a bug in this process instead of the one before, or takes it out.
    pub fn plant(bug: Option<Bug>) {
        PLANTED.store(bug.map_or(0, |bug| bug as u8 + 1), Ordering::SeqCst);
    }

    /// Whether this bug is planted.
    #[must_use]
    pub fn is(bug: Bug) -> bool {
        PLANTED.load(Ordering::Relaxed) == bug as u8 + 1
    }
}

#[cfg(feature = "planted")]
pub use switch::{is, plant};

/// Whether this bug is planted: none is.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn is(_: Bug) -> bool {
    false
}
