//! The public paths of `godwit` at bf16ee0. Generated; do not edit.

module! {
    use godwit::{api, chunks, cli, clock, config, daemon, error, genesis, journal, key, monitor, options, rebuild, run,
        runtime, storage};
}
module! {
    use godwit::api::{ApiProblem, ApiRequest, Ask, Fault, Kind, Listeners, Notice, Reply, ServeError, SiteHandle,
        application, auth, caller, dashboard, error, fault, query, raw, request, routes, serve, site, tls, token, users,
        view};
    ApiProblem { fields(kind error remedy) methods(failed) calls(T::new(any(), String::new()); T::remedy(any(),
        String::new());) }
    ApiRequest { variants(Status{0} Health{0} Sites{0} Members{0} Approve{0 1} ApproveReclaim{0 1} Submit{0 1}
        Containers{0} LoadImage{0 1} Deploy{0 1} Start{0 1} Stop{0 1} Remove{container force reply} Logs{container tail
        follow reply} Migrate{container prefer reply} Drain{on reply} Offers{0} Timeline{0 1} Log{from most reply}
        Raw{from most reply} Find{0 1} Prove{0 1} Mesh{0} ApproveAmendment{proposal force reply} Amend{amendment force
        reply} Clients{0} Enroll{0 1} Unenroll{0 1} Bind{container add remove reply} Query{0} Stats{0 1} Application{0}
        Exec{container exec input reply} DrainSite{site on reply} Membership{0} Service{0}) }
    Kind { variants(Invalid Unauthorized NotFound Method Conflict TooLarge MediaType Failed Unavailable Timeout
        Forbidden TooMany) methods(status) }
    Listeners { methods(bind bind_with with_users loopback_address url serve) }
    Notice { variants(Committed{height time event} Step{offer step} Progress{subject task done total} Alert{problem
        remedy} Missed{notices}) methods(kind) }
    Reply<u8> { methods(caller send abandoned) }
    ServeError { variants(Folder{path source} InUse{0} NoSocket{0} Socket{path source} NotLoopback{0} Token{0}
        Loopback{address source}) }
    SiteHandle { methods(with_reader notices) calls(T::ask::<u8>(any(), any(), |_| any());) }
}
module! {
    use godwit::api::application::{ApplicationRequest, StagedBackup};
    ApplicationRequest { variants(Check{0 1 2} Inspect{0 1} Vet{0 1} Protect{0 1 2 3} BackUp{0 1 2} StageBackup{0 1}
        Restore{0 1 2} Volumes{0 1} RemoveVolume{0 1 2 3}) }
    StagedBackup { fields(deploy directory) }
}
module! {
    use godwit::api::auth::{BadToken, Token, require};
    BadToken { variants(Read{path source} Open{0 1} Length{0 1}) }
    Token { methods(new read write_new) }
}
module! {
    use godwit::api::caller::{Caller, UserRole};
    Caller { fields(name role tenant) methods(local sees sees_tenant) }
    UserRole { variants(Viewer Deployer Admin) }
}
module! {
    use godwit::api::dashboard::{is_page};
}
module! {
    use godwit::api::error::{ApiProblem, Kind};
}
module! {
    use godwit::api::fault::{ApiProblem, Fault, Kind, chain};
}
module! {
    use godwit::api::query::{Audience, MembershipRequest, Query, Reader, ServiceRequest, Upload};
    Audience { fields(caller lists_containers) }
    MembershipRequest { variants(Proposals{0} Propose{0 1} Decide{0 1 2} Promote{0} Invitations{0} Invite{0 1} Revoke{0
        1}) }
    Query { variants(Overview{0 1} Watch{0 1} SiteUsage{0 1} ContainerUsage{0 1} Moves{0 1 2} Handoff{0 1} Search{0 1 2}
        CheckProof{0 1 2} Images{0 1} ResolveImage{0 1 2} Upload{0 1} Explain{0 1} Availability{0}) }
    () { of_trait(Reader: [] answer) }
    ServiceRequest { variants(Profiles{0} AddProfile{0 1} RemoveProfile{0 1} Assign{0 1}) }
    Upload { fields(caller name length body) methods(too_large) }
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
    Tcp<'static> { fields(address public token_file tls) }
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
    use godwit::api::view::{ActionView, AddProfile, AddTenant, AddUser, AnnouncedView, Appended, Assign, AssignmentCase,
        AssignmentView, AuthView, AvailabilityView, Base64, BidView, BlockView, CapacityView, ChangePassword, CheckView,
        ClientView, ContainerPage, ContainerState, ContainerTotals, ContainerView, CreateToken, DeclineView, DelayForm,
        DelayPoint, Deploy, Drain, Draining, Enroll, Enrolled, Exec, ExecInput, ExecOutput, ExplainedSite, Explanation,
        FailureView, FoundRecord, HandoffView, Health, HealthView, IdentityView, ImageList, ImageView, InvitationSecret,
        InvitationState, InvitationView, Invite, Invited, LatLon, ListedImage, LoadImage, LogItem, LogLine, Login,
        MAX_ARGUMENTS, MAX_ENV, MAX_PORTS, MAX_VOLUMES, MembersView, MeshView, Migrate, Move, NewToken,
        NewUserInvitation, ObstacleView, OfferState, OfferView, Offered, OnSiteLoss, OutdatedView, Overview,
        OverviewChanges, OverviewContainer, OverviewEvent, OverviewHandoff, OverviewLoad, OverviewRemoved, OverviewSite,
        OverviewVehicle, ParameterView, PlacementView, Port, Problem, ProfileView, ProofCheck, ProposalState,
        ProposalView, Propose, ProposedChange, ProtectionView, ProvedRecord, Quota, QuotaUse, RecordFilter, RecordPage,
        RecordView, Redeem, Registration, Rights, RouteView, ServiceView, ShareView, SiteCondition, SiteView, SpecView,
        StatsView, StatusView, StepView, Stream, TakeoverView, TenantView, TermView, TerminalSize, TimelineView,
        TokenLogin, TokenView, Transport, Update, Updated, UsagePoint, UsageSeries, UsageView, UserInvitationView,
        UserView, ValidatorsView, Verdict, VolumeList, VolumeView, WaterfallBar, WorkloadView};
    ActionView { fields(sequence time_ms user from method path detail status times) }
    AddProfile { fields(name tenant cpu_m memory_bytes gpu kind priority deadline_ms service replace) methods(profile) }
    AddTenant { fields(name quota) }
    AddUser { fields(name role tenant password) }
    AnnouncedView { fields(version newest_rules streams cgroup page_size_bytes criu draining engine_absent cluster node)
        }
    Appended { fields(record) }
    Assign { fields(service workload deadline_ms here) }
    AssignmentCase { variants(Edge Displaced Cloud) methods(name) }
    AssignmentView { fields(container address port site site_name case started displaced cpu_m predicted_ms deadline_ms)
        }
    AuthView { fields(has_admin registration) }
    AvailabilityView { fields(site name availability_ppm failures_per_1000_days method logged failures) }
    Base64 { fields(0) }
    BidView { fields(site name score load_per_mille same_network predicted_downtime_ms predicted_total_ms) }
    BlockView { fields(height time hash parent state_root proposer proposer_name round signers records) }
    CapacityView { fields(age_ms stale address network cpu_m memory_bytes gpu accepting) }
    ChangePassword { fields(current new) }
    CheckView { fields(container name movable obstacles memory_bytes processes predicted_downtime_ms inventory) }
    ClientView { fields(client name address home home_name containers) }
    ContainerPage { fields(total containers) }
    ContainerState { variants(Running Moving Frozen Stopped Failed Unknown) }
    ContainerTotals { fields(containers running moving frozen stopped failed unknown) }
    ContainerView { fields(container name image image_id owner owner_name local epoch state address address_v6 kind mode
        cpu_m memory_bytes gpu max_delay_ms max_downtime_ms max_dependency_ms usage clients offer home tenant foreign
        profile exit_code health restarts project protection takeover) }
    CreateToken { fields(label user ttl_ms) }
    DeclineView { fields(site name reason) }
    DelayForm { variants(Inverse Exponential) }
    DelayPoint { fields(cpu_m delay_ms) }
    Deploy { fields(image name cpu_m memory_bytes gpu ports volumes env command kind mode max_delay_ms max_downtime_ms
        max_dependency_ms clients tenant site profile hostname options multiline_env multiline_command project aliases
        on_site_loss checkpoint_every_ms) methods(new) }
    Drain { fields(on) }
    Draining { fields(on containers) }
    Enroll { fields(client name) }
    Enrolled { fields(client name address) }
    Exec { fields(command env user workdir stdin terminal) methods(check) }
    ExecInput { variants(Stdin{data} Eof Resize{size}) }
    ExecOutput { variants(Stdout{data} Stderr{data} Exit{code} Error{problem} KeepAlive) }
    ExplainedSite { fields(site name verdict reason rank terms) }
    Explanation { fields(offer policy summary sites omitted) }
    FailureView { fields(kind start_ms end_ms) }
    FoundRecord { fields(height time_ms index container record) }
    HandoffView { fields(summary offer timeline verdict waterfall) }
    Health { variants(Starting Healthy Unhealthy) }
    HealthView { fields(healthy problems notes validators) }
    IdentityView { fields(name role tenant expires_ms) }
    ImageList { fields(images upload_limit_bytes) }
    ImageView { fields(image names) }
    InvitationSecret { fields(secret) }
    InvitationState { variants(Open Used Expired Revoked) }
    InvitationView { fields(invitation role state used_by expires) }
    Invite { fields(role expires_ms commands) }
    Invited { fields(invitation token command expires needs_approval) }
    LatLon { fields(lat lon) methods(of) }
    ListedImage { fields(image names size_bytes) }
    LoadImage { fields(archive name) }
    LogItem { variants(Line{0} Cut{0}) }
    LogLine { fields(stream line) }
    Login { fields(name password) }
    MembersView { fields(epoch approvals_needed members suspended) }
    MeshView { fields(mesh rules newest_rules epoch approvals_needed validator parameters outdated) }
    Migrate { fields(prefer) }
    Move { fields(offer container container_name why state source source_name target target_name opened_ms
        predicted_downtime_ms downtime_ms total_ms bytes ended) }
    NewToken { fields(id secret expires_ms) }
    NewUserInvitation { fields(id secret link fingerprint expires_ms) }
    ObstacleView { fields(problem remedy) }
    OfferState { variants(Bidding Awarded Ready Received Done Ended) }
    OfferView { fields(offer container container_name source source_name why state attempt winner winner_name bids
        declines opened closes ended) }
    Offered { fields(offer) }
    OnSiteLoss { variants(Wait Restart Resume) methods(of is_wait protection) }
    OutdatedView { fields(site name needed reason) methods(problem) }
    Overview { fields(now_ms site mesh mesh_name height rules totals sites containers vehicles handoffs) }
    OverviewChanges { fields(now_ms height rules totals sites containers vehicles handoffs removed) }
    OverviewContainer { fields(container name image owner state tenant) }
    OverviewEvent { variants(Overview{0} Changes{0}) }
    OverviewHandoff { fields(offer container container_name source target state why opened_ms) }
    OverviewLoad { fields(cpu_m memory_bytes gpu) }
    OverviewRemoved { fields(sites containers vehicles handoffs) }
    OverviewSite { fields(site name role state reason draining position class asleep cluster containers load) }
    OverviewVehicle { fields(client name serving position containers) }
    ParameterView { fields(key value set help) }
    PlacementView { fields(class asleep round_trip_us gpu_load gpu_memory availability_ppm) }
    Port { fields(host container protocol) }
    Problem { fields(problem remedy) }
    ProfileView { fields(id name tenant foreign cpu_m memory_bytes gpu kind priority deadline_ms containers service) }
    ProofCheck { fields(valid problem proved) }
    ProposalState { variants(Pending Committed Rejected Superseded Expired) }
    ProposalView { fields(proposal what action proposer proposer_name state created approved_by waiting_for
        approvals_needed blocked can_decide) }
    Propose { fields(action force) }
    ProposedChange { variants(Membership{0} Mesh{0}) }
    ProtectionView { fields(on_site_loss checkpoint_every_ms protected standby standby_name copy copy_age_ms problem) }
    ProvedRecord { fields(mesh this_mesh record author author_name height time_ms kind summary signers validators) }
    Quota { fields(cpu_m memory_bytes gpu containers) }
    QuotaUse { fields(cpu_m memory_bytes gpu containers) }
    RecordFilter { fields(id container site kind text cursor most) }
    RecordPage { fields(records next searched_to) }
    RecordView { fields(record author author_name kind summary message attributes) }
    Redeem { fields(secret name password) }
    Registration { variants(Approval Invitation) }
    Rights { fields(role tenant) }
    RouteView { variants(Direct Tunnel) }
    ServiceView { fields(image command port publish max_containers idle_ms move_time_ms workloads) }
    ShareView { fields(total used reserved) }
    SiteCondition { variants(Green Red Away) }
    SiteView { fields(site name role local connected relay containers route height capacity announced placement) }
    SpecView { fields(hostname command env volumes options) }
    StatsView { fields(container name owner owner_name cpu_m memory_bytes usage) }
    StatusView { fields(site name role version uptime_ms mesh mesh_name rules height tip state_root block_time members
        validators peers containers open_offers warm_copies warm_bytes warm_budget_bytes draining abstains base address
        listening reachable relays operator dashboard) }
    StepView { fields(name at_ms site detail since_previous_ms) }
    Stream { variants(Stdout Stderr) }
    TakeoverView { fields(record from from_name copy_taken_ms possible_second_copy) }
    TenantView { fields(name quota used users) }
    TermView { fields(part text points behind) }
    TerminalSize { fields(rows columns) }
    TimelineView { fields(offer container container_name source_name target_name state steps downtime_ms total_ms bytes)
        }
    TokenLogin { fields(name password label) }
    TokenView { fields(id label user created_ms expires_ms) }
    Transport { variants(Tcp Udp) }
    Update { fields(add_clients remove_clients on_site_loss checkpoint_every_ms) }
    Updated { fields(container clients) }
    UsagePoint { fields(at_ms cpu_m memory_bytes gpu site) }
    UsageSeries { fields(step_ms cpu_limit_m memory_limit_bytes gpu_limit points note) }
    UsageView { fields(cpu_m memory_bytes) }
    UserInvitationView { fields(id user role tenant created_by expires_ms) }
    UserView { fields(name role tenant pending created_ms) }
    ValidatorsView { fields(total up needed margin down should_promote) }
    Verdict { variants(Won Bid Outscored Failed Declined NoAnswer Asleep NotAsked) }
    VolumeList { fields(volumes silent) }
    VolumeView { fields(name site site_name container) }
    WaterfallBar { fields(name start_ms duration_ms downtime) }
    WorkloadView { fields(name form a b min_cpu_m max_cpu_m margin_per_mille points) methods(delay_ms) }
}
module! {
    use godwit::chunks::{ManifestError, Part, PartKey, Progress, PublishError, Pull, PullError, Pulled, Refused, Server,
        manifest_of, wire};
    ManifestError { variants(Read{path source} NotRegular{0} Name{0} Changed{0} TooManyFiles{path source} TooLarge{path
        source} Encode{0} Bad{0} Interrupted) }
    Part { variants(Spec Image Checkpoint) }
    PartKey { fields(offer part) }
    Progress { fields(done total) }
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
    ChunkIndex { fields(file chunk) }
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
    Audited { variants(Ok{0} Bad{height reason}) }
    Check { fields(name verdict found remedy) calls(T::new(String::new(), any(), String::new(), String::new());) }
    Verdict { variants(Pass Warn Fail) }
    Verified { fields(report checkpoint took_ms signatures_per_s) }
}
module! {
    use godwit::clock::{now};
}
module! {
    use godwit::config::{Access, Api, BadConfig, Config, DEFAULT_FILE, Hooks, KEYS, Log, LogFormat, Net, Setting,
        Source, example, guess_address};
    Access { fields(listen coverage) }
    Api { fields(socket loopback listen token_file certificate registration) }
    BadConfig { variants(Read{path source} Syntax{path source} Unknown{place key} Value{place key value expected}
        NoAddress) methods(remedy) }
    Config { fields(data_dir run_dir genesis key net access api limits placement hooks ingress mobility patience
        offer_window warm upload_limit retain engine criu deadline_scale revive operators restore_from
        guest_capabilities log warnings) calls(T::api_socket(any(), []); T::load(any(), [], any());) }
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
        REQUEST_MAX, Scope, Serve, VolumeScope, verify};
    BadCommand { variants(Malformed Forged Addressee Replayed) }
    Command { fields(addressee nonce container user tenant mandate operation) }
    Frame { variants(Answer{height value} Problem{0} Moved Started Position{0} Line{0} Again End Exec{0} ImageWanted
        Progress{done total} KeepAlive) }
    Intent { variants(Reuse Start Displace{0}) }
    Operation { variants(Start Stop Remove{force} Migrate{prefer} Bind{add remove} Stats Logs{tail} Follow{tail after}
        Exec{0} Deploy{deploy image} Drain{on} Usage{0} Resolve{0} Serve{0} Check{inventory} Inspect Volumes{0}
        RemoveVolume{0 1} Protect{on_site_loss every}) methods(scope) }
    Scope { variants(Container Site Member) }
    Serve { fields(profile workload deadline round_trip intent) }
    VolumeScope { fields(tenant scope) }
}
module! {
    use godwit::daemon::observer::{Followed, follow};
    Followed { fields(height time tip peers) }
}
module! {
    use godwit::daemon::state_report::{COPIES_MAX, Condition, CopyEntry, EARLY_EXITS_MAX, ENTRIES_MAX, EarlyExit, Entry,
        FAULTS_MAX, Fault, REPORT_MAX, Report};
    Condition { variants(Exited{code} Frozen{offer} Missing Unknown Running) }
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
    Lacking { variants(Gpus Driver{0} Tool Plugin{0}) }
}
module! {
    use godwit::monitor::platform::{criu_version, fills_memory, platform, restore_host, said};
}
module! {
    use godwit::options::{ConfigFile, FILES_MAX, HealthCheck, PodOptions, Restart, RunOptions, Ulimit, capability_bits,
        capability_names, is_name};
    ConfigFile { fields(path content mode uid gid) }
    HealthCheck { fields(command interval_ms timeout_ms start_period_ms retries) methods(command_of of_image) }
    PodOptions { fields(namespace name uid template) }
    Restart { variants(No Always OnFailure{0}) methods(applies) }
    RunOptions { fields(user workdir entrypoint labels cap_add cap_drop no_new_privileges ulimits tmpfs shm_size_bytes
        read_only init stop_signal restart health files named_volumes volume_prefix pod) methods(is_default capabilities
        added_capabilities) calls(T::check(any(), std::iter::empty());) }
    Ulimit { fields(soft hard) }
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
    BadCredentials { variants(Key{0} Read{0 1} Forged{0 1}) }
    Credentials { fields(key mandate) methods(load realm) }
}
module! {
    use godwit::storage::rebuild::{ASIDE, Error, FORGOT, Rebuilt, forgot, rebuild};
}
