//! Describes interfaces as sets of lines. The generator ran these functions against the release, so their output must keep
//! its form.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use godwit_chunks::wire::{Answer, ChunkIndex, Refused};
use godwit_ledger::block::{Committed, Height, precommit_bytes, validators_hash};
use godwit_ledger::frames::Framing;
use godwit_ledger::genesis::Genesis;
use godwit_ledger::light::excerpt::Excerpt;
use godwit_ledger::merkle::records_root;
use godwit_ledger::record::record_id;
use godwit_ledger::state::State;
use godwit_ledger::sync::snapshot::chunk_hash;
use godwit_ledger::testing::{client_key, container, site};
use godwit_net::metrics::{Channel, Metrics};
use godwit_net::{Protocol, Refusal};
use godwit_protocol::attributes::Tag;
use godwit_protocol::handoff::manifest::Manifest;
use godwit_protocol::handoff::{early, files};
use godwit_protocol::operator::Home;
use godwit_protocol::parameters::{DEFINITIONS, Definition};
use godwit_protocol::policy::{facts, reliable, reservation};
use godwit_protocol::record::{abort, client, quorum_recovery, register};
use godwit_protocol::{
    Hash, OfferId, RecordId, actor, application, availability, cluster, constraints, device, fleet, group, hosting,
    lan, machine, neighbourhood, profile, protection, returns, seats, site, vehicle, version,
};
use godwit_tests::artifacts;
use serde_json::{Value, from_value, json};
use tokio_util::bytes::BytesMut;
use tokio_util::codec::Encoder;

use crate::sample::MESH;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub fn state(state: &State) -> Value {
    json!({
        "mesh": state.mesh(),
        "height": state.height(),
        "tip": state.tip(),
        "root": state.root(),
        "membership_epoch": state.membership_epoch(),
        "validators": state.validators(),
        "members": state.members().collect::<Vec<_>>(),
        "containers": state.containers().collect::<Vec<_>>(),
        "rules": state.rules(),
        "parameters": state.parameters(),
        "clients": state.clients().collect::<Vec<_>>(),
        "profiles": state.profiles().collect::<Vec<_>>(),
        "protected": state.all_protected().map(|(id, _, protected)| (id, protected)).collect::<Vec<_>>(),
        "takeovers": state.takeovers().collect::<Vec<_>>(),
        "leftovers": state.leftovers().collect::<Vec<_>>(),
        "former_validators": state.former_validators(),
        "identities": state.identities(),
        "successions": state.successions().collect::<Vec<_>>(),
        "groups": state.containers().map(|(id, _)| state.group_members(id)).collect::<Vec<_>>(),
        "revisions": state.containers().map(|(id, _)| state.revisions(id)).collect::<Vec<_>>(),
        "constraints": state.containers().map(|(id, _)| state.constraints(id)).collect::<Vec<_>>(),
        "fleets": state.fleets().map(|it| (it.id, &it.name, &it.terms, &it.revisions, &it.members)).collect::<Vec<_>>(),
        "volumes": state.members().flat_map(|member| state.volumes_kept_at(&member.site)).collect::<Vec<_>>(),
        "banned": state.banned().collect::<Vec<_>>(),
        "last_recovery": state.last_recovery(),
        "reboots": state.members().map(|member| state.reboot_round(&member.site)).collect::<Vec<_>>(),
        "first_sites": state.containers().map(|(id, _)| state.first_site(id)).collect::<Vec<_>>(),
    })
}

/// Entries of three tables with their proofs, as a vehicle gets them.
pub fn excerpt(state: &State) -> Excerpt {
    state.excerpt(&[site(0), site(6)], client_key(2).verifying_key().into(), &[container(10), container(43)])
}

