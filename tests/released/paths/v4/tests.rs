//! The public paths of `godwit_tests` at 5fa9fb9b. Generated; do not edit.

module! {
    use godwit_tests::{Lab, Mesh, Node, Site, Workload, application, artifacts, chance, chaos, events, fleet, genesis,
        inspect, kubernetes, lab, large, mesh, network, node, profiler, protection, provider, records, registrar, road,
        setup, sleep, upgrade, vehicle, view, wait, workload};
    Lab { methods(up name site logs twins injects_faults expect_failure command adjust add cut cut_off power_off
        power_on heal) calls(T::backbone(any(), String::new());) }
    Mesh { fields(nodes) methods(ready_pods has_event nothing_left of_clusters apply_workload shows one_pod in_lab found
        node named others agree explained explain deploy offer migrate moves moves_and_settles ended handed_over
        one_copy routes events standby fresh_standby taken_over bystander up joined_in_lab has_validators join add
        sleeps_at) calls(T::sees(any(), any(), any(), any(), |_| true); T::until(any(), any(), any(), |_| Ok(()));) }
    Node { fields(name wrapper) methods(fleet api wait_for import_workload kubectl object kill_daemon import_application
        in_lab here on host place site config genesis data socket path put godwit run_with start kill power_off
        power_cycle stop pid is_alive post get complains say show status abstains sites container offers offer timeline
        blocks logged tail power_on enable_live_restore interrupt throttle health line keep_connection)
        calls(T::apply(any(), &0_u8); T::command(any(), String::new()); T::ask::<u8>(any(), any());) }
    Site { fields(name) methods(lab shell trace trace_no_more init change_address shift_clock clone_disk_of address put)
        calls(T::command(any(), String::new());) }
    Workload { methods(at published_at count answers_within acknowledge gaps reset remember check probe ask_on churn
        acknowledged next) }
}
module! {
    use godwit_tests::application::{Application, Client, Load, Loading, Recipe, Writer, Written, at_work, cases, import,
        known, root, roots};
    Application { fields(container) methods(deploy deploy_with find connect write load client address exec) }
    Client { methods(start ask) }
    Load { methods(goes_on finish) }
    Loading { fields(command ending is_clean) }
    Recipe { fields(name user command memory prepare connect write loading) }
    Writer { methods(acknowledged longest has_failed finish) calls(T::start(any(), |_| any());) }
    Written { fields(client last) }
}
module! {
    use godwit_tests::application::cases::{CLOCK, FORKED, GO, INVENTORY, JVM, MARIADB, MOSQUITTO, MULTICAST, ONNX,
        QUEUE, SHELL, SQLITE, TIMERS, UDP, WEB};
}
module! {
    use godwit_tests::application::known::{CONNECTIONS, NGINX, POSTGRESQL, PYTHON, REDIS};
}
module! {
    use godwit_tests::artifacts::{compose, godwit, output, root, run, scratch, target};
}
module! {
    use godwit_tests::chance::{Chance};
    Chance { methods(new index below some_of shuffled) }
}
module! {
    use godwit_tests::chaos::{Plan, check_file, run};
    Plan { fields(load lossy) methods(new) }
}
module! {
    use godwit_tests::events::{Events, Moment};
    Events { methods(follow until) }
    Moment { variants(Committed{0} Step{0} Ended{0 1}) }
}
module! {
    use godwit_tests::fleet::{Fleet, REPLICAS, Requests, Slot, under_load};
    Fleet { fields(revision state failure slots) methods(ready_at) }
    Requests { fields(answered failed) methods(are_whole) }
    Slot { fields(name container site_name revision state) }
}
module! {
    use godwit_tests::genesis::{Change, Settings, carry, found, found_with, join};
    Change { methods(of admit subject printed approved submit commit) }
    Settings { methods(usual for_tests impatient for_bench flags) calls(T::with(any(), any(), String::new());) }
}
module! {
    use godwit_tests::inspect::{containers, keep, quiet};
}
module! {
    use godwit_tests::kubernetes::{is_ready, mobile, mobile_pod, workload_spec};
}
module! {
    use godwit_tests::lab::{Engine, LOSSY_LINK, Lab, Site, program};
    Engine { variants(Docker Runc Kubernetes) }
}
module! {
    use godwit_tests::large::{agree, found, hear_each_other, heard_by, metric};
}
module! {
    use godwit_tests::mesh::{Load, Mesh};
    Load { fields(name memory_mb shared_mb dirty_mb_s layer_mb log_mb deaf sparse cpu_m options) methods(new with) }
}
module! {
    use godwit_tests::network::{Host, Network, Ports};
    Host { fields(address) calls(T::command(any(), String::new());) }
    Network { methods(new host host_behind_a_router) }
    Ports { variants(Kept Shuffled) }
}
module! {
    use godwit_tests::node::{Node, Place};
    Place { variants(Lab{0} Here{0}) }
}
module! {
    use godwit_tests::profiler::{Counts, Driver, Profiler};
    Counts { fields(samples beacons) }
    Driver { methods(goes_on report) }
    Profiler { fields(address) methods(deploy counts drive) }
}
module! {
    use godwit_tests::protection::{now_ms};
}
module! {
    use godwit_tests::provider::{Provider};
    Provider { methods(start ask set_at approve) }
}
module! {
    use godwit_tests::records::{Load, Working};
    Load { methods(new begin) }
    Working<'static> { methods(end) }
}
module! {
    use godwit_tests::registrar::{connect, join, key_of, member_line, members, mesh_id, registration};
}
module! {
    use godwit_tests::road::{HANDOVER_AT, Road};
    Road { methods(new head_for position site_at signals) }
}
module! {
    use godwit_tests::setup::{command, invite};
}
module! {
    use godwit_tests::sleep::{Kept};
    Kept { methods(connect) calls(T::ask::<u8>(any(), any());) }
}
module! {
    use godwit_tests::upgrade::{amend, parameter, refusal};
}
module! {
    use godwit_tests::vehicle::{Handover, TUN, Vehicle, open_in};
    Handover { fields(site address gap_ms attached_us) }
    Vehicle { fields(name id address) methods(enroll join file appear_at start_client kill_client client_resident_kib
        accept_recovery status sees lab_command head_for cross hand_over lose_coverage explained)
        calls(T::command(any(), String::new()); T::open(any(), || Ok(()));) }
}
module! {
    use godwit_tests::view::{Answers, Bid, Block, Capacity, Container, Count, Decline, Gap, Gaps, Journal, MemberLine,
        Members, Offer, Offered, Record, Seen, Share, SiteLine, Status, Step, Timeline, Verified};
    Answers { fields(start_ns bucket_ms answered max_stall_ms connections failed first_failure) }
    Bid { fields(name score) }
    Block { fields(height hash state_root signers records) }
    Capacity { fields(stale accepting memory_bytes) }
    Container { fields(container name owner owner_name local epoch state address address_v6 offer) }
    Count { fields(instance ticks acknowledged pages_written) }
    Decline { fields(name reason) }
    Gap { fields(start_ns end_ns) }
    Gaps { fields(max_gap_ms largest) }
    Journal { fields(unbroken starts acknowledged_match same_file) }
    MemberLine { fields(site role name addresses) }
    Members { fields(epoch approvals_needed members) }
    Offer { fields(offer container source_name why state attempt winner_name bids declines ended) methods(is_over) }
    Offered { fields(offer) }
    Record { fields(record author_name kind summary message) }
    Seen { fields(lines max_stall_ms pings answers unbroken flaw connection_broken broken_by silent_ms)
        methods(is_whole) }
    Share { fields(total used) }
    SiteLine { fields(site name local connected relay containers route capacity) }
    Status { fields(site name height state_root peers members validators containers open_offers draining) }
    Step { fields(name at_ms site detail) }
    Timeline { fields(offer source_name target_name state steps downtime_ms bytes) }
    Verified { fields(pages wrong_pages) }
}
module! {
    use godwit_tests::wait::{LONG, until};
}
module! {
    use godwit_tests::workload::{Asking, IMAGE, Memory, Probe, Workload, build, check_log, load_image};
    Asking { methods(finish) }
    Memory { fields(count) }
    Probe { methods(finish) }
}
