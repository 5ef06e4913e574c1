//! The public paths of `godwit` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit::{api, chunks, cli, clock, config, daemon, error, genesis, journal, key, monitor, options, rebuild, run,
        runtime, storage};
}
module! {
    use godwit::api::{ApiProblem, ApiRequest, Ask, Fault, Kind, Listeners, Notice, Reply, ServeError, SiteHandle,
        application, auth, caller, dashboard, error, fault, query, raw, request, routes, serve, site, tls, token, users,
        view};
    ApiProblem { literal(kind error remedy) methods(failed) calls(T::new(any(), String::new()); T::remedy(any(),
        String::new());) }
    ApiRequest { variants(Status{0} Health{0} Sites{0} Members{0} Approve{0 1} ApproveReclaim{0 1} Submit{0 1}
        Containers{0} LoadImage{0 1} Deploy{0 1} Start{0 1} Stop{0 1} Remove{container force reply} Logs{container tail
        follow reply} Migrate{container prefer reply} Drain{on reply} Offers{0} Timeline{0 1} Log{from most reply}
        Raw{from most reply} Find{0 1} Prove{0 1} Mesh{0} ApproveAmendment{proposal force reply} Amend{amendment force
        reply} Clients{0} Enroll{0 1} Unenroll{0 1} Bind{container add remove reply} Query{0} Stats{0 1} Application{0}
        Exec{container exec input reply} DrainSite{site on reply} Membership{0} Service{0} Trust{0}) }
    Kind { variants(Invalid Unauthorized NotFound Method Conflict TooLarge MediaType Failed Unavailable Timeout
        Forbidden TooMany) methods(status) }
    Listeners { methods(bind bind_with with_users loopback_address url serve) }
    Notice { variants(Committed{height time event} Step{offer step} Progress{subject task done total} Alert{problem
        remedy} Missed{notices} Ended{container name site ending}) methods(kind) }
    Reply<u8> { methods(caller send abandoned) }
    ServeError { variants(Folder{path source} InUse{0} NoSocket{0} Socket{path source} NotLoopback{0} Token{0}
        Loopback{address source}) }
    SiteHandle { methods(notices with_reader) calls(T::ask::<u8>(any(), any(), |_| any());) }
}
module! {
    use godwit::api::application::{ApplicationRequest, CopyTarget, RevisionDraft, RevisionRequest, StagedBackup};
    ApplicationRequest { variants(Check{0 1 2} Inspect{0 1} Vet{0 1} Protect{0 1 2 3} BackUp{0 1 2} StageBackup{0 1}
        Restore{0 1 2} Volumes{0 1} RemoveVolume{0 1 2 3} Copy{0 1 2 3} FirstSite{0 1} TimedLogs{0 1 2 3} Images{0 1 2}
        Revision{0 1}) }
    CopyTarget { variants(Container{0} Volume{name tenant site}) }
    RevisionRequest { variants(History{0} Draft{0 1} Submit{0 1}) }
    StagedBackup { literal(deploy directory) }
}
module! {
    use godwit::api::auth::{BadToken, Token, require};
    BadToken { variants(Read{path source} Open{0 1} Length{0 1}) }
    Token { methods(new read write_new) }
}
module! {
    use godwit::api::caller::{Caller, UserRole};
    Caller { literal(name role tenant) methods(local sees sees_tenant) }
    UserRole { variants(Viewer Deployer Admin) }
}
module! {
    use godwit::api::dashboard::{is_page};
}
module! {
    use godwit::api::error::{ApiProblem, Kind, UNKNOWN_COMMAND};
}
module! {
    use godwit::api::fault::{ApiProblem, Fault, Kind, UNKNOWN_COMMAND, chain};
}
module! {
    use godwit::api::query::{Audience, MembershipRequest, Query, Reader, ServiceRequest, TrustRequest, Upload};
    Audience { literal(caller lists_containers) }
    MembershipRequest { variants(Proposals{0} Propose{0 1} Decide{0 1 2} Promote{0} Candidates{0} Invitations{0}
        Invite{0 1} Revoke{0 1}) }
    Query { variants(Overview{0 1} Watch{0 1} SiteUsage{0 1} ContainerUsage{0 1} Moves{0 1 2} Handoff{0 1} Search{0 1 2}
        CheckProof{0 1 2} Images{0 1} ResolveImage{0 1 2} Upload{0 1} RemoveImage{0 1 2} Explain{0 1} Availability{0}
        Problems{0 1} Vehicles{0 1 2} Vehicle{0 1 2} Shows{0 1 2}) }
    () { of_trait(Reader: [] answer) }
    ServiceRequest { variants(Profiles{0} AddProfile{0 1} RemoveProfile{0 1} Assign{0 1}) }
    TrustRequest { variants(Constrain{0 1 2} Revoke{0 1} Reload{0}) }
    Upload { literal(caller name length body) methods(too_large) }
}
module! {
    use godwit::api::raw::{join, split};
}
module! {
    use godwit::api::request::{ASKS_MAX, ApiRequest, FOUND_MAX, LOG_LINES_MAX, NOTICES_MAX, Notice, Reply, SiteEnd,
        SiteHandle, channel};
    SiteEnd { fields(asks notices) }
}
module! {
    use godwit::api::routes::{Api, BLOCKS_MAX, __path_amend, __path_approve, __path_approve_amendment,
        __path_approve_reclaim, __path_blocks, __path_container, __path_containers, __path_deploy, __path_drain,
        __path_events, __path_health, __path_load_image, __path_logs, __path_members, __path_mesh, __path_metrics,
        __path_migrate, __path_offer, __path_offers, __path_openapi, __path_proof, __path_raw_blocks, __path_remove,
        __path_sites, __path_start, __path_status, __path_stop, __path_submit_membership, __path_submit_reclaim,
        __path_timeline, router};
    Api { fields(site metrics stopping) }
}
module! {
    use godwit::api::serve::{Listeners, ServeError, Tcp};
    Tcp<'static> { literal(address public token_file tls) }
}
module! {
    use godwit::api::site::{ASKS_MAX, ApiRequest, Ask, FOUND_MAX, LOG_LINES_MAX, NOTICES_MAX, Notice, Reply, SiteEnd,
        SiteHandle, channel};
}
module! {
    use godwit::api::tls::{BadIdentity, Identity, fingerprint};
    Identity { fields(fingerprint) methods(read self_signed) }
}
module! {
    use godwit::api::token::{BadToken, Token, require};
}
module! {
    use godwit::api::users::{Users};
    Users { methods(open) }
}
module! {
    use godwit::api::view::{AcceptRecovery, ActionView, ActorView, AddProfile, AddTenant, AddUser, AnnouncedView,
        Appended, Assign, AssignmentCase, AssignmentView, AuthView, AvailabilityView, BackupAge, BackupStatus,
        BackupStore, Base64, BidView, BlockView, CapacityView, ChangePassword, CheckView, ClientView, ConfinementView,
        ConstraintsView, ContainerPage, ContainerState, ContainerTotals, ContainerView, CreateBackup, CreateToken,
        DeclineView, DefaultLimitsView, DelayForm, DelayPoint, Deploy, DeviceNeedsView, DeviceView, Drain, Draining,
        EndCause, EndingView, Enroll, Enrolled, Exec, ExecInput, ExecOutput, ExplainedSite, Explanation, FailureView,
        FileAction, FoundRecord, GroupView, HandoffView, Health, HealthView, IdentityView, ImageList, ImageNeed,
        ImageNeedKind, ImageOrigin, ImageSiteFailure, ImageView, InvitationSecret, InvitationState, InvitationView,
        Invite, Invited, JobRunView, JobView, LatLon, LimitsView, ListedImage, LoadImage, LogItem, LogLine, Login,
        MAX_ARGUMENTS, MAX_ENV, MAX_PORTS, MAX_VOLUMES, MembersView, MemoryLossView, MeshView, Migrate, Move, NewToken,
        NewUserInvitation, ObstacleView, OfferState, OfferView, Offered, OnSiteLoss, OutdatedView, Overview,
        OverviewChanges, OverviewContainer, OverviewEvent, OverviewHandoff, OverviewLoad, OverviewRemoved, OverviewSite,
        OverviewVehicle, ParameterView, PlacementView, Port, PortRefusalView, PortView, Problem, ProblemSeverity,
        ProblemView, ProfileView, ProofCheck, ProposalState, ProposalView, Propose, ProposedChange, ProtectionView,
        ProvedRecord, PruneImages, Quota, QuotaUse, RecordFilter, RecordPage, RecordView, Recover, RecoveryView, Redeem,
        Registration, RemoveImage, ReservationView, RestoreBackup, Revise, Revised, RevisionOutcome, RevisionState,
        RevisionView, Rights, Rollback, RouteView, ServiceView, ShareView, SiteCondition, SiteImages, SiteView,
        SpecView, StatsView, StatusView, StepView, StoredImage, StoredImageList, Stream, TakeoverView, TenantView,
        TermView, TerminalSize, TimelineView, TokenLogin, TokenView, TransferView, Transport, Update, Updated,
        UsagePoint, UsageSeries, UsageView, UserInvitationView, UserView, ValidatorsView, VehicleContainer, VehiclePage,
        VehicleSignal, VehicleView, Verdict, VolumeList, VolumeState, VolumeView, WaterfallBar, WorkloadView};
    AcceptRecovery { fields(hash) }
    ActionView { fields(sequence time_ms user from method path detail status times via uid ledger_name records) }
    ActorView { fields(user via uid site site_name entry) }
    AddProfile { literal(name tenant cpu_m memory_bytes gpu kind priority deadline_ms service constraints replace)
        methods(profile) }
    AddTenant { literal(name quota) }
    AddUser { literal(name role tenant password) }
    AnnouncedView { fields(version newest_rules streams cgroup page_size_bytes criu draining engine_absent cluster node)
        }
    Appended { fields(record) }
    Assign { literal(service workload deadline_ms here) }
    AssignmentCase { variants(Edge Displaced Cloud) methods(name) }
    AssignmentView { fields(container address port site site_name case started displaced cpu_m predicted_ms deadline_ms)
        }
    AuthView { fields(has_admin registration oidc_issuer) }
    AvailabilityView { fields(site name availability_ppm failures_per_1000_days method logged failures) }
    BackupAge { fields(name age_ms) }
    BackupStatus { fields(schedule last_ms problem remedy) }
    BackupStore { fields(name location password credentials certificate ssh_key known_hosts) }
    Base64 { literal(0) }
    BidView { fields(site name score load_per_mille same_network predicted_downtime_ms predicted_total_ms
        link_bytes_per_s link_measured) }
    BlockView { fields(height time hash parent state_root proposer proposer_name round signers records) }
    CapacityView { fields(age_ms stale address network cpu_m memory_bytes gpu accepting) }
    ChangePassword { literal(current new) }
    CheckView { fields(container name movable obstacles stopped restartable memory_bytes processes predicted_downtime_ms
        inventory way left_to_hook) }
    ClientView { fields(client name address home home_name containers labels) }
    ConfinementView { fields(constraints summary must_stay violation) }
    ConstraintsView { fields(pin sites operators require) methods(is_empty) }
    ContainerPage { fields(total containers) }
    ContainerState { variants(Running Moving Frozen Stopped Failed Unknown) }
    ContainerTotals { fields(containers running moving frozen stopped failed unknown) }
    ContainerView { fields(container name image image_id owner owner_name local epoch state address address_v6 ports
        kind mode moves_as_files cpu_m memory_bytes reservation gpu max_delay_ms max_downtime_ms max_dependency_ms usage
        clients offer home tenant foreign profile exit_code stop_reason health restarts project group confinement
        protection backup takeover memory_loss ending revision updating fallback_limits pending_since_ms waits_for
        in_doubt_at schedule asleep sleep_after_ms fleet every_site devices) }
    CreateBackup { fields(store memory) }
    CreateToken { literal(label user ttl_ms password) }
    DeclineView { fields(site name reason) }
    DefaultLimitsView { fields(none guest_cpu_m guest_memory_bytes) }
    DelayForm { variants(Inverse Exponential) }
    DelayPoint { fields(cpu_m delay_ms) }
    Deploy { literal(image name cpu_m memory_bytes reservation gpu ports volumes env command kind mode max_delay_ms
        max_downtime_ms max_dependency_ms clients tenant site constraints profile hostname options multiline_env
        multiline_command project aliases shared_network on_site_loss checkpoint_every_ms) methods(new) }
    DeviceNeedsView { fields(kinds each) }
    DeviceView { fields(kind name model driver checkpoints load_m memory_bytes used_memory_bytes reserved) }
    Drain { literal(on) }
    Draining { fields(on containers) }
    EndCause { variants(Stopped Completed Crashed OutOfMemory StartFailed DiskFull Unhealthy Interrupted) }
    EndingView { fields(cause label is_problem crash_loop failures exit_code at_ms summary remedy
        suggested_memory_bytes) }
    Enroll { literal(client name) }
    Enrolled { fields(client name address) }
    Exec { literal(command env user workdir stdin terminal) methods(check) }
    ExecInput { variants(Stdin{data} Eof Resize{size}) }
    ExecOutput { variants(Stdout{data} Stderr{data} Exit{code} Error{problem} KeepAlive) }
    ExplainedSite { fields(site name verdict reason rank terms) }
    Explanation { fields(offer policy summary sites omitted) }
    FailureView { fields(kind start_ms end_ms) }
    FileAction { variants(Read{path} Write{path name keep_owners} Compare Fill Import{replace}) }
    FoundRecord { fields(height time_ms index container record container_name) }
    GroupView { fields(name leader network must_stay) }
    HandoffView { fields(summary offer timeline verdict waterfall) }
    Health { variants(Starting Healthy Unhealthy) }
    HealthView { fields(healthy problems notes validators backups) }
    IdentityView { fields(name role tenant expires_ms) }
    ImageList { fields(images upload_limit_bytes) }
    ImageNeed { fields(kind name) }
    ImageNeedKind { variants(Container Handoff Standby WarmCopy Home Revision Service Operation Fleet) }
    ImageOrigin { variants(Pulled Received Uploaded Host) }
    ImageSiteFailure { fields(site_name error) }
    ImageView { fields(image names) }
    InvitationSecret { literal(secret) }
    InvitationState { variants(Open Used Expired Revoked) }
    InvitationView { fields(invitation role state used_by expires) }
    Invite { literal(role expires_ms commands) }
    Invited { fields(invitation token command expires needs_approval) }
    JobRunView { fields(due_ms started_ms ended_ms result exit_code site_name) }
    JobView { fields(schedule next_ms runs) }
    LatLon { fields(lat lon) methods(of) }
    LimitsView { fields(cpu_m memory_bytes) }
    ListedImage { fields(image names size_bytes) }
    LoadImage { literal(archive name) }
    LogItem { variants(Line{0} Cut{0}) }
    LogLine { fields(stream line) }
    Login { literal(name password) }
    MembersView { fields(epoch approvals_needed two_thirds_suffice members suspended) }
    MemoryLossView { fields(record at_ms site site_name reason) }
    MeshView { fields(mesh rules newest_rules epoch approvals_needed validator hands_seat_on parameters outdated) }
    Migrate { fields(prefer) }
    Move { fields(offer container container_name why state source source_name target target_name opened_ms
        predicted_downtime_ms downtime_ms total_ms bytes ended actor) }
    NewToken { fields(id secret expires_ms) }
    NewUserInvitation { fields(id secret link fingerprint expires_ms) }
    ObstacleView { fields(problem remedy) }
    OfferState { variants(Bidding Awarded Ready Received Done Ended) }
    OfferView { fields(offer container container_name source source_name why restarts carries_memory state attempt
        winner winner_name bids declines opened closes ended) }
    Offered { fields(offer) }
    OnSiteLoss { variants(Wait Restart Resume) methods(of is_wait protection) }
    OutdatedView { fields(site name needed reason) methods(problem) }
    Overview { fields(now_ms site mesh mesh_name height rules totals sites containers vehicles handoffs) }
    OverviewChanges { fields(now_ms height rules totals sites containers vehicles handoffs removed) }
    OverviewContainer { fields(container name image owner state tenant ending pending_since_ms waits_for updating asleep
        foreign health ports) }
    OverviewEvent { variants(Overview{0} Changes{0}) }
    OverviewHandoff { fields(offer container container_name source target state why opened_ms) }
    OverviewLoad { fields(cpu_m memory_bytes gpu) }
    OverviewRemoved { fields(sites containers vehicles handoffs) }
    OverviewSite { fields(site name role state reason draining position class asleep cluster operator labels containers
        load foreign) }
    OverviewVehicle { fields(client name serving position containers) }
    ParameterView { fields(key value set help) }
    PlacementView { fields(class asleep round_trip_us link_bytes_per_s gpu_load gpu_memory availability_ppm) }
    Port { literal(host container protocol) }
    PortRefusalView { fields(site reason) }
    PortView { fields(host container protocol addresses entry_sites answers_at refused) }
    Problem { fields(problem remedy) }
    ProblemSeverity { variants(Error Warning) }
    ProblemView { fields(problem remedy severity container) }
    ProfileView { fields(id name tenant foreign cpu_m memory_bytes gpu kind priority deadline_ms containers constraints
        service gpu_share) }
    ProofCheck { fields(valid problem proved) }
    ProposalState { variants(Pending Committed Rejected Superseded Expired) }
    ProposalView { fields(proposal what action proposer proposer_name state created approved_by waiting_for
        approvals_needed blocked can_decide) }
    Propose { literal(action force) }
    ProposedChange { variants(Membership{0} Mesh{0}) }
    ProtectionView { fields(on_site_loss checkpoint_every_ms protected standby standby_name copy copy_site
        copy_site_name copy_age_ms problem) }
    ProvedRecord { fields(mesh this_mesh record author author_name height time_ms kind summary signers validators
        container container_name actor) }
    PruneImages { fields(site all_sites dry_run uploads) }
    Quota { literal(cpu_m memory_bytes gpu containers) }
    QuotaUse { fields(cpu_m memory_bytes gpu containers) }
    RecordFilter { literal(id container site kind text cursor most) }
    RecordPage { fields(records next searched_to) }
    RecordView { fields(record author author_name kind summary message attributes actor) }
    Recover { fields(lost dry_run) }
    RecoveryView { fields(plan height block signed_by_operator lost validators taking_part must_accept silent kept
        at_lost_sites in_doubt) }
    Redeem { literal(secret name password) }
    Registration { variants(Approval Invitation) }
    RemoveImage { fields(image site all_sites dry_run) }
    ReservationView { fields(cpu_m memory_bytes) }
    RestoreBackup { fields(backup store tenant name replace site files_only default_constraints) }
    Revise { fields(deploy patch set_env unset_env add_ports remove_ports set_files dry_run skip_image pull start job
        start_first timeout_ms) }
    Revised { fields(container revision outcome changes restarts reason log notes) }
    RevisionOutcome { variants(Unchanged Planned Updated RolledBack) }
    RevisionState { variants(Current Earlier Trial RolledBack Lost) }
    RevisionView { fields(revision image image_id cpu_m memory_bytes time_ms site_name changes returns_to state reason
        restorable) }
    Rights { literal(role tenant) }
    Rollback { fields(to) }
    RouteView { variants(Direct Tunnel) }
    ServiceView { fields(image command port publish max_containers idle_ms move_time_ms workloads) }
    ShareView { fields(total used reserved) }
    SiteCondition { variants(Green Red Away) }
    SiteImages { fields(site site_name used_bytes limit_bytes free_bytes note images) }
    SiteView { fields(site name role local connected relay containers route height capacity announced placement operator
        labels revoked_by gives_commands replaced_operators foreign devices) }
    SpecView { fields(hostname shared_network ports published command env volumes options service_site service_operator
        ending) }
    StatsView { fields(container name owner owner_name cpu_m memory_bytes usage) }
    StatusView { fields(site name role version uptime_ms mesh mesh_name rules height tip state_root block_time members
        validators peers containers open_offers warm_copies warm_bytes warm_budget_bytes default_limits draining
        abstains base address listening reachable relays neighbours operator dashboard) }
    StepView { fields(name at_ms site detail since_previous_ms) }
    StoredImage { fields(image names reference size_bytes origin last_used_ms needed_by) }
    StoredImageList { fields(sites failed) }
    Stream { variants(Stdout Stderr) }
    TakeoverView { fields(record from from_name copy_taken_ms possible_second_copy) }
    TenantView { fields(name quota used users) }
    TermView { fields(part text points behind) }
    TerminalSize { literal(rows columns) }
    TimelineView { fields(offer container container_name source_name target_name state steps downtime_ms total_ms bytes
        actor) }
    TokenLogin { literal(name password label) }
    TokenView { fields(id label user created_ms expires_ms) }
    TransferView { fields(offer is_postcopy done_bytes total_bytes) }
    Transport { variants(Tcp Udp) }
    Update { literal(add_clients remove_clients on_site_loss checkpoint_every_ms constraints) }
    Updated { fields(container clients) }
    UsagePoint { fields(at_ms cpu_m memory_bytes gpu site) }
    UsageSeries { fields(step_ms cpu_limit_m memory_limit_bytes gpu_limit points note) }
    UsageView { fields(cpu_m memory_bytes) }
    UserInvitationView { fields(id user role tenant created_by expires_ms) }
    UserView { fields(positions name role tenant pending created_ms) }
    ValidatorsView { fields(total up needed margin down should_promote) }
    VehicleContainer { fields(container name owner owner_name state) }
    VehiclePage { fields(total vehicles) }
    VehicleSignal { fields(site name dbm) }
    VehicleView { fields(client name address serving serving_name position signals containers handovers note) }
    Verdict { variants(Won Bid Outscored Failed Declined NoAnswer Asleep NotAsked) }
    VolumeList { fields(volumes silent unreachable foreign complete) }
    VolumeState { variants(Kept Moving Duplicate Lost) }
    VolumeView { fields(name site site_name container state) }
    WaterfallBar { fields(name start_ms duration_ms downtime) }
    WorkloadView { fields(name form a b min_cpu_m max_cpu_m margin_per_mille points) methods(delay_ms) }
}
module! {
    use godwit::chunks::{ManifestError, Part, PartKey, Progress, PublishError, Pull, PullError, Pulled, Refused, Server,
        manifest_of, wire};
    ManifestError { variants(Read{path source} NotRegular{0} Name{0} Changed{0} TooManyFiles{path source} TooLarge{path
        source} Encode{0} Bad{0} Interrupted) }
    Part { variants(Spec Image Checkpoint) }
    PartKey { literal(offer part) }
    Progress { literal(done total) }
    PublishError { variants(Bad{0} Encode{0} Folder{path source}) }
    Pull { methods(new key expect_root only with_help patience publication coming) calls(T::run(any(), |_| ());) }
    PullError { variants(Corrupt{from file chunk} WrongRoot{from expected got} BadManifest{from source} NoManifest{from
        source} Refused{from source} Misbehaved{from source} DiskFull{path source} Stage{0} Open{0} Broken{from source}
        Interrupted) }
    Pulled { fields(manifest root transferred reconnections) }
    Refused { variants(NotOffered NoSuchChunk Unreadable Nonsense) }
    Server { methods(start publish lend offers withdraw took taken) }
}
module! {
    use godwit::chunks::wire::{ANSWER_MAX, Answer, BadAnswer, ChunkIndex, Place, REQUEST_MAX, Refused, Request,
        chunk_frame};
    Answer { variants(Refused{0} Manifest{0} Chunk{0 1}) methods(encode decode) }
    BadAnswer { variants(Tag{0} Chunk{0} Refusal{0}) }
    ChunkIndex { literal(file chunk) }
    Request { variants(Open{0} Chunk{0} Layers{0} Coming{0}) }
}
module! {
    use godwit::cli::{Cli, CliError, Failure, main, run, seam};
    Cli { fields(api token_file json config command) }
    CliError { variants(Api{0} Config{0} Key{0} Genesis{0} Encode{what source} Io{what source} Input{what reason remedy}
        Verdict{0} Stayed{why remedy} Part{what source remedy} Exit{0}) methods(remedy text is_broken_pipe)
        calls(T::file(any(), std::path::PathBuf::new());) }
}
module! {
    use godwit::cli::seam::{Audited, Check, Verdict, Verified, archive, engine_checks, follow, judge, per_second,
        register_runtime, run, summary};
    Audited { variants(Ok{0} Bad{height reason} Recovery{0} BadLog{0}) }
    Check { fields(name verdict found remedy) calls(T::new(String::new(), any(), String::new(), String::new());) }
    Verdict { variants(Pass Warn Fail) }
    Verified { fields(report checkpoint took_ms signatures_per_s) }
}
module! {
    use godwit::clock::{now, offset_ms};
}
module! {
    use godwit::config::{Access, Api, BadConfig, Config, DEFAULT_FILE, Hooks, KEYS, Log, LogFormat, Net, Setting,
        Source, example, guess_address};
    Access { fields(listen coverage) }
    Api { fields(socket loopback listen token_file certificate registration hashes_names oidc_secret_file) }
    BadConfig { variants(Read{path source} Syntax{path source} Unknown{place key} Value{place key value expected}
        NoAddress) methods(remedy) }
    Config { fields(data_dir run_dir genesis key net access api limits placement labels default_constraints hooks
        ingress mobility patience offer_window warm upload_limit retain validators_retain_all engine criu deadline_scale
        revive operators restore_from guest_capabilities admission has_default_limits recommended log warnings)
        calls(T::api_socket(any(), []); T::load(any(), [], any());) }
    Hooks { fields(sleep wake wake_peer) }
    Log { fields(format filter) }
    LogFormat { variants(Text Json) }
    Net { fields(listen peers mdns reach address network gossip) }
    Setting { fields(flag key value) }
    Source { variants(Default File{0} Variable{0} Flag{0}) }
}
module! {
    use godwit::daemon::{command_wire, is_loss, observer, run, state_report};
}
module! {
    use godwit::daemon::command_wire::{BadCommand, Command, Cursor, FRAME_MAX, Frame, Intent, OPERATION_MAX, Operation,
        REQUEST_MAX, Scope, Serve, UNKNOWN_COMMAND, VolumeScope, verify};
    BadCommand { variants(Malformed Forged Addressee Replayed) }
    Command { fields(addressee nonce container user tenant mandate operation) }
    Frame { variants(Answer{height value} Problem{0} Moved Started Position{0} Line{0} Again End Exec{0} ImageWanted
        Progress{done total} KeepAlive File{0}) }
    Intent { variants(Reuse Start Displace{0}) }
    Operation { variants(Start Stop Remove{force} Migrate{prefer force} Bind{add remove} Stats Logs{tail} Follow{tail
        after} Exec{0} Deploy{deploy image} Drain{on} Usage{0} Resolve{0} Serve{0} Check{inventory} Inspect Volumes{0}
        RemoveVolume{0 1} MoveVolume{0 1 2} FetchVolume{entry tenant bytes} RemainingVolumes Protect{on_site_loss every}
        Admit{0} Mandate Copy{0 1} CopyKept{0 1 2} Images{0 1} Vehicle{0} Restart Sleep Wake Revise{0} CancelUpdate
        Specification{0 1} LendImage{0 1} PodReport TerminatePod{grace_s} TimedLogs{follow tail after} CreateBackup{0}
        RestoreBackup{0 1} ShareBackups{0 1} MigrateTo{site force} DockerVolume{0} MigrateRestarting{prefer to} Transfer
        Runs Fleet{0} Update{0 1} RollBack{0 1} Constrain{0} BackUp{files_only} Restore{backup files_only})
        methods(scope) }
    Scope { variants(Container Site Member Local) }
    Serve { fields(profile workload deadline round_trip intent) }
    VolumeScope { fields(tenant scope) }
}
module! {
    use godwit::daemon::observer::{Followed, follow};
    Followed { fields(height time tip peers last_recovery) }
}
module! {
    use godwit::daemon::state_report::{COPIES_MAX, Condition, CopyEntry, EARLY_EXITS_MAX, ENTRIES_MAX, EarlyExit, Entry,
        FAULTS_MAX, Fault, REPORT_MAX, Report};
    Condition { variants(Exited{code} Frozen{offer} Missing Unknown Running Asleep) }
    CopyEntry { fields(container term taken content) }
    EarlyExit { fields(container offer code at within_s) }
    Entry { fields(container epoch condition health restarts) }
    Fault { fields(container why) }
    Report { fields(is_complete entries early_exits copies faults) methods(condition entry) }
}
module! {
    use godwit::error::{chain};
}
module! {
    use godwit::genesis::{BadGenesisFile, Document, create, from_text, load, parse, read, to_text, to_toml, write_new};
    BadGenesisFile { variants(Read{path source} Write{path source} Content{path reason} Founds{path source})
        methods(remedy) }
}
module! {
    use godwit::journal::{Error, Journal, KIND, MAX_FILE};
    Error { variants(Io{operation path source} NotAJournal{path} Damaged{path offset} Unknown{path offset source}
        Entry{path source} Failed{path}) }
    Journal<u8> { methods(append rewrite path) calls(T::open(std::path::PathBuf::new());) }
}
module! {
    use godwit::key::{BadKey, next_of, old_of, read, succeed, write_new};
    BadKey { variants(Read{path source} Write{path source} Open{path mode} Content{0}) methods(remedy) }
}
module! {
    use godwit::monitor::{Error, INTERVAL, Sampler, Scope, SiteLoad, gpu, platform, restore_host, watch};
    Error { variants(Procfs{what source} Cgroup{path source} Figure{path said} Missing{0} Thread{0}) }
    Sampler { methods(new sample) }
    Scope { variants(Auto Host Cgroup{0}) }
    SiteLoad { fields(cpu memory gpu gpu_use) }
}
module! {
    use godwit::monitor::gpu::{Lacking, state};
    Lacking { variants(Gpus Driver{0} Tool Plugin{0} Patches) }
}
module! {
    use godwit::monitor::platform::{criu_version, fills_memory, platform, restore_host, said};
}
module! {
    use godwit::options::{AnyPort, BackupSchedule, ConfigFile, DeviceShare, FILES_MAX, GroupOptions, HealthCheck,
        HostAccess, HostBind, HostDevice, HostNamespace, JobSchedule, MoveHooks, NetworkAttachment, NetworkOptions,
        PodContainer, PodMember, PodMount, PodOptions, PodVolumes, Restart, RunOptions, SecurityLayer, SleepAfter,
        Ulimit, VolumeMount, capability_bits, capability_names, is_name};
    AnyPort { fields(container udp among address) }
    BackupSchedule { fields(store every_ms keep memory) }
    ConfigFile { literal(path content mode uid gid) }
    DeviceShare { fields(share_m memory_bytes) }
    GroupOptions { fields(name network provides_network ipc provides_ipc) methods(new) }
    HealthCheck { literal(command interval_ms timeout_ms start_period_ms retries) methods(command_of of_image) }
    HostAccess { fields(binds devices device_rules privileged namespaces unconfined backup device_kinds device_share
        hooks may_restart schedule sleep_after_ms) methods(is_empty) }
    HostBind { fields(source target read_only propagation create) methods(new) }
    HostDevice { fields(source target permissions) methods(new) }
    HostNamespace { variants(Network Pid Ipc Uts Cgroup) }
    JobSchedule { methods(as_str) }
    MoveHooks { fields(before_move after_move timeout_ms) }
    NetworkAttachment { fields(internal aliases) }
    NetworkOptions { fields(port_addresses any_ports entry_sites extra_hosts dns_search dns_options address
        address_needed_by former_address disabled networks) methods(is_empty) }
    PodContainer { fields(name mesh_name role) }
    PodMember { fields(container containers template_digest has_stand_in volumes claims open_ports data scheduling)
        methods(role) }
    PodMount { fields(source is_claim sub_path path read_only) }
    PodOptions { literal(namespace name uid template) }
    PodVolumes { fields(mounts in_memory fs_group trusts_root) }
    Restart { variants(No Always OnFailure{0}) methods(applies) }
    RunOptions { literal(user workdir entrypoint labels cap_add cap_drop no_new_privileges ulimits tmpfs shm_size_bytes
        read_only init stop_signal stop_timeout_s restart health files named_volumes volume_prefix volume_mounts pod
        host network sysctls group_add group pod_member) methods(is_default capabilities added_capabilities)
        calls(T::check(any(), std::iter::empty());) }
    SecurityLayer { variants(Seccomp AppArmor Label SystemPaths) }
    SleepAfter { literal(0) }
    Ulimit { literal(soft hard) }
    VolumeMount { fields(volume path read_only file) }
}
module! {
    use godwit::rebuild::{ASIDE, Error, FORGOT, Rebuilt, forgot, rebuild};
    Error { variants(Running{0} Io{operation path source} NoTime{0}) }
    Rebuilt { fields(aside since) }
}
module! {
    use godwit::run::{LEDGER, WAL, follow, is_loss, now, run};
}
module! {
    use godwit::run::follow::{Followed, follow};
}
module! {
    use godwit::storage::{genesis, journal, key, layout, operator, rebuild};
}
module! {
    use godwit::storage::genesis::{BadGenesisFile, Document, create, from_text, load, parse, read, to_text, to_toml,
        write_new};
}
module! {
    use godwit::storage::journal::{Error, Journal, KIND, MAX_FILE};
}
module! {
    use godwit::storage::key::{BadKey, next_of, old_of, read, succeed, write_new};
}
module! {
    use godwit::storage::layout::{CORDONED, LEDGER, WAL};
}
module! {
    use godwit::storage::operator::{BadCredentials, Credentials, key_path, mandate_path};
    BadCredentials { variants(Key{0} Read{0 1} Forged{0 1} Replaced{0 1}) }
    Credentials { fields(key mandate replaced) methods(load realm) }
}
module! {
    use godwit::storage::rebuild::{ASIDE, Error, FORGOT, Rebuilt, forgot, rebuild};
}
