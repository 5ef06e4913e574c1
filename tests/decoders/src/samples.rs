//! Valid sample inputs: the messages, records and files that the mesh's sites sign, store and send.

use std::collections::VecDeque;
use std::path::Path;
use std::sync::LazyLock;

use godwit_chunks::wire::{Answer, ChunkIndex, Refused, Request};
use godwit_chunks::{Part, PartKey};
use godwit_config::storage::genesis as file;
use godwit_layer::{Form, Limits, Moment, Scanner, changes};
use godwit_ledger::block::{Block, Height};
use godwit_ledger::frames::Framing;
use godwit_ledger::light::bundle::Bundle;
use godwit_ledger::light::certified_record::CertifiedRecord;
use godwit_ledger::light::validator_chain::ValidatorChain;
use godwit_ledger::record::record_id;
use godwit_ledger::replica::{Effect, Input, LedgerMessage, Mention, Proposed};
use godwit_ledger::sync::snapshot::{Offer, chunk_hash};
use godwit_ledger::testing::{client_key, key, offer, register, site};
use godwit_ledger::wal;
use godwit_protocol::attributes::Attributes;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::capacity::{Capacity, Platform, Share};
use godwit_protocol::constraints::Constraints;
use godwit_protocol::handoff::direct::DirectMessage;
use godwit_protocol::handoff::manifest::{File, Manifest};
use godwit_protocol::handoff::yield_::Yield;
use godwit_protocol::parameters::Setting;
use godwit_protocol::protection::{FailoverMessage, Grant};
use godwit_protocol::record::abort::{Abort, Then};
use godwit_protocol::record::amendment::{Amendment, MeshChange, MeshProposal};
use godwit_protocol::record::bid::{Bid, Decline, Reason};
use godwit_protocol::record::client::{ClientChange, ClientRecord};
use godwit_protocol::record::done::{Done, Spans};
use godwit_protocol::record::evidence::Evidence;
use godwit_protocol::record::membership::{Change, Member, Membership, Proposal, Role, Rotation};
use godwit_protocol::record::offer::{self as offers, OfferReason};
use godwit_protocol::record::receipt::{Ready, Receipt};
use godwit_protocol::record::register::{ActedAt, Retire};
use godwit_protocol::record::trust::{Declaration, TrustChange};
use godwit_protocol::report::{Report, Signal};
use godwit_protocol::seats::Seating;
use godwit_protocol::vehicle::{Attachment, Coverage, Fix, Position};
use godwit_protocol::version::{Announcement, RestoreHost};
use godwit_protocol::vote::{Vote, VoteKind};
use godwit_protocol::{
    Address, Bytes, ContainerId, Dbm, Epoch, Hash, LayerId, Message, MilliCpu, Millis, PerMille, Signable, Signed,
    Time, encode,
};
use serde::Serialize;

use crate::mesh::{MESH, SITES};
use crate::site::OUTSIDE;

/// What the validators say and write down, from a record to its block.
static SAID: LazyLock<(Vec<LedgerMessage>, Vec<Vec<u8>>)> = LazyLock::new(talk);

const POSITION: Position = Position { lat_e7: 444_949_000, lon_e7: 113_426_000 };

fn bytes(value: &impl Serialize) -> Vec<u8> {
    encode(value).expect("small")
}

fn signed<T: Signable<Author = godwit_protocol::SiteId> + Serialize>(by: u8, body: T) -> Signed<T> {
    Signed::sign(&MESH.state().mesh(), &key(by), body).expect("small").into_signed()
}

/// Four validators in one room.
fn talk() -> (Vec<LedgerMessage>, Vec<Vec<u8>>) {
    let (mut said, mut log) = (Vec::new(), Vec::new());
    let mut replicas: Vec<_> = (0..4).map(|number| MESH.replica(number)).collect();
    let mut inputs: VecDeque<(usize, Input)> = (0..4).map(|number| (number, Input::Start)).collect();
    for at in 0..4 {
        let others = (0..SITES).filter(|other| usize::from(*other) != at);
        inputs.extend(others.map(|other| (at, Input::Connected(site(other)))));
    }
    inputs.push_back((1, Input::Submit(MESH.sign(1, Message::Register(register(3))))));
    while let Some((at, input)) = inputs.pop_front() {
        let from = site(u8::try_from(at).expect("four"));
        for effect in replicas[at].step(MESH.now(), input) {
            let (to, message) = match effect {
                Effect::Broadcast(message) => ((0..4).map(site).filter(|to| *to != from).collect(), message),
                Effect::Send { to, message } => (vec![to], message),
                Effect::Announce { to, message } => (to, message),
                Effect::WalAppend(entry) if at == 0 => {
                    log.push(entry);
                    continue;
                }
                _ => continue,
            };
            said.push(message.clone());
            for number in (0..4).filter(|number| to.contains(&site(*number))) {
                inputs.push_back((usize::from(number), Input::Message { from, message: message.clone() }));
            }
        }
    }
    (said, log)
}