/// Hashes, ids, protocol names and frames that are computed from fixed input. `sample` gives a type's first golden value.
pub fn derived(sample: &dyn Fn(&str) -> Value) -> Result<BTreeSet<String>> {
    let genesis: Genesis = from_value(sample("Genesis"))?;
    let Committed { block, .. } = from_value(sample("Committed"))?;
    let manifest: Manifest = from_value(sample("Manifest"))?;
    let message = |pointer: &str| sample("state::Auction").pointer(pointer).cloned().unwrap_or_default();
    let bid: godwit_protocol::record::bid::Bid = from_value(message("/bids/0/1"))?;
    let bids = [1, 2, 3, 4].map(|n| (site(n), bid));
    let tied =
        godwit_protocol::auction::close(&Hash([1; 32]), &OfferId([2; 32]), &from_value(message("/body"))?, &bids);
    let mut stream = BytesMut::new();
    godwit_net::framing(16).encode(b"abc".as_slice(), &mut stream)?;
    let mut lines = BTreeSet::from([
        format!("mesh id {}", genesis.mesh()),
        format!("header hash {}", block.header.hash()),
        format!("record id {}", record_id(&MESH, &block.records[0])?),
        format!("records root {}", records_root(&[1, 2, 3].map(|n| RecordId([n; 32])))),
        format!("validators hash {}", validators_hash(&[site(0), site(1)])),
        format!("precommit {}", hex(&precommit_bytes(&MESH, Height(7), 2, Hash([1; 32]), site(0)))),
        format!("snapshot chunk hash {}", chunk_hash(b"abc")),
        format!("manifest root {}", manifest.root()?),
        format!("manifest chunk size {}", godwit_protocol::handoff::manifest::CHUNK),
        format!("layer chunk size {}", godwit_layer::CHUNK),
        format!("tied award {}", hex(&godwit_protocol::encode(&tied)?)),
        format!("peer id {}", godwit_net::identity::peer_of(&site(0))?),
        format!("stream frame {}", hex(&stream)),
        format!("raw blocks {}", hex(&godwit_api::raw::join(&[vec![1], vec![2, 3]]))),
    ]);
    for (name, kind) in [("wal", godwit_ledger::wal::KIND), ("journal", godwit_config::storage::journal::KIND)] {
        let framing = Framing::new(kind, [7; 16]);
        lines.insert(format!("{name} file {} {}", hex(&framing.header()), hex(&framing.frame(b"abc")?)));
    }
    let chunk = Answer::Chunk(ChunkIndex { file: 1, chunk: 2 }, vec![5; 3].into());
    for answer in [Answer::Refused(Refused::NoSuchChunk), Answer::Manifest(vec![1, 0].into()), chunk] {
        let again = Answer::decode(answer.encode())? == answer;
        lines.insert(format!("pull answer {} decodes {again}", hex(&answer.encode())));
    }
    let protocols =
        [Protocol::Ledger, Protocol::Word, Protocol::Report, Protocol::Pull, Protocol::Pages, Protocol::Packet];
    lines.extend(protocols.iter().enumerate().map(|(index, one)| format!("stream {index} {}", one.name(&MESH))));
    Ok(lines)
}

fn tag<T: Tag>(name: &str) -> String {
    format!("attribute {name} {} critical {}", T::TAG, T::CRITICAL)
}

/// The attributes' tags, the mesh parameters, and the ids and stream names that came with rules 2.
pub fn rules_2() -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::from([
        tag::<version::Software>("Software"),
        tag::<version::Streams>("Streams"),
        tag::<version::RestoreHost>("RestoreHost"),
        tag::<version::SiteStatus>("SiteStatus"),
        tag::<vehicle::Coverage>("Coverage"),
        tag::<Home>("Home"),
        tag::<facts::SiteTraits>("SiteTraits"),
        tag::<facts::RoundTrips>("RoundTrips"),
        tag::<facts::Quote>("Quote"),
        tag::<facts::OfferFacts>("OfferFacts"),
        tag::<facts::Omissions>("Omissions"),
        tag::<facts::ImageVariants>("ImageVariants"),
        tag::<profile::Urgency>("Urgency"),
        tag::<profile::Instance>("Instance"),
        tag::<reliable::Fallback>("Fallback"),
        tag::<availability::Witnessed>("Witnessed"),
        tag::<application::Naming>("Naming"),
        tag::<application::AddedCapabilities>("AddedCapabilities"),
        tag::<cluster::ClusterNode>("ClusterNode"),
        tag::<cluster::PodHome>("PodHome"),
    ]);
    for Definition { key, default, least, most, names, .. } in DEFINITIONS {
        lines.insert(format!("parameter {key} default {default}"));
        lines.extend(names.is_empty().then(|| format!("parameter {key} from {least} to {most}")));
        lines.extend(names.iter().enumerate().map(|(index, name)| format!("parameter {key} value {index} {name}")));
    }
    for tenant in [json!(null), json!("acme")] {
        let home: Home = from_value(json!({ "site": site(0), "mandate": null, "tenant": tenant }))?;
        lines.insert(format!("profile id in tenant {tenant} {}", profile::profile_id(&home, "camera")));
    }
    let protocols = [Protocol::Command, Protocol::States, Protocol::Proposal, Protocol::Join, Protocol::Standby];
    lines.extend(protocols.iter().enumerate().map(|(index, one)| format!("stream {index} {}", one.name(&MESH))));
    Ok(lines)
}

