//! The public paths of `godwit_checkpoint` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_checkpoint::{criu, dirty, inventory, page_file, pages, precopy, saved, testing};
}
module! {
    use godwit_checkpoint::criu::{Awaiting, Criu, Dump, Dumper, Error, Held, HeldRestore, Inherit, MIN_VERSION, Ready,
        Restore, StaleConnections, Tree, Version, Worker, holder, packed, watched};
    Awaiting { methods(within restore) }
    Criu { methods(namespaces program own_plugins version look_at_kernel worker dumper)
        calls(T::at(std::path::PathBuf::new()); T::in_namespaces(any(), [std::path::PathBuf::new()]);) }
    Dump { literal(pid images work lazy external skipped ghost_limit) methods(trust_root name_forked_pages) }
    Dumper { methods(pid dump ready) }
    Error { variants(Start{program source} TooOld{found} Folder{folder source} Name{path} Gone{action reason}
        CalledOff{action} System{action source} Garbled{what} Refused{action reason} Exceeds{more} Unconfined{reason}
        Watch{pid} Late{action reason} Tree{pid reason} Pagemap{pid source} Alive{pids} Listen{socket source}
        HolderSilent{socket source} Holder{reason}) }
    Held { methods(tree pin criu_lives commit abort resume) }
    HeldRestore { methods(tree release cancel) calls(T::release_if(any(), |_| any(), any()); T::release_telling(any(),
        |_| any(), |_| any(), any()); T::finish_if(any(), |_| any(), any());) }
    Inherit { literal(key fd) }
    Ready { methods(hold freeze) }
    Restore { literal(images work root lazy external confinement) }
    StaleConnections { methods(of of_group reset) }
    Tree { methods(recover of again started pids root image_pids stop resume kill wait) }
    Version { literal(major minor sublevel) }
    Worker { methods(restore await_images with_mount_context pid) }
}
module! {
    use godwit_checkpoint::criu::holder::{Holder, Status, run};
    Holder { methods(start connect ready freeze hold status commit abort quit) }
    Status { variants(Idle Held{pids criu_lives} Killed{pids} Committed Aborted) }
}
module! {
    use godwit_checkpoint::criu::packed::{pack, unpack};
}
module! {
    use godwit_checkpoint::dirty::{Choice, Error, Kind, Limits, Mapping, Method, PAGE, Phase, Refusal, Round, Rounds,
        Sample, Tracker, Tree, TreeRound, Verdict, page_size, read_pages};
    Choice { fields(method refused) }
    Error { variants(Gone{pid} Replaced{pid} Refused{pid refusal} Unresponsive{pid patience} InSequence{pid} Faulted{pid
        signal} Os{operation pid source} Malformed{pid what}) }
    Kind { variants(Private Shared File HugePages Locked Kernel Unprotectable) }
    Limits { literal(budget_ms rounds gain_per_mille) }
    Mapping { fields(range kind) }
    Method { variants(WriteProtect SoftDirty Hashes) methods(choose) }
    Phase { variants(Running Stopped) }
    Refusal { variants(Architecture{0} Program32 Traced{0} Ptrace{0} Seccomp{0} OwnDescriptors NoInstruction
        NoUserfaultfd Userfaultfd{0} NoAsyncProtection{0} NoPagemapScan{0} NoSoftDirty Pinned Direct) }
    Round { fields(written zeroed appeared gone left) methods(written_bytes) }
    Rounds { methods(new next) }
    Sample { literal(written elapsed_us link) }
    Tracker { methods(attach attach_by pid method refused stopped round read) }
    Tree { methods(new without_hashes trackers round read) }
    TreeRound { fields(processes appeared gone sharing pending) methods(written_bytes) }
    Verdict { variants(Again Fits TooFast NoGain Enough) }
}
module! {
    use godwit_checkpoint::inventory::{Carried, ConnectionSurvey, Connections, Databases, DescriptorState, Error,
        HeldDevice, Inventory, NEEDS_PATCHES, NEEDS_REPAIRS, Obstacle, ProcessState, Terms, UnixBacklogs,
        device_obstacles, failures, held_devices, losses, obstacles, open_listing, shared_objects};
    Carried { methods(take has_databases without_timers apply) }
    ConnectionSurvey { methods(of is_empty has_only_closed losses take) }
    Connections { methods(BYTES_MAX to_bytes apply) }
    Databases { methods(find is_empty) }
    DescriptorState { fields(target owner mode flags settings locks watches) }
    HeldDevice { fields(pid path) methods(is_cuda) }
    Inventory { fields(0) methods(of) }
    Obstacle { literal(process object remedy may_pass) methods(passing) calls(T::of(any(), String::new(), any());
        T::of_container(String::new(), any());) }
    ProcessState { fields(limits namespaces timers threads descriptors) }
    Terms { fields(repairs criu_patches is_forced has_gpu_state) methods(RELEASED NEWEST new common forced has_repairs
        has_patches) }
    UnixBacklogs { methods(of is_empty drain) }
}
module! {
    use godwit_checkpoint::page_file::{PageFile};
    PageFile { methods(write open is_damaged save) }
}
module! {
    use godwit_checkpoint::pages::{Close, Connect, Connection, Ending, Event, MemoryStore, Options, PAGE, Progress,
        Regard, RespawnGuard, ServeError, Server, Service, ServiceError, Store, WireError, along, dismiss, guard,
        guard_at, image, page_size, prefetch, shared};
    Connection { literal(read write close) methods(tcp unix) }
    Ending { variants(Done Lost) }
    Event { variants(SourceSilent SourceBack ConnectionLost{0}) }
    MemoryStore { methods(insert remove) }
    Options { literal(images guard regard lost store connect stale silence) }
    Progress { fields(lazy missing by_store by_fault by_push there wire_bytes late_root stalls stalled longest_stall
        changes guards zombies restored whole finished) }
    ServeError { variants(Wire{0} Memory{pid address pages source}) }
    Server { methods(of_saved of_file after serve) calls(T::new([]);) }
    Service { methods(start protect watch_shared tasks_are_held tasks_may_run progress remote_pages event ended wait
        abandon) }
    ServiceError { variants(Attach{path source} Version{0} GuardDied RestoreBroke Image{0} Lost{pid address pages}
        Fill{pid address source} System{what source} Stopped) }
    () { of_trait(Store: [] ranges read zeros had placed tasks_run) }
    WireError { variants(Lost{0} Greeting{0} Broken{0} Damaged) }
}
module! {
    use godwit_checkpoint::pages::along::{AlongError, pack, unpack};
    AlongError { variants(Image{0} Read{0} Malformed Compress{0}) }
}
module! {
    use godwit_checkpoint::pages::guard::{Config, Ending, GuardError, harden, run};
    Config { literal(criu control restore patience lost) }
    Ending { variants(Complete Dead NothingCame) }
    GuardError { variants(Listen{path source} Wait{0}) }
}
module! {
    use godwit_checkpoint::pages::image::{Entry, ImageError, LazyRun, Malformed, PageLocation, Pagemap, Whereabouts,
        lazy_runs, parse_mappings, parse_pagemap};
    Entry { fields(address pages place) }
    ImageError { variants(Read{path source} Write{path source} Refused{path source}) }
    LazyRun { literal(address pages) }
    Malformed { variants(Magic{0 1} Truncated TooLarge{0} Record Run{address pages} Mapping{0 1} Unmapped{0} NotLazy{0}
        TooManyPages) }
    PageLocation { variants(Here{offset} Lazy Parent Hole) }
    Pagemap { fields(pages_id entries) }
}
module! {
    use godwit_checkpoint::pages::prefetch::{PrefetchError, pack, unpack};
}
module! {
    use godwit_checkpoint::pages::shared::{SharedMemory, Window, parse, read, write};
    SharedMemory { literal(home runs windows) }
    Window { literal(pid address pages home) }
}
module! {
    use godwit_checkpoint::precopy::{Arena, Error, Final, Limits, Options, Progress, Receiver, Sender, Sent, Tail,
        Valid, WarmPages};
    Arena { methods(held) }
    Error { variants(Wire{0} Track{0} Start{0} Transcript Late{0} Malformed{0} Ended) }
    Final { methods(valid bytes encode decode) }
    Limits { literal(bytes patience) }
    Options { literal(limits patience interval extra_bytes compares) }
    Progress { fields(rounds copied wire_bytes received remaining dirty_rate link look verdict failed)
        methods(is_converged) }
    Receiver { methods(start start_warm start_guarded progress lacks_room wait finish into_warm) }
    Sender { methods(start start_patching progress wait pause finish) }
    Sent { methods(is) }
    Tail { methods(sent wait) }
    WarmPages { methods(capture bytes) }
}
module! {
    use godwit_checkpoint::saved::{FrozenMemory, MemorySaver, SavedMemory};
    MemorySaver { methods(new round untracked_round prepare_freeze capture finish) }
    SavedMemory { methods(open) }
}
module! {
    use godwit_checkpoint::testing::{read, samples};
}