/// The first block that they propose.
fn proposed() -> &'static Proposed {
    let proposal = |said: &'static LedgerMessage| match said {
        LedgerMessage::Proposal(proposed) => Some(&**proposed),
        _ => None,
    };
    SAID.0.iter().find_map(proposal).expect("a record was submitted")
}

fn proposed_block() -> Block {
    proposed().block().expect("none of its records went round before")
}

/// The same as it is said to those who should have its records: whoever has not asks for them.
pub fn proposal_by_name() -> LedgerMessage {
    let (mesh, block) = (MESH.state().mesh(), proposed_block());
    let names = block.records.iter().map(|record| Mention::Known(record_id(&mesh, record).expect("small")));
    LedgerMessage::Proposal(Box::new(Proposed { records: List::first(names), ..proposed().clone() }))
}

pub fn messages() -> Vec<Vec<u8>> {
    let (chunks, block) = (MESH.state().chunks(), proposed_block());
    // No block comes after it, and no fuzzer comes upon it soon.
    let mut last = MESH.chain()[0].clone();
    last.block.header.height = Height(u64::MAX);
    let more = [
        LedgerMessage::Fetch { from: Height(1), most: 64 },
        LedgerMessage::Blocks(List::first(MESH.chain().iter().cloned())),
        LedgerMessage::Blocks(List::first([last])),
        LedgerMessage::Pruned { base: Height(9) },
        LedgerMessage::Status { height: Height(9_000), tip: Hash::ZERO },
        LedgerMessage::SnapshotWanted { trusted: Height(1) },
        LedgerMessage::Snapshot(None),
        LedgerMessage::Snapshot(Some(Box::new(the_snapshot()))),
        LedgerMessage::ChunkWanted { height: Height(3), index: 0 },
        LedgerMessage::Chunk { height: Height(3), index: 0, bytes: List::first(chunks[0].iter().copied()) },
        LedgerMessage::RecordsWanted { block: Hash::ZERO, places: List::first([0, 7]) },
        LedgerMessage::RecordsGiven { block: block.header.hash(), records: block.records },
    ];
    let mut all: Vec<Vec<u8>> = SAID.0.iter().chain(&more).map(bytes).collect();
    all.sort_unstable();
    all.dedup();
    all
}