/// As [`rules_2`], with the additions of rules 3.
pub fn rules_3() -> Result<BTreeSet<String>> {
    let mut lines = rules_2()?;
    lines.extend([
        tag::<constraints::Constraints>("Constraints"),
        tag::<constraints::HostBound>("HostBound"),
        tag::<group::GroupMember>("GroupMember"),
        tag::<reservation::Reservation>("Reservation"),
        tag::<neighbourhood::Summary>("Summary"),
        tag::<version::BoundedHistory>("BoundedHistory"),
    ]);
    let protocols = [Protocol::Endings, Protocol::Keep, Protocol::Summaries];
    lines.extend((5..).zip(protocols).map(|(index, one)| format!("stream {index} {}", one.name(&MESH))));
    Ok(lines)
}

/// As [`rules_3`], with the additions of rules 4.
pub fn rules_4() -> Result<BTreeSet<String>> {
    let mut lines = rules_3()?;
    lines.extend([
        tag::<actor::Actor>("Actor"),
        tag::<device::Portion>("Portion"),
        tag::<device::SiteDevices>("SiteDevices"),
        tag::<device::DeviceNeeds>("DeviceNeeds"),
        tag::<device::Hooked>("Hooked"),
        tag::<device::OfferedDevices>("OfferedDevices"),
        tag::<device::BidDevices>("BidDevices"),
        tag::<fleet::FleetSlot>("FleetSlot"),
        tag::<files::FileMove>("FileMove"),
        tag::<files::RestartOnDrain>("RestartOnDrain"),
        tag::<files::MayRestart>("MayRestart"),
        tag::<protection::ChosenPreCopy>("ChosenPreCopy"),
        tag::<abort::NeverYielded>("NeverYielded"),
        tag::<neighbourhood::PresentAddresses>("PresentAddresses"),
        tag::<client::EnrolledBy>("EnrolledBy"),
        tag::<client::ClientLabels>("ClientLabels"),
        tag::<quorum_recovery::LastRecovery>("LastRecovery"),
        tag::<register::ActedAt>("ActedAt"),
        tag::<seats::Candidacy>("Candidacy"),
        tag::<site::FileBytes>("FileBytes"),
        tag::<site::LinkRate>("LinkRate"),
        tag::<godwit_options::BackupSchedule>("BackupSchedule"),
        tag::<godwit_options::JobSchedule>("JobSchedule"),
        tag::<godwit_options::SleepAfter>("SleepAfter"),
    ]);
    let protocols = [Protocol::Clock, Protocol::Twin, Protocol::Volume, Protocol::News, Protocol::Probe];
    lines.extend((8..).zip(protocols).map(|(index, one)| format!("stream {index} {}", one.name(&MESH))));
    for slot in
        [json!({ "replica": 1 }), json!({ "replica": 2 }), json!({ "site": "São Brás" }), json!({ "client": site(0) })]
    {
        lines.insert(format!("member in slot {slot} {}", from_value::<fleet::Slot>(slot.clone())?.name("web")));
    }
    Ok(lines)
}

/// As [`rules_4`], with the additions of rules 5.
pub fn rules_5() -> Result<BTreeSet<String>> {
    let mut lines = rules_4()?;
    lines.extend([
        tag::<hosting::DefinedBy>("DefinedBy"),
        tag::<lan::LanAddress>("LanAddress"),
        tag::<early::Early>("Early"),
        tag::<early::ResumedEarly>("ResumedEarly"),
        tag::<returns::WantedBack>("WantedBack"),
        tag::<returns::Returning>("Returning"),
        tag::<godwit_options::RunTimeout>("RunTimeout"),
        tag::<godwit_options::BackupCalendar>("BackupCalendar"),
        tag::<machine::MachineTraits>("MachineTraits"),
        tag::<site::OfferedNeeds>("OfferedNeeds"),
    ]);
    Ok(lines)
}

