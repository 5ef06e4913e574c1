//! A member without engine and ledger, which signs and sends its own registrations.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::view::Members;
use crate::wait::LONG;
use crate::{Mesh, Node};
use anyhow::{Context, Result};
use ed25519_dalek::SigningKey;
use godwit_ledger::record::{Record, VerifiedRecord};
use godwit_net::{Endpoint, MemberInfo, MemberSet, NetConfig};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Image, Kind, Mode, Profile};
use godwit_protocol::record::membership::{Member, Role};
use godwit_protocol::record::register::Register;
use godwit_protocol::{
    Address, Bytes, ContainerId, Hash, ImageId, MeshId, Message, MilliCpu, Millis, Signed, SiteId, Time,
};
use tokio::runtime::Runtime;

/// Connects to the members, and ignores what they send. Needs a Tokio runtime.
pub fn connect(key: &SigningKey, mesh: MeshId, members: &MemberSet) -> Result<Endpoint> {
    let listen = vec!["/ip4/127.0.0.1/tcp/0".parse().context("an address")?];
    let config =
        NetConfig { key: key.clone(), mesh, listen, peers: Vec::new(), mdns: false, reach: Default::default() };
    let (net, mut heard) = Endpoint::start(config)?;
    net.admit(members.clone());
    tokio::spawn(async move { while heard.recv().await.is_some() {} });
    Ok(net)
}

/// The line of the genesis for a member with this key.
pub fn member_line(key: &SigningKey) -> Result<String> {
    let (site, name) = (key.verifying_key().into(), Text::clipped("guest"));
    Ok(serde_json::to_string(&Member { site, role: Role::Member, name, addresses: List::default() })?)
}

/// Connects, and waits for the connection to the mesh's first site, whose id it returns too.
pub fn join(runtime: &Runtime, mesh: &Mesh, key: &SigningKey) -> Result<(Endpoint, SiteId)> {
    let node = mesh.node(1);
    let members = mesh.until("the site answers", LONG, |_| members(node))?;
    let id = mesh_id(node)?;
    let (net, site) = (runtime.block_on(async { connect(key, id, &members) })?, node.status()?.site.parse()?);
    mesh.until("the guest is connected", LONG, |_| net.is_connected(&site).then_some(()).context("not yet"))?;
    Ok((net, site))
}

/// The signed registration of the member's `n`th container.
pub fn registration(key: &SigningKey, mesh: MeshId, n: u16, name: &str) -> Result<VerifiedRecord> {
    let [high, low] = n.to_be_bytes();
    let mut container = ContainerId([0xc0; 16]);
    (container.0[0], container.0[1]) = (low, high);
    let register = Register {
        container,
        name: Text::clipped(name),
        image: Image { id: ImageId([9; 32]), reference: Text::clipped("none:1") },
        profile: Profile {
            cpu: MilliCpu(100),
            memory: Bytes(1 << 20),
            gpu: 0,
            kind: Kind::Stateless,
            mode: Mode::Restart,
            max_delay_ms: Millis(100),
            max_downtime_ms: Millis(0),
            max_dependency_ms: Millis(0),
        },
        address: Address([10, 77, high + 1, low].into()),
        clients: List::default(),
    };
    let now = SystemTime::now().duration_since(UNIX_EPOCH).context("a clock before 1970")?;
    let expires = Time(u64::try_from(now.as_millis()).context("a time")?).after(Millis(540_000));
    let record = Record { sequence: u64::from(n) + 1, expires, message: Message::Register(register) };
    Ok(Signed::sign(&mesh, key, record)?)
}

/// The id of a running site's mesh.
pub fn mesh_id(node: &Node) -> Result<MeshId> {
    let status: serde_json::Value = node.ask(&["status"])?;
    Ok(status["mesh"].as_str().context("no mesh id")?.parse()?)
}

/// The key that `godwit init` has made for a site on this machine.
pub fn key_of(node: &Node) -> Result<SigningKey> {
    let secret: Hash = std::fs::read_to_string(node.path("site.key"))?.trim().parse()?;
    Ok(SigningKey::from_bytes(&secret.0))
}

/// The members of a node's mesh, for [`connect`].
pub fn members(node: &Node) -> Result<MemberSet> {
    let members: Members = node.ask(&["member", "list"])?;
    let info = |member: &crate::view::MemberLine| -> Result<_> {
        let addresses = member.addresses.iter().map(|address| address.parse().context("an address"));
        let role = if member.role == "validator" { Role::Validator } else { Role::Member };
        Ok((member.site.parse()?, MemberInfo { role, addresses: addresses.collect::<Result<_>>()? }))
    };
    members.members.iter().map(info).collect()
}