fn all_messages() -> Vec<Message> {
    let (offered, attempt) = (MESH.offer, 1);
    let yielded = Yield {
        offer: offered,
        attempt,
        target: site(1),
        epoch: Epoch(1),
        root: Hash::of(b"manifest"),
        freeze_ms: Millis(7),
        collect_ms: Millis(5),
    };
    let guest = Member { site: site(9), role: Role::Member, name: Text::clipped("guest"), addresses: List::default() };
    let change = |change: Change| {
        let proposal = Proposal { epoch: 0, change };
        let approvals = List::first((0..3).map(|by| signed(by, proposal.clone())));
        Message::Membership(Membership { proposal, approvals })
    };
    let vote = |block: Option<Hash>| {
        signed(3, Vote { kind: VoteKind::Precommit, height: Height(4), round: 0, block, validator: site(3) })
    };
    let amend = |change| {
        let proposal = MeshProposal { epoch: MESH.state().membership_epoch(), change, attributes: attributes() };
        Message::Amend(Amendment { approvals: List::first((0..4).map(|n| signed(n, proposal.clone()))), proposal })
    };
    let setting = Setting { key: Text::clipped("max_open_offers"), value: Some(Text::clipped("8")) };
    let late_root = Hash::ZERO;
    let why = OfferReason::Approaching { report: report(), site: site(1) };
    let (client, address) = (report().author, Address([10, 77, 9, 9].into()));
    let of_client = |change| Message::Client(ClientRecord { change, attributes: attributes() });
    vec![
        Message::Register(register(4)),
        Message::Retire(Retire { container: ContainerId([1; 16]) }),
        Message::Offer(offer(2, 1, &[1, 2, 3])),
        Message::Bid(Bid {
            offer: offered,
            same_network: true,
            load: PerMille(100),
            downtime_ms: Millis(50),
            total_ms: Millis(700),
        }),
        Message::Decline(Decline { offer: offered, attempt: 0, reason: Reason::Memory }),
        Message::Ready(Ready { offer: offered, attempt }),
        Message::Receipt(Receipt { offer: offered, attempt, yielded: signed(0, yielded) }),
        Message::Abort(Abort { offer: offered, attempt, then: Then::End, reason: Reason::Silent }),
        Message::Done(Done { offer: offered, spans: Spans::default(), bytes: Bytes(1), late_root }),
        change(Change::Put(guest)),
        change(Change::Remove(site(4))),
        change(Change::Rotate(signed(9, Rotation { old: site(4) }))),
        Message::Evidence(Evidence::Votes(vote(Some(Hash::ZERO)), vote(None))),
        amend(MeshChange::Upgrade { rules: 2 }),
        amend(MeshChange::Parameters(List::first([setting]))),
        Message::Offer(offer(2, 1, &[1, 2, 3])).with_attributes(attributes()),
        Message::Offer(offers::Offer { why, ..offer(2, 1, &[1, 2, 3]) }),
        of_client(ClientChange::Enroll { client, name: Text::clipped("bus"), address }),
        of_client(ClientChange::Unenroll { client }),
        of_client(ClientChange::Bind { container: ContainerId([1; 16]), clients: List::first([client]) }),
        profile(),
        TrustChange::Declare(Declaration { labels: List::first("region=north".parse()), ..Declaration::default() })
            .into(),
        TrustChange::Constrain {
            container: register(1).container,
            constraints: Constraints { sites: List::first([site(1)]), ..Constraints::default() },
        }
        .into(),
        revision(),
        amend(MeshChange::Seats(Seating { seated: List::first([site(4)]), unseated: List::first([site(3)]) })),
        amend(MeshChange::SetTimeBack),
        amend(MeshChange::Reclaim { container: register(1).container }),
        Message::Register(register(4)).with_attributes(Attributes::default().with(&ActedAt(Time(1)))),
        recovery(),
        volumes(),
        fleet(),
        godwit_protocol::record::user::UserChange::Attribution(godwit_protocol::RecordId([1; 32])).into(),
        godwit_protocol::record::reboot::RebootChange::Cancel.into(),
    ]
}

fn volumes() -> Message {
    let volumes = List::first([godwit_protocol::volume::VolumeId::new(Hash::ZERO, "data")]);
    godwit_protocol::record::volume::VolumeChange::Declare { volumes, is_complete: true }.into()
}

fn fleet() -> Message {
    use godwit_protocol::fleet::{Rule, Terms};
    use godwit_protocol::record::fleet::{Definition, FleetChange, Target};

    let terms = Terms::new(Rule::Replicas(3), Default::default());
    let definition = Definition { version: 1, name: register(1).name, tenant: None, terms, target: Target::Stored(1) };
    FleetChange::Define(Box::new(definition)).of(godwit_protocol::FleetId([1; 16]))
}

fn recovery() -> Message {
    use godwit_protocol::record::quorum_recovery::{Consent, QuorumRecovery, RecoveryPlan};

    let (mesh, lost, validators) = (MESH.state().mesh(), List::first([site(0)]), List::first([site(1)]));
    let plan = RecoveryPlan { epoch: 0, initiator: site(1), lost, validators };
    let consent = Signed::sign(&mesh, &key(9), Consent { plan: plan.id(&mesh) }).expect("small").into_signed();
    let tips = List::first([godwit_ledger::recover::sign_tip(MESH.state(), &key(1), &plan)]);
    Message::Recover(Box::new(QuorumRecovery {
        plan,
        consents: List::first([consent]),
        tips,
        attributes: attributes(),
    }))
}

fn revision() -> Message {
    use godwit_protocol::record::revision::{Revision, RevisionChange};

    let first = register(1);
    let revision = Revision {
        container: first.container,
        epoch: Epoch(1),
        number: 3,
        expires: Time(1),
        image: first.image,
        profile: first.profile,
        attributes: attributes(),
        changed: List::first([Text::clipped("image")]),
        restarts: true,
        returns_to: Some(1),
    };
    RevisionChange::Begin(Box::new(signed(0, revision))).into()
}

