//! The public paths of `godwit` at 539b261. Generated; do not edit.

module! {
    use godwit::{api, chunks, cli, config, genesis, journal, key, monitor, rebuild, run, runtime};
}
module! {
    use godwit::api::{Ask, Fault, Kind, Listeners, Notice, Reply, ServeError, SiteHandle, fault, raw, routes, serve,
        site, token, view};
    Ask { variants(Status{0} Health{0} Sites{0} Members{0} Approve{0 1} ApproveReclaim{0 1} Submit{0 1} Containers{0}
        LoadImage{0 1} Deploy{0 1} Start{0 1} Stop{0 1} Remove{container force reply} Logs{container tail follow reply}
        Migrate{container prefer reply} Drain{on reply} Offers{0} Timeline{0 1} Log{from most reply} Raw{from most
        reply} Find{0 1} Prove{0 1}) }
    Fault { fields(kind error remedy) methods(failed) calls(T::new(any(), String::new()); T::remedy(any(),
        String::new());) }
    Kind { variants(Invalid Unauthorized NotFound Method Conflict TooLarge MediaType Failed Unavailable Timeout)
        methods(status) }
    Listeners { methods(bind loopback_address serve) }
    Notice { variants(Committed{height time event} Step{offer step} Progress{subject task done total} Alert{problem
        remedy} Missed{notices}) methods(kind) }
    Reply<u8> { methods(send abandoned) }
    ServeError { variants(Folder{path source} InUse{0} NoSocket{0} Socket{path source} NotLoopback{0} Token{0}
        Loopback{address source}) }
    SiteHandle { methods(notices) calls(T::ask::<u8>(any(), any(), |_| any());) }
}
module! {
    use godwit::api::fault::{Fault, Kind, chain};
}
module! {
    use godwit::api::raw::{join, split};
}
module! {
    use godwit::api::routes::{Api, BLOCKS_MAX, __path_approve, __path_approve_reclaim, __path_blocks, __path_container,
        __path_containers, __path_deploy, __path_drain, __path_events, __path_health, __path_load_image, __path_logs,
        __path_members, __path_metrics, __path_migrate, __path_offer, __path_offers, __path_openapi, __path_proof,
        __path_raw_blocks, __path_remove, __path_sites, __path_start, __path_status, __path_stop,
        __path_submit_membership, __path_submit_reclaim, __path_timeline, router};
    Api { fields(site metrics stopping) }
}
module! {
    use godwit::api::serve::{Listeners, ServeError};
}
module! {
    use godwit::api::site::{ASKS_MAX, Ask, FOUND_MAX, LOG_LINES_MAX, NOTICES_MAX, Notice, Reply, SiteEnd, SiteHandle,
        channel};
    SiteEnd { fields(asks notices) }
}
module! {
    use godwit::api::token::{BadToken, Token, require};
    BadToken { variants(Read{path source} Open{0 1} Length{0 1}) }
    Token { methods(new read write_new) }
}
module! {
    use godwit::api::view::{Appended, BidView, BlockView, CapacityView, ContainerState, ContainerView, DeclineView,
        Deploy, Drain, Draining, HealthView, ImageView, LoadImage, LogItem, LogLine, MAX_ARGUMENTS, MAX_ENV, MAX_PORTS,
        MAX_VOLUMES, MembersView, Migrate, OfferState, OfferView, Offered, Port, Problem, RecordView, RouteView,
        ShareView, SiteView, StatusView, StepView, Stream, TimelineView, Transport, UsageView};
    Appended { fields(record) }
    BidView { fields(site name score load_per_mille same_network predicted_downtime_ms predicted_total_ms) }
    BlockView { fields(height time hash parent state_root proposer proposer_name round signers records) }
    CapacityView { fields(age_ms stale address network cpu_m memory_bytes gpu accepting) }
    ContainerState { variants(Running Moving Frozen Stopped Failed Unknown) }
    ContainerView { fields(container name image image_id owner owner_name local epoch state address address_v6 kind mode
        cpu_m memory_bytes gpu max_delay_ms max_downtime_ms max_dependency_ms usage clients offer) }
    DeclineView { fields(site name reason) }
    Deploy { fields(image name cpu_m memory_bytes gpu ports volumes env command kind mode max_delay_ms max_downtime_ms
        max_dependency_ms clients) }
    Drain { fields(on) }
    Draining { fields(on containers) }
    HealthView { fields(healthy problems notes) }
    ImageView { fields(image names) }
    LoadImage { fields(archive name) }
    LogItem { variants(Line{0} Cut{0}) }
    LogLine { fields(stream line) }
    MembersView { fields(epoch approvals_needed members suspended) }
    Migrate { fields(prefer) }
    OfferState { variants(Bidding Awarded Ready Received Done Ended) }
    OfferView { fields(offer container container_name source source_name why state attempt winner winner_name bids
        declines opened closes ended) }
    Offered { fields(offer) }
    Port { fields(host container protocol) }
    Problem { fields(problem remedy) }
    RecordView { fields(record author author_name kind summary message) }
    RouteView { variants(Direct Tunnel) }
    ShareView { fields(total used reserved) }
    SiteView { fields(site name role local connected relay containers route height capacity) }
    StatusView { fields(site name role version uptime_ms mesh mesh_name height tip state_root block_time members
        validators peers containers open_offers draining abstains base address listening reachable relays) }
    StepView { fields(name at_ms site detail since_previous_ms) }
    Stream { variants(Stdout Stderr) }
    TimelineView { fields(offer container container_name source_name target_name state steps downtime_ms total_ms bytes)
        }
    Transport { variants(Tcp Udp) }
    UsageView { fields(cpu_m memory_bytes) }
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
    use godwit::chunks::wire::{ANSWER_MAX, Answer, BadAnswer, Place, REQUEST_MAX, Refused, Request, chunk_frame};
    Answer { variants(Refused{0} Manifest{0} Chunk{0 1}) methods(encode decode) }
    BadAnswer { variants(Tag{0} Chunk{0} Refusal{0}) }
    Place { fields(file chunk) }
    Request { variants(Open{0} Chunk{0} Layers{0} Coming{0}) }
}
module! {
    use godwit::cli::{Cli, Failure, main, run, seam};
    Cli { fields(api token_file json config command) }
    Failure { variants(Api{0} Config{0} Key{0} Genesis{0} Encode{what source} Io{what source} Input{what reason remedy}
        Verdict{0} Stayed{why remedy} Part{what source remedy}) methods(remedy text is_broken_pipe) calls(T::file(any(),
        std::path::PathBuf::new());) }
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
    use godwit::config::{Api, BadConfig, Config, DEFAULT_FILE, KEYS, Log, LogFormat, Net, Setting, Source, example,
        guess_address};
    Api { fields(socket loopback) }
    BadConfig { variants(Read{path source} Syntax{path source} Unknown{place key} Value{place key value expected}
        NoAddress) methods(remedy) }
    Config { fields(data_dir run_dir genesis key net api limits patience offer_window retain engine revive log warnings)
        calls(T::api_socket(any(), []); T::load(any(), [], any());) }
    Log { fields(format filter) }
    LogFormat { variants(Text Json) }
    Net { fields(listen peers mdns reach address network gossip) }
    Setting { fields(flag key value) }
    Source { variants(Default File{0} Variable{0} Flag{0}) }
}
module! {
    use godwit::genesis::{BadGenesisFile, parse, read, to_toml, write_new};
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
    use godwit::monitor::{Error, INTERVAL, Sampler, Scope, SiteLoad, gpu, platform, watch};
    Error { variants(Procfs{what source} Cgroup{path source} Figure{path said} Missing{0} Thread{0}) }
    Sampler { methods(new sample) }
    Scope { variants(Auto Host Cgroup{0}) }
    SiteLoad { fields(cpu memory gpu) }
}
module! {
    use godwit::monitor::gpu::{Lacking, state};
    Lacking { variants(Gpus Driver{0} Tool Plugin{0}) }
}
module! {
    use godwit::monitor::platform::{criu_version, fills_memory, platform, said};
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
    Followed { fields(height time tip peers) }
}
