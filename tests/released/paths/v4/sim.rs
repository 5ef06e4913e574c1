//! The public paths of `godwit_sim` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_sim::{Faults, Plan, Summary, Violation, World, byzantine, campaign, check, compare, disk, engine, host,
        links, marks, plan, protection, shrink, warm, witness, world};
    Faults { fields(crash loss twice late task slow cut split full lose change skew torn thin jump rotate rebuild)
        methods(NONE ALL drawn ease named) }
    Plan { fields(seed sites validators containers protected faults delay liars active handoffs settle) methods(rollout
        new drawn) }
    Summary { fields(seed trace_hash events violations marks blocks offers received closed passed ended returned
        takeovers crashes failures messages award_ms suspicions) }
    Violation { fields(0) }
    World { methods(new run trace) }
}
module! {
    use godwit_sim::byzantine::{Behaviour, Byzantine, Deed, Scene};
    Behaviour { variants(BadProposer CapacityLiar CorruptServer DoubleYielder EquivocatingProposer EquivocatingVoter
        FalseHistory Flooder IdleBidder ReceiptForger Replayer VoteWithholder Trespasser LyingNeighbour) methods(ALL
        name liar) }
    () { of_trait(Byzantine: [] say obey hear answer act spoils isolates) }
    Deed { variants(SayAll{0} Submit{0}) }
    Scene<'static> { fields(key me mesh now state dice sequence) }
}
module! {
    use godwit_sim::campaign::{Total, Until, campaign, run};
    Total { fields(clean full received events crashes marks broken) }
    Until { variants(Runs{0} Time{0}) }
}
module! {
    use godwit_sim::check::{Checker, Violation, one_copy};
    Checker { methods(committed said probe performed lost bid settled) }
}
module! {
    use godwit_sim::compare::{City, Comparison, Contender, Interval, METRICS, Metric, Part, Scenario, Tally, compare,
        contenders, name};
    City { methods(load) }
    Comparison { methods(get overcommits markdown plot) }
    Interval { fields(mean margin) }
    Metric { fields(key title) }
    Part { variants(Tune Report) }
    Scenario { fields(name seconds seeds) methods(read parse generated) }
}
module! {
    use godwit_sim::disk::{Disk};
    Disk { fields(height pruned log unsynced forgot journal) methods(cut tear rebuild prune offered empty_log) }
}
module! {
    use godwit_sim::engine::{Asked, Circumstances, Copy, Engine};
    Asked { fields(task life) }
    Circumstances { fields(now fails source lost stateless) }
    Copy { variants(Running{count since lacks} Frozen{count root} Prepared{offer} Fetched{offer count root held whole}
        Exited) methods(count lacks) }
    Engine { fields(copies warm) methods(ask thaw_all stall serves frozen orphan lose_power cancel current is_awaited
        is_idle finish) }
}
module! {
    use godwit_sim::host::{CONTAINER_CPU, CONTAINER_MEMORY, CPU, Host, MEMORY, Process, RETAINED};
    Host { fields(id key next_key skew jump process life disk engine protection base liar lies is_full is_lost retain
        forged coverage) methods(new install capabilities clock clocks start wake has_forgotten is_known_as next_id
        is_renewed_in rotate is_sound is_up die binding load capacity may_offer keeps config) }
    Process { fields(brain replica failover author timers) }
}
module! {
    use godwit_sim::links::{Links};
    Links { methods(new thin_out carry reaches block open_all carries learn believes forget) }
}
module! {
    use godwit_sim::marks::{Mark, Marks};
    Mark { variants(TakenFromDeadMachine TakenFromCutOff TakenFromDeadProcess EvictedRunning StandbyLosesPower
        OwnerDiesInCheckpoint TakeoverEndsOffer CheckpointOutlivesMove FormerStandbyTakesOver PassedOn OwnCopyResumes
        SourceResumes MemoryLost CheckpointInOffer FenceClosed SuspicionRefuted TargetDiesBeforeYield
        TargetDiesAfterYield TargetDiesAfterReceipt ReceiptBeatsAbort AbortBeatsReceipt RestoreFails Unclear
        RestoreFailsBeforeCommit SourceDiesDuringFill TargetDiesDuringFill SourceLostDuringFill SourceLostWhenWhole
        ResumeBinds AbortBinds Undecided SourceDiesBeforeYield SourceDiesAfterYield WrongBytes RunnerUp RestartInHandoff
        Reclaimed StaleYield DiskFull HostLost WarmReused FrozenOnArrival AbortedOnTurn OfferDisplaced
        RestartWhileWaiting Reproposal WalReplay MembershipInAuction PartyLeft Rotated TornWrite Rebuilt Adopted
        MempoolFull Equivocation Forgery FalseHistory BadProposal UpgradeInHandoff InstalledLate ParameterSet
        ExcludedBid ConfinedServed GroupMoved GroupTakenOver RevisedTakenOver RevisionLost DialledOnDemand
        SilenceReported RevivedAlone RevivalWaits ArrivalDeferred OfferRenounced ChangedAlone PendingRenamed
        PendingReaddressed PendingVolumeRenamed VolumeMoved PendingRefused LiveSiteAbandoned SeatsAdded SeatPassed
        SeatsDropped TwoThirdsDecide QuorumRecovered RecoveryDropsBlocks SiteStranded ReclaimedInDoubt ClockCorrected
        TimeSetBack SpecificationServed SpecificationRefused SpecificationLost UpdatedInPlace StartedFirst TurnOverdue
        CrashInDuty RolloutPaused RolloutContinued RolledBackOnFailure RolledBackByOperator FleetScaled FleetStopped
        FleetRemoved MemberStopped MemberDrained MemberMoved SilentMemberRemoved LostReplicaReplaced LiveReplicaReplaced
        Woken SleepUndone WakingContinued SleptThroughPowerCut CheckpointForgotten SleeperMoved NoRoomToWake
        SleeperTakenOver) methods(ALL name) }
    Marks { methods(hit count add below) }
}
module! {
    use godwit_sim::plan::{ALONE_SEEDS, BOUNDED_SEEDS, Dice, FEWEST, FLEET_SEEDS, Faults, HANDOFFS, PATIENCE, Plan,
        Rollout, SLEEP_SEEDS, tolerated};
    Dice { methods(new chance below index span) calls(T::pick::<u8>(any(), any()); T::bytes::<1>(any());) }
    Rollout { variants(FirstRelease Newest Upgrade) }
}
module! {
    use godwit_sim::protection::{HostProtection};
    HostProtection { fields(drift fences copies longest_lease gets_grants_late takes_over_late activated) methods(uptime
        passes stored) }
}
module! {
    use godwit_sim::shrink::{shrink};
}
module! {
    use godwit_sim::warm::{LIMITS, WarmCopies};
    WarmCopies { methods(keep take iter is_empty) calls(T::evict(any(), any(), any(), any(), |_| any());) }
}
module! {
    use godwit_sim::witness::{Witness};
    Witness { methods(new founded height state state_at blocks offer chunk commit) }
}
module! {
    use godwit_sim::world::{Received, Spread, Summary, Traffic, World};
    Received { fields(messages_per_minute bytes_per_second connections) }
    Spread { fields(count median p99) }
    Traffic { fields(member busiest_member validator handoffs) methods(measure) }
}