fn profile() -> Message {
    use godwit_protocol::delay::{Curve, DelayModel};
    use godwit_protocol::profile::{NamedProfile, Priority, Service, Workload};
    use godwit_protocol::record::profile::{ProfileChange, ProfileRecord};

    let limits = register(1).profile;
    let model = DelayModel::new(Curve::Inverse { a_us: 40_000, b_us: -5 }, limits.cpu, limits.cpu);
    let service = Service {
        image: Text::clipped("frames:1"),
        command: List::first([Text::clipped("serve")]),
        port: 8000,
        publish: true,
        max_containers: 4,
        idle: Millis(60_000),
        move_time: Millis(1_000),
        workloads: List::first([Workload {
            name: Text::clipped("720p"),
            model,
            points: List::first([(limits.cpu, 9)]),
        }]),
    };
    let profile = NamedProfile {
        name: Text::clipped("frames"),
        cpu: limits.cpu,
        memory: limits.memory,
        gpu: 0,
        kind: limits.kind,
        priority: Priority::default(),
        deadline: Millis(200),
        service: Some(service),
    };
    let home = godwit_protocol::operator::Home { site: site(0), mandate: None, tenant: None };
    let change = ProfileChange::Add(Box::new(profile));
    Message::Profile(Box::new(ProfileRecord { home, change, attributes: attributes() }))
}

fn attributes() -> Attributes {
    Attributes::default().with(&RestoreHost { cgroup: 2, page_size: 4096, criu: 40_200 })
}

pub fn records() -> Vec<Vec<u8>> {
    all_messages().into_iter().map(|message| bytes(&MESH.sign(1, message).into_signed())).collect()
}

pub fn submissions() -> Vec<Vec<u8>> {
    let by = |author: u8, message: &Message| [vec![author], bytes(message)].concat();
    all_messages().iter().flat_map(|message| [by(0, message), by(1, message)]).collect()
}

pub fn blocks() -> Vec<Vec<u8>> {
    MESH.chain().iter().map(bytes).collect()
}

pub fn snapshots() -> Vec<Vec<u8>> {
    vec![MESH.state().encode()]
}

pub fn the_snapshot() -> Offer {
    let last = MESH.chain().last().expect("a block").clone();
    let chunks = List::first(MESH.state().chunks().iter().map(|chunk| chunk_hash(chunk)));
    Offer { header: last.block.header, certificate: last.certificate, lineage: ValidatorChain::default(), chunks }
}

pub fn snapshot_offers() -> Vec<Vec<u8>> {
    vec![bytes(&the_snapshot())]
}

pub fn proofs() -> Vec<Vec<u8>> {
    let bundle = |committed| Bundle {
        genesis: MESH.genesis().clone(),
        lineage: ValidatorChain::default(),
        attested: CertifiedRecord::of(committed, 0).expect("a record"),
    };
    MESH.chain().iter().map(|committed| bundle(committed).to_bytes().expect("small")).collect()
}

pub fn logs() -> Vec<Vec<u8>> {
    let framing = Framing::new(wal::KIND, *b"sixteen bytes :)");
    let mut log = framing.header();
    let mut logs = vec![log.clone()];
    for entry in &SAID.1 {
        log.extend(framing.frame(entry).expect("short enough"));
        logs.push(log.clone());
    }
    logs.extend_from_slice(&SAID.1);
    logs
}

fn share<T: Default>(total: T) -> Share<T> {
    Share { total, ..Share::default() }
}

pub fn gossip() -> Vec<Vec<u8>> {
    let platform = Platform {
        architecture: Text::clipped("x86_64"),
        cpu_features: List::first(["avx2", "sse4_2"].map(Text::clipped)),
        kernel: (5, 10),
        criu: 40_200,
    };
    let capacity = Capacity {
        sequence: 7,
        at: Time(1_000_000),
        address: Address([192, 0, 2, 1].into()),
        network: Text::clipped("lab"),
        cpu: share(MilliCpu(2_000)),
        memory: share(Bytes(1 << 30)),
        gpu: share(0),
        platform,
        accepting: true,
        height: Height(3),
        relays: List::first([site(2)]),
    };
    let (cells, access) = (List::first([Text::clipped("1a2b")]), List::first([Text::clipped("192.0.2.1:4102")]));
    let coverage = Coverage { position: Some(POSITION), cells, access };
    let announcement = Announcement { sequence: 7, attributes: attributes().with(&coverage) };
    vec![bytes(&signed(1, capacity)), bytes(&report()), bytes(&signed(1, announcement))]
}