/// The network's metrics after one event of each kind. A family without samples is not exported.
pub fn network_metrics() -> Result<String> {
    use Channel::*;
    use Refusal::*;
    let (metrics, mut registry, mut text) = (Metrics::default(), Default::default(), String::new());
    metrics.register(&mut registry);
    for channel in [Ledger, Word, Report, Pull, Packet, Record, Capacity] {
        metrics.receive(channel, 1);
        metrics.send(channel, 1);
        metrics.drop_frame(channel);
    }
    for refusal in [
        Stranger,
        TooManyConnections,
        WrongMesh,
        RoleChanging,
        TooManyStreams,
        BadFrame,
        Oversized,
        Malformed,
        Forged,
        NotMember,
        Replayed,
        Overload,
        NotItsOwn,
        TooOften,
        NotOffered,
        CorruptChunk,
        BadManifest,
        Flood,
    ] {
        metrics.refuse(refusal);
    }
    prometheus_client::encoding::text::encode(&mut text, &registry)?;
    Ok(text)
}

/// Commands with their aliases, and arguments with their names, variables, values and defaults.
pub fn commands(command: &clap::Command, parent: &str) -> BTreeSet<String> {
    let path = format!("{parent} {}", command.get_name()).trim().to_owned();
    let mut lines = BTreeSet::from([path.clone()]);
    lines.extend(command.get_all_aliases().map(|alias| format!("{path} alias {alias}")));
    let mut position = 0;
    for argument in command.get_arguments() {
        position += usize::from(argument.is_positional());
        let name = match (argument.get_long(), argument.get_short()) {
            (Some(long), _) => format!("--{long}"),
            (None, Some(short)) => format!("-{short}"),
            (None, None) => format!("#{position}"),
        };
        let action = argument.get_action();
        let mut facts = vec![if action.takes_values() { "value" } else { "switch" }.to_owned()];
        facts.extend(matches!(action, clap::ArgAction::Append).then(|| "repeats".to_owned()));
        facts.extend(argument.is_global_set().then(|| "global".to_owned()));
        facts.extend(argument.is_required_set().then(|| "required".to_owned()));
        facts.extend(argument.get_short().map(|short| format!("short -{short}")));
        facts.extend(argument.get_all_aliases().into_iter().flatten().map(|alias| format!("alias --{alias}")));
        facts.extend(argument.get_env().map(|variable| format!("env {}", variable.display())));
        facts.extend(argument.get_default_values().iter().map(|value| format!("default {}", value.display())));
        if action.takes_values() {
            facts.extend(argument.get_possible_values().iter().map(|value| format!("accepts {}", value.get_name())));
        }
        lines.extend(facts.iter().map(|fact| format!("{path} {name} {fact}")));
    }
    lines.extend(command.get_subcommands().flat_map(|inner| commands(inner, &path)));
    lines
}

/// The flags of `godwit-client`, with their variables and defaults. Its parser is private, so this reads its help.
pub fn client_commands(program: &Path) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for command in ["init", "run", "status", "offload", "join", "events", "accept-recovery"] {
        let help = artifacts::run(Command::new(program).env_clear().args([command, "-h"]))?;
        for option in help.split("\n      --").skip(1) {
            let text = option.split_whitespace().collect::<Vec<_>>().join(" ");
            let flag = format!("godwit-client {command} --{}", text.split(' ').next().unwrap_or_default());
            let fact = |start: &str| Some(format!("{flag} {start}{}", text.split_once(start)?.1.split_once(']')?.0));
            lines.extend(["default: ", "env: "].into_iter().filter_map(fact));
            lines.insert(flag);
        }
    }
    Ok(lines)
}

/// The path and JSON type of every field in a sequence of JSON values. A null has only its path.
pub fn fields(text: &str) -> Result<BTreeSet<String>> {
    let mut lines = BTreeSet::new();
    for value in serde_json::Deserializer::from_str(text).into_iter() {
        add_fields(&value?, "$", &mut lines);
    }
    Ok(lines)
}

fn add_fields(value: &Value, path: &str, lines: &mut BTreeSet<String>) {
    match value {
        Value::Null => {}
        Value::Bool(_) => drop(lines.insert(format!("{path} boolean"))),
        Value::Number(_) => drop(lines.insert(format!("{path} number"))),
        Value::String(_) => drop(lines.insert(format!("{path} string"))),
        Value::Array(items) => items.iter().for_each(|item| add_fields(item, &format!("{path}[]"), lines)),
        Value::Object(map) => map.iter().for_each(|(key, item)| add_fields(item, &format!("{path}.{key}"), lines)),
    }
    lines.insert(path.to_owned());
}
