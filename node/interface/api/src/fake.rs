//! A site that answers from constants, for tests of the API and of the command line.

mod handles;

use std::collections::BTreeMap;

use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind as ContainerKind, Mode};
use godwit_protocol::record::abort::{Abort, Then};
use godwit_protocol::record::bid::Reason;
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::{
    Address, Bytes, ClientId, ContainerId, Epoch, Hash, ImageId, MeshId, Message, MilliCpu, Millis, OfferId, PerMille,
    RecordId, SiteId, Time,
};
use tokio::sync::broadcast;

use super::request::{NOTICES_MAX, SiteHandle};
use super::view::*;

/// Three blocks, like the status says.
const TIP: u64 = 3;

pub fn site() -> SiteHandle {
    site_with(containers())
}

/// A site whose mesh has these containers.
pub fn site_with(containers: Vec<ContainerView>) -> SiteHandle {
    let notices = broadcast::Sender::new(NOTICES_MAX);
    SiteHandle::of(handles::FakeSite { containers, notices: notices.clone() }, notices)
}

pub fn status() -> StatusView {
    StatusView {
        default_limits: DefaultLimitsView {
            none: false,
            guest_cpu_m: MilliCpu(1000),
            guest_memory_bytes: Bytes(1 << 30),
        },
        site: SiteId([0xa1; 32]),
        name: "porto".to_owned(),
        role: Some(Role::Validator),
        version: "0.4.0".to_owned(),
        newest_rules: None,
        uptime_ms: Millis(65_000),
        mesh: MeshId([0xee; 32]),
        mesh_name: "harbour".to_owned(),
        height: TIP,
        tip: Hash([0x11; 32]),
        state_root: Hash([0x22; 32]),
        block_time: Time(1_795_320_907_123),
        members: 2,
        validators: 2,
        peers: 1,
        neighbours: None,
        containers: 2,
        open_offers: 1,
        warm_copies: 1,
        warm_bytes: 256 << 20,
        warm_budget_bytes: 1 << 30,
        draining: false,
        rules: 2,
        abstains: false,
        operator: None,
        dashboard: None,
        base: 1,
        archives: vec!["faro".to_owned()],
        address: Address([192, 0, 2, 7].into()),
        listening: vec!["/ip4/192.0.2.7/tcp/4101".to_owned()],
        reachable: Some(false),
        relays: vec!["faro".to_owned(), "lagos".to_owned()],
    }
}

pub fn health() -> HealthView {
    let problem =
        Problem { problem: "the clock is not disciplined".to_owned(), remedy: Some("start chrony".to_owned()) };
    HealthView { healthy: false, problems: vec![problem], notes: Vec::new(), validators: None, backups: Vec::new() }
}

fn client() -> ClientView {
    ClientView {
        labels: Vec::new(),
        client: ClientId([0xc7; 32]),
        name: "car-7".to_owned(),
        address: Address([10, 77, 3, 9].into()),
        home: status().site,
        home_name: status().name,
        containers: vec!["cam".to_owned()],
    }
}

pub fn mesh() -> MeshView {
    MeshView {
        mesh: status().mesh,
        rules: 2,
        newest_rules: 2,
        epoch: 0,
        approvals_needed: 2,
        validator: true,
        hands_seat_on: false,
        parameters: Vec::new(),
        outdated: Vec::new(),
        outdated_vehicles: Vec::new(),
    }
}

pub fn sites() -> Vec<SiteView> {
    let capacity = CapacityView {
        age_ms: Millis(1200),
        stale: false,
        address: Address([192, 0, 2, 7].into()),
        network: "quay".to_owned(),
        cpu_m: ShareView { total: 4000, used: 500, reserved: 0 },
        memory_bytes: ShareView { total: 8 << 30, used: 3 << 30, reserved: 1 << 30 },
        gpu: ShareView { total: 0, used: 0, reserved: 0 },
        accepting: true,
    };
    let porto = SiteView {
        devices: Vec::new(),
        site: SiteId([0xa1; 32]),
        name: "porto".to_owned(),
        role: Role::Validator,
        local: true,
        connected: true,
        relay: None,
        containers: 2,
        route: None,
        height: Some(TIP),
        capacity: Some(capacity),
        placement: None,
        operator: None,
        labels: Vec::new(),
        gives_commands: false,
        foreign: false,
        revoked_by: None,
        replaced_operators: Vec::new(),
        announced: Some(AnnouncedView {
            cluster: None,
            node: None,
            version: "0.4.0".to_owned(),
            newest_rules: 2,
            streams: BTreeMap::from([("pull".to_owned(), vec![1, 1])]),
            cgroup: Some(2),
            page_size_bytes: Some(4096),
            criu: Some("4.1.1".to_owned()),
            draining: false,
            engine_absent: false,
        }),
    };
    let faro = SiteView {
        site: SiteId([0xa2; 32]),
        name: "faro".to_owned(),
        role: Role::Validator,
        local: false,
        devices: Vec::new(),
        connected: false,
        relay: None,
        containers: 1,
        route: Some(RouteView::Tunnel),
        height: None,
        capacity: None,
        announced: None,
        placement: None,
        operator: None,
        labels: Vec::new(),
        gives_commands: false,
        foreign: false,
        revoked_by: None,
        replaced_operators: Vec::new(),
    };
    vec![porto, faro]
}

pub fn members() -> MembersView {
    let member = |site: SiteView| Member {
        site: site.site,
        role: site.role,
        name: Text::clipped(&site.name),
        addresses: List::first([Text::clipped("/ip4/192.0.2.7/tcp/4101")]),
    };
    let members = sites().into_iter().map(member).collect();
    MembersView { epoch: 0, approvals_needed: 2, two_thirds_suffice: false, members, suspended: Vec::new() }
}