fn report() -> Signed<Report> {
    let signals = List::first([Signal { site: site(0), dbm: Dbm(-60) }, Signal { site: site(1), dbm: Dbm(-50) }]);
    let report = Report { sequence: 1, at: Time(1_000_000), signals };
    by_client(report)
}

fn by_client<T: Signable<Author = godwit_protocol::ClientId> + Serialize>(body: T) -> Signed<T> {
    Signed::sign(&MESH.state().mesh(), &client_key(0), body).expect("small").into_signed()
}

pub fn words() -> Vec<Vec<u8>> {
    let (offer, attempt) = (MESH.offer, 1);
    let root = Hash::of(b"manifest");
    let yielded =
        Yield { offer, attempt, target: site(1), epoch: Epoch(1), root, freeze_ms: Millis(7), collect_ms: Millis(5) };
    let words = [
        DirectMessage::Yield(signed(0, yielded)),
        DirectMessage::Report(report()),
        DirectMessage::ImageWanted { offer },
        DirectMessage::Failover(FailoverMessage::Grant(signed(
            0,
            Grant { site: site(1), membership: 0, nonce: 7, duration: Millis(6000) },
        ))),
        DirectMessage::Preparing { offer, attempt },
        DirectMessage::Attachment(by_client(Attachment { sequence: 1, at: Time(1_000_000), site: site(1) })),
        DirectMessage::Fix(by_client(Fix { sequence: 1, at: Time(1_000_000), position: POSITION })),
    ];
    words.iter().map(bytes).collect()
}

pub fn transfers() -> Vec<Vec<u8>> {
    let place = ChunkIndex { file: 1, chunk: 2 };
    let files = [("a/b", 3), ("c", 0)].map(|(path, size)| File {
        path: Text::clipped(path),
        size: Bytes(size),
        chunks: List::first((0..size.min(1)).map(|_| Hash::of(b"abc"))),
    });
    let manifest = bytes(&Manifest { files: List::first(files) });
    let answers = [Answer::Refused(Refused::NotOffered), Answer::Manifest(manifest.into())];
    let chunk = Answer::Chunk(place, vec![5; 300].into());
    let part = PartKey { offer: MESH.offer, part: Part::Image };
    let layers = List::first([LayerId([1; 32]), LayerId([2; 32])]);
    let asked = [Request::Open(part), Request::Chunk(place), Request::Layers(layers), Request::Coming(part)];
    asked.iter().map(bytes).chain(answers.into_iter().chain([chunk]).map(|answer| answer.encode().to_vec())).collect()
}

pub fn layers() -> Vec<Vec<u8>> {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let made = || -> std::io::Result<()> {
        std::fs::create_dir(dir.path().join("etc"))?;
        std::fs::write(dir.path().join("etc/name"), "content")?;
        std::fs::hard_link(dir.path().join("etc/name"), dir.path().join("again"))?;
        std::os::unix::fs::symlink(Path::new("..").join(OUTSIDE), dir.path().join("out"))?;
        std::fs::File::create(dir.path().join("sparse"))?.set_len(1 << 20)
    };
    made().expect("a tree");
    let mut scanner = Scanner::open(dir.path(), Form::Plain, Limits::default()).expect("a tree to scan");
    let tree = scanner.scan(Moment::Stopped).expect("it stands still").tree;
    let mut all = Vec::new();
    changes(None, &scanner, &tree, &mut all).expect("read");
    vec![all]
}

pub fn geneses() -> Vec<Vec<u8>> {
    let json = serde_json::to_vec(MESH.genesis()).expect("a genesis has a form in JSON");
    vec![file::to_text(&MESH.genesis().clone().into()).into_bytes(), json]
}

pub fn requests() -> Vec<Vec<u8>> {
    let deploy = r#"{"image":"counter:1","cpu_m":500,"memory_bytes":67108864,"max_delay_ms":100,
        "ports":[{"host":8080,"container":80}]}"#;
    let Some(Message::Membership(membership)) =
        all_messages().into_iter().find(|message| matches!(message, Message::Membership(_)))
    else {
        return Vec::new();
    };
    vec![
        deploy.into(),
        serde_json::to_vec(&membership.proposal).expect("JSON"),
        serde_json::to_vec(&membership).expect("JSON"),
        godwit_api::raw::join(&blocks()),
    ]
}
