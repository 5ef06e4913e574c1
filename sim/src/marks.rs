//! Coverage marks: count the rare paths that a run reaches. A path that no run reaches is untested.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

macro_rules! marks {
    ($($(#[$doc:meta])* $mark:ident = $name:literal,)*) => {
        /// A rare path.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark {
            $($(#[$doc])* $mark,)*
        }

        impl Mark {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$mark),*];

            /// As reports name it.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$mark => $name,)*
                }
            }
        }
    };
}

marks! {
    // Protected containers.
    /// A container is taken from a site whose machine has died.
    TakenFromDeadMachine = "taken-from-dead-machine",
    /// A container is taken from a site that is cut off, and still runs it.
    TakenFromCutOff = "taken-from-cut-off-site",
    /// A container is taken from a site where only the process has died.
    TakenFromDeadProcess = "taken-from-dead-process",
    /// A site that returns ends its running copy.
    EvictedRunning = "evicted-running-copy",
    /// A standby's machine dies.
    StandbyLosesPower = "standby-loses-power",
    /// An owner dies while a checkpoint is on its way.
    OwnerDiesInCheckpoint = "owner-dies-in-checkpoint",
    /// A takeover ends a handoff.
    TakeoverEndsOffer = "takeover-ends-offer",
    /// A container continues from the checkpoint of an earlier owner.
    CheckpointOutlivesMove = "checkpoint-outlives-move",
    /// A former standby takes over, because its successor has no confirmed copy.
    FormerStandbyTakesOver = "former-standby-takes-over",
    /// An owner passes a container on: it has rebooted, or cannot bring the container up.
    PassedOn = "passed-on",
    /// A container passes back to a former owner, whose paused copy runs again.
    OwnCopyResumes = "own-copy-resumes",
    /// The source of a handoff resumes its frozen copy after a takeover.
    SourceResumes = "source-resumes",
    /// A container that was to resume is restarted, because no copy can be resumed.
    MemoryLost = "memory-lost",
    /// A checkpoint is taken while the container has an open offer.
    CheckpointInOffer = "checkpoint-in-offer",
    /// An owner has no lease.
    FenceClosed = "fence-closed",
    /// A protected container without a checkpoint runs on while its site has no lease.
    UnfencedWithoutLease = "unfenced-without-lease",
    /// A site refutes a suspicion.
    SuspicionRefuted = "suspicion-refuted",

    // Acknowledged writes.
    /// A reply has waited so long for a standby that its owner goes on without it.
    ReplyStalled = "reply-stalled",
    /// The source of a move to the standby keeps its own files as that container's checkpoint.
    RolesSwapped = "roles-swapped",
    /// A standby that is in step takes over.
    TakenOverInStep = "taken-over-in-step",

    // The failure table.
    /// The winner's process dies before the source has yielded.
    TargetDiesBeforeYield = "target-dies-before-yield",
    /// The winner's process dies after the yield, before its receipt.
    TargetDiesAfterYield = "target-dies-after-yield",
    /// The winner's process dies after its receipt.
    TargetDiesAfterReceipt = "target-dies-after-receipt",
    /// The source's abort came too late.
    ReceiptBeatsAbort = "receipt-beats-abort",
    /// The winner's receipt came too late.
    AbortBeatsReceipt = "abort-beats-receipt",
    /// The copy could not be resumed after its receipt.
    RestoreFails = "restore-fails-after-receipt",
    /// The engine did not say whether the copy runs.
    Unclear = "resume-unclear",
    /// The copy could not be restored while its receipt was before the ledger.
    RestoreFailsBeforeCommit = "restore-fails-before-commit",
    /// The source's process dies while the target lacks pages.
    SourceDiesDuringFill = "source-dies-during-fill",
    /// The target's process dies while it lacks pages.
    TargetDiesDuringFill = "target-dies-during-fill",
    /// The source's host is lost while the target lacks pages.
    SourceLostDuringFill = "source-lost-during-fill",
    /// The source's host is lost after the receipt, and the target lacks nothing.
    SourceLostWhenWhole = "source-lost-when-whole",
    /// A target that had journaled its resume came back and carried on.
    ResumeBinds = "resume-journaled-first",
    /// A target that had journaled its abort came back and aborted.
    AbortBinds = "abort-journaled-first",
    /// Nothing is decided for a container that was yielded.
    Undecided = "no-quorum-after-yield",
    /// The source's process dies between freeze and yield.
    SourceDiesBeforeYield = "source-dies-before-yield",
    /// The source's process dies after its yield, when all state is at the target.
    SourceDiesAfterYield = "source-dies-after-yield",
    /// Bytes that are not those of the yielded root.
    WrongBytes = "wrong-bytes",
    /// An attempt passes to the runner-up because something failed.
    RunnerUp = "runner-up-after-failure",
    /// A process came back with promises that bind it.
    RestartInHandoff = "restart-in-handoff",
    /// An operator took a container back from a site that is lost.
    Reclaimed = "reclaim",
    /// A yield of an attempt that is over arrived.
    StaleYield = "stale-yield",
    /// A disk was full.
    DiskFull = "disk-full",
    /// A host was lost for good.
    HostLost = "host-lost",
    /// A site prepared for a container of which it had a warm copy.
    WarmReused = "warm-copy-reused",

    // Vehicles.
    /// The container of a waiting offer was frozen when its client attached to the winner.
    FrozenOnArrival = "frozen-on-arrival",
    /// A waiting offer ended because its client did not come.
    AbortedOnTurn = "aborted-on-turn",
    /// A waiting offer yielded to another reason to move.
    OfferDisplaced = "waiting-offer-yielded",
    /// The process of a waiting offer's source or winner died.
    RestartWhileWaiting = "restart-while-waiting",

    // The ledger.
    /// A block was proposed again, seconds after it was built.
    Reproposal = "re-proposal-of-old-block",
    /// A validator replayed its log in the middle of a height.
    WalReplay = "wal-replay-mid-height",
    /// The membership changed while bids were taken.
    MembershipInAuction = "membership-change-in-auction",
    /// A site left the mesh in the middle of a handoff.
    PartyLeft = "party-left",
    /// A site went on under another key.
    Rotated = "key-rotated",
    /// A crash tore a write to the log.
    TornWrite = "torn-write",
    /// A site lost its ledger while promises bound it.
    Rebuilt = "rebuilt-in-handoff",
    /// A site that was away for longer than others keep blocks went on from a state that it fetched.
    Adopted = "state-adopted",
    /// A record found no room.
    MempoolFull = "mempool-full",

    // Byzantine sites, noticed.
    /// Two words for one round.
    Equivocation = "equivocation-noticed",
    /// A signature that does not hold, or of another mesh.
    Forgery = "forgery-refused",
    /// Served blocks that prove nothing.
    FalseHistory = "false-history-refused",
    /// A proposed block that breaks the rules.
    BadProposal = "bad-proposal-refused",

    // Upgrades.
    /// The rules were upgraded while an offer was open.
    UpgradeInHandoff = "upgrade-in-handoff",
    /// A site got the newest release only after the rules were upgraded.
    InstalledLate = "installed-after-upgrade",
    /// A mesh parameter changed.
    ParameterSet = "parameter-set",

    // Constraints.
    /// A lying site bid for a container that excludes it.
    ExcludedBid = "excluded-site-bids",
    /// A container with constraints was served to a winner, or copied to a standby.
    ConfinedServed = "confined-container-served",

    // Groups.
    /// A follower changed its owner in its leader's handoff.
    GroupMoved = "group-moved",
    /// A follower changed its owner in its leader's recovery.
    GroupTakenOver = "group-taken-over",

    // Revisions.
    /// A container that had been updated was taken over.
    RevisedTakenOver = "revised-container-taken-over",
    /// A container came back from a checkpoint of an earlier revision.
    RevisionLost = "revision-lost",

    // Bounded neighbourhoods.
    /// A site sent something to one that it was not connected to.
    DialledOnDemand = "dialled-on-demand",
    /// An honest site reported that a neighbour had fallen silent.
    SilenceReported = "silence-reported",

    // Sites alone.
    /// A site without a quorum started a container after a power cut.
    RevivedAlone = "revived-alone",
    /// It did not start one whose handoff was in doubt.
    RevivalWaits = "revival-waits-for-handoff",
    /// A site woke without a container that it had received, and took that handoff up later.
    ArrivalDeferred = "arrival-deferred",
    /// A source journaled that it never yields for an offer.
    OfferRenounced = "offer-renounced",
    /// A container was deployed, updated or removed without a quorum.
    ChangedAlone = "changed-alone",
    /// A pending container's name was taken elsewhere.
    PendingRenamed = "pending-renamed",
    /// A pending container's address was taken elsewhere.
    PendingReaddressed = "pending-readdressed",
    /// The name of a pending container's volume was taken elsewhere.
    PendingVolumeRenamed = "pending-volume-renamed",
    /// A volume has moved without a container.
    VolumeMoved = "volume-moved",
    /// A container with a pending change was abandoned.
    PendingRefused = "pending-refused",
    /// An operator abandoned a container at a site that was only off or cut off.
    LiveSiteAbandoned = "live-site-abandoned",

    // Seats, recoveries and clocks.
    /// The mesh added validators by itself.
    SeatsAdded = "seats-added",
    /// A validator's seat passed to another site.
    SeatPassed = "seat-passed",
    /// The mesh went on with fewer validators.
    SeatsDropped = "seats-dropped",
    /// Exactly two thirds of the validators certified a block.
    TwoThirdsDecide = "two-thirds-decide",
    /// A recovery's block was committed.
    QuorumRecovered = "quorum-recovered",
    /// The former validators had blocks that the recovery dropped.
    RecoveryDropsBlocks = "recovery-drops-blocks",
    /// A recovery left a live site behind.
    SiteStranded = "site-stranded",
    /// An operator reclaimed a container that a recovery had left in doubt.
    ReclaimedInDoubt = "reclaimed-in-doubt",
    /// A site with a wrong clock took the mesh's time.
    ClockCorrected = "clock-corrected",
    /// A block time in the future was set back.
    TimeSetBack = "time-set-back",

    // Fleets.
    /// A site fetched a fleet's specification.
    SpecificationServed = "specification-served",
    /// A site that had a specification refused it.
    SpecificationRefused = "specification-refused",
    /// The operator applied a fleet again, because its specification's only keeper was destroyed.
    SpecificationLost = "specification-lost",
    /// A member was withdrawn for a stop-first update.
    UpdatedInPlace = "updated-in-place",
    /// A slot had a second member.
    StartedFirst = "started-first",
    /// A rollout stopped waiting for a silent site.
    TurnOverdue = "turn-overdue",
    /// A site crashed during a duty.
    CrashInDuty = "crash-in-duty",
    /// A failure paused a rollout.
    RolloutPaused = "rollout-paused",
    /// A rollout went on after failures.
    RolloutContinued = "rollout-continued",
    /// A failure rolled a fleet back.
    RolledBackOnFailure = "rolled-back-on-failure",
    /// The operator returned to a stored revision.
    RolledBackByOperator = "rolled-back-by-operator",
    /// The number of replicas changed.
    FleetScaled = "fleet-scaled",
    /// A member left the service because its fleet was stopped.
    FleetStopped = "fleet-stopped",
    /// A removed fleet left the state.
    FleetRemoved = "fleet-removed",
    /// A site stopped a member.
    MemberStopped = "member-stopped",
    /// A member of an every-site fleet left the service for a drain.
    MemberDrained = "member-drained",
    /// A replica was handed over.
    MemberMoved = "member-moved",
    /// The ledger removed a surplus member of a silent site.
    SilentMemberRemoved = "silent-member-removed",
    /// The ledger gave up the replica of a destroyed site.
    LostReplicaReplaced = "lost-replica-replaced",
    /// The ledger gave up a replica that still ran.
    LiveReplicaReplaced = "live-replica-replaced",

    // Sleep.
    /// A sleeper ran again from its checkpoint.
    Woken = "woken",
    /// A restarted site resumed a container that had not finished falling asleep.
    SleepUndone = "sleep-undone",
    /// A restarted site let a container run whose checkpoint it had voided.
    WakingContinued = "waking-continued",
    /// A sleeper outlasted a power cut.
    SleptThroughPowerCut = "slept-through-power-cut",
    /// A power cut found a checkpoint incomplete or void.
    CheckpointForgotten = "checkpoint-forgotten",
    /// A sleeper arrived at another site.
    SleeperMoved = "sleeper-moved",
    /// A site had no room to wake a sleeper.
    NoRoomToWake = "no-room-to-wake",
    /// A site evicted a sleeper that had been taken over.
    SleeperTakenOver = "sleeper-taken-over",

    // Reboots in turn, and returns.
    /// A machine rebooted in its turn.
    Rebooted = "rebooted",
    /// A site waited for the turn, the quorum or its own health.
    RebootWaits = "reboot-waits",
    /// A site ran out of time, which stopped its round.
    RebootFailed = "reboot-failed",
    /// A drain moved a container that had yet to return from an earlier one.
    DrainedAgain = "drained-again",
    /// An operator or a policy moved a drained container, which then had no site to return to.
    FirstSiteForgotten = "first-site-forgotten",
    /// A drained container returned to its first site.
    ReturnedAfterDrain = "returned-after-drain",

    // Early handoffs.
    /// A target resumed a container before its `Receipt`.
    ResumedEarly = "resumed-early",
    /// A party refused an attempt that the ledger had recalled.
    RecallRefused = "recall-refused",
    /// The ledger took the `Receipt` of a recalled attempt.
    ReceiptBeatsRecall = "receipt-beats-recall",
    /// An operator reclaimed a container between an early `Ready` and its `Receipt`.
    ReclaimedEarly = "reclaimed-early",

    // Strangers.
    /// A stranger named a successor of the operator's key.
    SuccessorNamed = "successor-named",
    /// One of the operator's sites inherited the fleet of a removed one.
    FleetInherited = "fleet-inherited",
    /// A stranger declared a volume in the operator's scope.
    VolumeClaimed = "volume-claimed",
    /// A block left a stranger with its whole share of a table.
    ShareReached = "share-reached",
    /// The ledger dropped empty fleets whose operator had no site left.
    OrphansDropped = "orphans-dropped",
}

/// How often each was reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks(BTreeMap<Mark, u64>);

impl Marks {
    /// It was reached.
    pub fn hit(&mut self, mark: Mark) {
        *self.0.entry(mark).or_default() += 1;
    }

    /// How often it was reached.
    #[must_use]
    pub fn count(&self, mark: Mark) -> u64 {
        self.0.get(&mark).copied().unwrap_or_default()
    }

    /// Adds another run's.
    pub fn add(&mut self, other: &Self) {
        for (mark, count) in &other.0 {
            *self.0.entry(*mark).or_default() += count;
        }
    }

    /// Those reached less often.
    #[must_use]
    pub fn below(&self, least: u64) -> Vec<(&'static str, u64)> {
        let counts = Mark::ALL.iter().map(|mark| (mark.name(), self.count(*mark)));
        counts.filter(|(_, count)| *count < least).collect()
    }
}

impl Serialize for Marks {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(Mark::ALL.iter().map(|mark| (mark.name(), self.count(*mark))))
    }
}