pub fn containers() -> Vec<ContainerView> {
    let container = |n: u8, name: &str, local: bool| ContainerView {
        fleet: None,
        every_site: false,
        revision: 1,
        updating: false,
        fallback_limits: None,
        pending_since_ms: None,
        waits_for: None,
        activity: None,
        in_doubt_at: None,
        returns_to: None,
        schedule: None,
        asleep: false,
        paused: false,
        sleep_after_ms: None,
        awake_because: None,
        ports: Vec::new(),
        home: None,
        tenant: None,
        foreign: false,
        exit_code: None,
        profile: None,
        health: None,
        restarts: 0,
        confinement: None,
        protection: None,
        backup: None,
        takeover: None,
        ending: None,
        stop_reason: None,
        reservation: ReservationView::default(),
        memory_loss: None,
        project: None,
        container: ContainerId([n; 16]),
        name: name.to_owned(),
        image: format!("{name}:1"),
        image_id: ImageId([n; 32]),
        owner: SiteId([if local { 0xa1 } else { 0xa2 }; 32]),
        owner_name: if local { "porto" } else { "faro" }.to_owned(),
        local,
        epoch: Epoch(3),
        state: if local { ContainerState::Running } else { ContainerState::Moving },
        address: Address([10, 77, 0, n].into()),
        lan_address: None,
        address_v6: Some([0xfd67, 0, 0, 0, 0, 0, 0x0a4d, u16::from(n)].into()),
        kind: ContainerKind::Stateful,
        moves_as_files: false,
        mode: Mode::Hybrid,
        cpu_m: MilliCpu(500),
        memory_bytes: Bytes(256 << 20),
        gpu: 0,
        devices: None,
        max_delay_ms: Millis(100),
        max_downtime_ms: Millis(0),
        max_dependency_ms: Millis(0),
        usage: local.then_some(UsageView { cpu_m: MilliCpu(250), memory_bytes: Bytes(100 << 20) }),
        clients: vec![],
        offer: None,
        group: None,
    };
    vec![container(0x31, "cam", true), container(0x32, "redis", true), container(0x41, "cam2", false)]
}

pub fn offers() -> Vec<OfferView> {
    let bid = BidView {
        site: SiteId([0xa2; 32]),
        name: "faro".to_owned(),
        score: 130_000,
        load_per_mille: PerMille(210),
        same_network: true,
        predicted_downtime_ms: Millis(300),
        predicted_total_ms: Millis(900),
        link_bytes_per_s: Some(2_500_000),
        link_measured: true,
    };
    vec![OfferView {
        restarts: false,
        carries_memory: false,
        lost_memory: false,
        one_way: Vec::new(),
        offer: OfferId([0x9c; 32]),
        container: ContainerId([0x31; 16]),
        container_name: "cam".to_owned(),
        source: SiteId([0xa1; 32]),
        source_name: "porto".to_owned(),
        why: "overload".to_owned(),
        state: OfferState::Awarded,
        attempt: 1,
        winner: Some(SiteId([0xa2; 32])),
        winner_name: Some("faro".to_owned()),
        bids: vec![bid],
        declines: vec![DeclineView { site: SiteId([0xa3; 32]), name: "lagos".to_owned(), reason: Reason::Memory }],
        opened: Time(1_795_320_907_123),
        closes: Time(1_795_320_908_123),
        ended: None,
        ended_by_silence: false,
    }]
}

pub fn timeline() -> TimelineView {
    let step = |name: &str, at: u64, since: u64, site: &str, detail: &str| StepView {
        name: name.to_owned(),
        at_ms: Time(1_795_320_907_123 + at),
        site: site.to_owned(),
        detail: detail.to_owned(),
        since_previous_ms: Millis(since),
    };
    TimelineView {
        actor: None,
        offer: OfferId([0x9c; 32]),
        container: ContainerId([0x31; 16]),
        container_name: "cam".to_owned(),
        source_name: "porto".to_owned(),
        target_name: Some("faro".to_owned()),
        state: OfferState::Done,
        steps: vec![
            step("offer", 0, 0, "porto", "overload: memory 612 ‰"),
            step("award", 48, 48, "", "faro of 2 bidders"),
            step("receipt", 1448, 1400, "faro", "epoch 2"),
        ],
        total_ms: Some(Millis(900)),
        downtime_ms: Some(BTreeMap::from([("commit".to_owned(), 15), ("send".to_owned(), 200)])),
        bytes: Some(Bytes(3 << 19)),
    }
}

pub fn block(height: u64) -> BlockView {
    let abort = Abort { offer: OfferId([0x9c; 32]), attempt: 1, then: Then::Next, reason: Reason::Silent };
    BlockView {
        height,
        time: Time(1_795_320_907_123),
        hash: Hash([0x11; 32]),
        parent: Hash([0x10; 32]),
        state_root: Hash([0x22; 32]),
        proposer: SiteId([0xa1; 32]),
        proposer_name: "porto".to_owned(),
        round: 0,
        signers: 3,
        records: vec![RecordView {
            actor: None,
            record: RecordId([7; 32]),
            author: SiteId([0xa1; 32]),
            author_name: "porto".to_owned(),
            kind: "abort".to_owned(),
            summary: "attempt 1 of 9c9c9c9c: silent".to_owned(),
            message: Message::Abort(abort),
            attributes: Default::default(),
        }],
    }
}

pub fn log_lines() -> Vec<LogLine> {
    let line = |stream, line: &str| LogLine { stream, line: line.to_owned() };
    vec![line(Stream::Stdout, "one"), line(Stream::Stderr, "two \"quoted\""), line(Stream::Stdout, "three")]
}
