//! Founding a mesh with `godwit init` and `godwit genesis create`, as operators do.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};

use crate::artifacts::run;
use crate::mesh::Mesh;
use crate::node::{Node, Place};
use crate::view::Members;
use crate::wait::LONG;

/// Of a site that shares its network with nobody.
const PORT: u16 = 4101;

/// What differs from the default in a test's mesh.
#[derive(Clone, Debug, Default)]
pub struct Settings(Vec<(String, String)>);

impl Settings {
    /// Quick gossip and retries, and a detailed log. A drain, `migrate` and a standby need no higher thresholds than the default.
    ///
    /// An overload must last an hour. A lab site measures its own cgroup of two cores, which a test's builds and clients fill for
    /// as long as the machine makes them take, and it would shed the container under test. Tests of `Settings::default()` shed.
    #[must_use]
    pub fn usual() -> Self {
        Self::default()
            .with("overload_ms", 3_600_000)
            .with("retry_ms", 2000)
            .with("gossip_ms", 1000)
            .with("log", "info,arc_malachitebft_core_consensus=warn,godwit=debug")
    }

    /// Thresholds of 100 %, and policies that act at once. Only for tests in which thresholds decide a bid: one for a client's
    /// movement, a policy or a service, or any bid of an earlier release. A busy site would decline those by chance.
    #[must_use]
    pub fn for_tests() -> Self {
        Self::usual()
            .with("cpu_threshold", 1000)
            .with("memory_threshold", 1000)
            .with("overload_ms", 500)
            .with("dwell_ms", 1000)
    }

    /// Settings with timeouts of a few seconds, for tests of what happens when a timeout expires.
    #[must_use]
    pub fn impatient() -> Self {
        Self::usual()
            .with("ready_timeout_ms", 4000)
            .with("receipt_timeout_ms", 4000)
            .with("yield_timeout_ms", 8000)
            .with("again_ms", 1000)
    }

    /// The defaults, but a container may move on at once. The thresholds are 100 %, because a benchmark fills its sites on
    /// purpose: they must not shed its container, nor drop its warm copy.
    #[must_use]
    pub fn for_bench() -> Self {
        Self::default()
            .with("cpu_threshold", 1000)
            .with("memory_threshold", 1000)
            .with("dwell_ms", 0)
            .with("retry_ms", 0)
    }

    /// With another setting, as `godwit config --example` names it.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl ToString) -> Self {
        self.0.retain(|(known, _)| known != key);
        self.0.push((key.to_owned(), value.to_string()));
        self
    }

    /// As flags of `godwit run`.
    #[must_use]
    pub fn flags(&self) -> Vec<String> {
        self.0.iter().flat_map(|(key, value)| ["--set".to_owned(), format!("{key}={value}")]).collect()
    }
}

/// Keys and configuration on each site, one genesis from their member lines, a copy of it on each.
///
/// # Errors
/// When a site refuses.
pub fn found(nodes: &[Node], settings: &Settings) -> Result<()> {
    found_with(nodes, &[], &[], settings)
}

/// As [`found`], with the lines of more members that are no nodes, and more options of `godwit genesis create`.
///
/// # Errors
/// When a site refuses.
pub fn found_with(nodes: &[Node], guests: &[String], options: &[&str], settings: &Settings) -> Result<()> {
    let members = nodes.iter().map(init).collect::<Result<Vec<_>>>()?;
    found_from(nodes, &[&members, guests].concat(), options, settings)
}

/// Founds a mesh under any rules, also those that `godwit genesis create` does not offer.
///
/// # Errors
/// When a site refuses.
pub fn found_at(nodes: &[Node], rules: u16, settings: &Settings) -> Result<()> {
    found_with(nodes, &[], &["--rules", "5"], settings)?;
    for node in nodes {
        let genesis = run(node.command("cat").arg(node.genesis()))?;
        ensure!(genesis.contains("\nrules = 5\n"), "the genesis names no rules: {genesis}");
        node.put(&node.genesis(), genesis.replace("\nrules = 5\n", &format!("\nrules = {rules}\n")).as_bytes())?;
    }
    Ok(())
}

/// Founds a mesh of these member lines, for nodes that have their keys.
pub(crate) fn found_from(nodes: &[Node], members: &[String], options: &[&str], settings: &Settings) -> Result<()> {
    let first = nodes.first().context("no nodes")?;
    let mut create = first.godwit()?;
    create.args(["genesis", "create", "--name", "test"]).args(options).args(members);
    let genesis = run(&mut create)?;
    ensure!(genesis.contains("members"), "godwit genesis create printed {genesis}");
    for node in nodes {
        node.put(&node.genesis(), genesis.as_bytes())?;
        node.run_with(settings.flags());
    }
    Ok(())
}

/// Keys and configuration for one more site of a mesh that was founded; its member line.
///
/// # Errors
/// When the site refuses.
pub fn join(mesh: &Mesh, node: &Node, role: &str, settings: &Settings) -> Result<String> {
    let line = init_as(node, Some(role))?;
    let founding = mesh.node(1).genesis();
    let genesis = std::fs::read(&founding).with_context(|| format!("read {founding}"))?;
    node.put(&node.genesis(), &genesis)?;
    node.run_with(settings.flags());
    Ok(line)
}

fn init(node: &Node) -> Result<String> {
    init_as(node, None)
}

