//! The public paths of `godwit_tests` at 539b261. Generated; do not edit.

module! {
    use godwit_tests::{Lab, Mesh, Node, Site, Workload, application, artifacts, chance, events, genesis, inspect, lab,
        mesh, network, node, records, view, wait, workload};
    Lab { methods(up name site logs twins command adjust add cut cut_off power_off power_on heal)
        calls(T::backbone(any(), String::new());) }
    Mesh { fields(nodes) methods(in_lab found node named others agree explained explain deploy offer migrate moves ended
        handed_over one_copy routes events) calls(T::until(any(), any(), any(), |_| Ok(()));) }
    Node { fields(name wrapper) methods(in_lab here on host place site config genesis data socket path put godwit
        run_with start kill power_cycle stop pid is_alive post get complains say show status abstains sites container
        offers offer timeline blocks logged tail) calls(T::command(any(), String::new()); T::ask::<u8>(any(), any());) }
    Site { fields(name) methods(lab shell trace trace_no_more init address put) calls(T::command(any(), String::new());)
        }
    Workload { methods(at published_at count acknowledge gaps reset remember check probe ask_on churn acknowledged next)
        }
}
module! {
    use godwit_tests::application::{Application, Client, Load, Loading, Recipe, Writer, Written, at_work, known, roots};
    Application { fields(container) methods(deploy connect write load client address exec) }
    Client { methods(start ask) }
    Load { methods(goes_on finish) }
    Loading { fields(command ending is_clean) }
    Recipe { fields(name user command memory prepare connect write loading) }
    Writer { methods(acknowledged longest has_failed finish) calls(T::start(any(), |_| any());) }
    Written { fields(client last) }
}
module! {
    use godwit_tests::application::known::{CONNECTIONS, NGINX, POSTGRESQL, PYTHON, REDIS};
}
module! {
    use godwit_tests::artifacts::{godwit, output, root, run, scratch, target};
}
module! {
    use godwit_tests::chance::{Chance};
    Chance { methods(new index below some_of shuffled) }
}
module! {
    use godwit_tests::events::{Events, Moment};
    Events { methods(follow until) }
    Moment { variants(Committed{0} Step{0}) }
}
module! {
    use godwit_tests::genesis::{Change, Settings, carry, found, found_with, join};
    Change { methods(of admit subject approved submit commit) }
    Settings { methods(for_tests impatient for_bench flags) calls(T::with(any(), any(), String::new());) }
}
module! {
    use godwit_tests::inspect::{containers, keep, quiet};
}
module! {
    use godwit_tests::lab::{Engine, Lab, Site, program};
    Engine { variants(Docker Runc) }
}
module! {
    use godwit_tests::mesh::{Load, Mesh};
    Load { fields(name memory_mb shared_mb dirty_mb_s layer_mb log_mb deaf cpu_m options) methods(new with) }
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
    use godwit_tests::records::{Load, Working};
    Load { methods(new begin) }
    Working<'static> { methods(end) }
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