/// Makes the site's key and configuration; its member line.
pub(crate) fn init_as(node: &Node, role: Option<&str>) -> Result<String> {
    let mut command = node.godwit()?;
    command.args(["--config", &node.config(), "init", "--name", &node.name]);
    command.args(role.iter().flat_map(|role| ["--role", role]));
    match node.place() {
        Place::Lab(site) => {
            command.args(["--address", &site.address(), "--network", "lab"]);
        }
        Place::Here(_) => {
            let (address, port) = match node.host() {
                Some(host) => (host.address, PORT),
                None => (Ipv4Addr::LOCALHOST, free_port()?),
            };
            command.args(["--address", &address.to_string(), "--network", "loopback"]);
            command.args(["--listen", &format!("/ip4/{address}/udp/{port}/quic-v1")]);
            command.args(["--listen", &format!("/ip4/{address}/tcp/{port}")]);
            command.args(["--key", &node.path("site.key"), "--data-dir", &node.data(), "--genesis", &node.genesis()]);
            node.run_with(vec![
                "--set".to_owned(),
                format!("api_socket={}", node.socket()),
                "--set".to_owned(),
                // No engine: whatever runs on this machine is not ours.
                format!("docker=unix://{}", node.path("no-engine.sock")),
                "--set".to_owned(),
                "mdns=false".to_owned(),
                // Nor is its /run, where a site may mount a tmpfs.
                "--set".to_owned(),
                "run_dir=/tmp/godwit-tests".to_owned(),
            ]);
        }
    }
    run(&mut command).map(|line| line.trim().to_owned())
}

/// A port that is free for UDP and TCP now, and that no earlier call has returned: its site may not have bound it yet.
pub(crate) fn free_port() -> Result<u16> {
    static GIVEN: Mutex<Vec<u16>> = Mutex::new(Vec::new());
    let mut given = GIVEN.lock().unwrap_or_else(PoisonError::into_inner);
    for _ in 0..100 {
        let udp = UdpSocket::bind(("127.0.0.1", 0)).context("bind a UDP port")?;
        let port = udp.local_addr().context("own address")?.port();
        // A site also uses the next port, for vehicles.
        if given.iter().all(|other| other.abs_diff(port) > 1) && TcpListener::bind(("127.0.0.1", port)).is_ok() {
            given.push(port);
            return Ok(port);
        }
    }
    anyhow::bail!("no port is free for both UDP and TCP")
}

/// Brings what an operator has printed to another one's site; the file there.
///
/// # Errors
/// When it cannot be written.
pub fn carry(petition: &str, to: &Node) -> Result<String> {
    let file = to.path("petition.json");
    to.put(&file, petition.as_bytes())?;
    Ok(file)
}

/// A change of the membership: the record that a mesh without containers has to decide about.
#[derive(Clone, Debug)]
pub struct Change {
    /// What `godwit member` is told.
    verb: Vec<String>,
    /// The proposal with its approvals, as the last of the operators printed it.
    petition: String,
}

impl Change {
    /// By what is said behind `godwit member`.
    #[must_use]
    pub fn of(verb: &[&str]) -> Self {
        Self { verb: verb.iter().map(ToString::to_string).collect(), petition: String::new() }
    }

    /// Admits a new observer of this name.
    ///
    /// # Errors
    /// When its key cannot be made.
    pub fn admit(dir: &Path, name: &str) -> Result<Self> {
        let node = Node::here(name, &dir.join(name))?;
        let mut command = node.godwit()?;
        command.args([
            "--config",
            &node.config(),
            "init",
            "--name",
            name,
            "--role",
            "observer",
            "--address",
            "127.0.0.1",
        ]);
        Ok(Self::of(&["admit", run(&mut command)?.trim()]))
    }

    /// Who or what it is about: of an admission the member's line, as `godwit init` printed it.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.verb.last().map_or("", String::as_str)
    }

    /// Proposed by the first of these validators, and approved by as many as it takes.
    ///
    /// # Errors
    /// When one refuses.
    pub fn approved(mut self, validators: &[Node]) -> Result<Self> {
        let first = validators.first().context("no validators")?;
        let verb: Vec<&str> =
            ["member"].into_iter().chain(self.verb.iter().map(String::as_str)).chain(["--print"]).collect();
        self.petition = first.say(&verb)?;
        let members: Members = first.ask(&["member", "list"])?;
        for node in validators.iter().take(members.approvals_needed) {
            let file = carry(&self.petition, node)?;
            self.petition = node.say(&["member", "approve", &file])?;
        }
        Ok(self)
    }

    /// Says it in the ledger, whoever is there to decide.
    ///
    /// # Errors
    /// When the site refuses it.
    pub fn submit(&self, node: &Node) -> Result<()> {
        let file = carry(&self.petition, node)?;
        node.say(&["member", "submit", "--force", &file]).map(drop)
    }

    /// All of that, until `nodes` have it in their ledger.
    ///
    /// # Errors
    /// When it is refused or does not come into force.
    pub fn commit(self, mesh: &Mesh, nodes: &[Node]) -> Result<()> {
        let first = nodes.first().context("no nodes")?;
        let before = first.ask::<Members>(&["member", "list"])?.epoch;
        self.approved(nodes)?.submit(first)?;
        mesh.until("the change is in force", LONG, |_| {
            for node in nodes {
                let members: Members = node.ask(&["member", "list"])?;
                ensure!(members.epoch > before, "{} is at epoch {}", node.name, members.epoch);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_sites_get_the_same_or_neighbouring_ports() {
        let mut ports: Vec<u16> = (0..500).map(|_| free_port().unwrap()).collect();
        ports.sort_unstable();
        assert!(ports.windows(2).all(|pair| pair[1] - pair[0] > 1));
    }
}
