//! A mesh of nodes: creates and starts it, waits for agreement, and queries all of its sites.

use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, ensure};

use crate::crowd::Crowd;
use crate::events::Events;
use crate::genesis::{self, Settings};
use crate::inspect;
use crate::lab::Lab;
use crate::node::{Node, Place};
use crate::view::{Container, Offer, Offered, Status};
use crate::wait::{BULK, LONG, until};
use crate::workload::{self, ECHO_PORT, IMAGE, Workload};

/// The kernel charges a container about 6 KiB for an idle connection.
const CONNECTIONS_PER_MB: u64 = 128;

/// Nodes that know each other.
pub struct Mesh {
    /// In the order of their founding.
    pub nodes: Vec<Node>,
}

/// A workload to deploy.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// Its name.
    pub name: &'static str,
    /// What it holds, in MiB.
    pub memory_mb: u64,
    /// How much of that is memory as processes share it, in MiB.
    pub shared_mb: u64,
    /// What it writes of that each second, in MiB.
    pub dirty_mb_s: u64,
    /// What its writable layer holds from the start, in MiB.
    pub layer_mb: u64,
    /// The size of a file in its layer that gets ten synced writes of 4 KiB a second, in MiB.
    pub database_mb: u64,
    /// The number of small files in its layer, which never change.
    pub files: u64,
    /// The number of clients that its [echo service](ECHO_PORT) has room for.
    pub connections: u64,
    /// What it has written to its output before it serves, in MiB.
    pub log_mb: u64,
    /// Whether it takes no notice of SIGTERM.
    pub deaf: bool,
    /// Whether a write changes only one word of its page.
    pub sparse: bool,
    /// Its share of the processors, in thousandths of one.
    pub cpu_m: u64,
    /// More options of `godwit deploy`.
    pub options: Vec<String>,
}

impl Load {
    /// A workload that holds this much memory, a quarter of it shared.
    #[must_use]
    pub fn new(name: &'static str, memory_mb: u64) -> Self {
        Self { name, memory_mb, shared_mb: memory_mb / 4, cpu_m: 200, ..Self::default() }
    }

    /// The time limit for writing or moving its files.
    #[must_use]
    pub const fn time_limit(&self) -> Duration {
        if self.database_mb > 0 || self.files > 0 { BULK } else { LONG }
    }

    /// With another option of `godwit deploy`.
    #[must_use]
    pub fn with(mut self, option: &str, value: &str) -> Self {
        self.options.extend([option.to_owned(), value.to_owned()]);
        self
    }
}

impl Mesh {
    /// A mesh of all sites of a new lab of `sites` sites: up, founded, running and agreeing.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn in_lab(sites: usize, options: &[&str], settings: &Settings) -> Result<Self> {
        let lab = Lab::up(sites, options)?;
        let nodes = (1..=sites).map(|number| Node::in_lab(&lab.site(number))).collect();
        Self::found(nodes, settings)
    }

    /// As [`Self::in_lab`], and s2 verifies every checkpoint. A move there and back then tests both ways of restoring.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn with_verifier(sites: usize, settings: &Settings) -> Result<Self> {
        let lab = Lab::up(sites, &[])?;
        let nodes: Vec<_> = (1..=sites).map(|number| Node::in_lab(&lab.site(number))).collect();
        nodes[1].run_with(Settings::default().with("verify_checkpoints", "all").flags());
        Self::found(nodes, settings)
    }

    /// As [`Self::in_lab`], and the sites of the numbers in `lacking` have no userfaultfd.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn without_userfaultfd(sites: usize, lacking: &[usize], options: &[&str], settings: &Settings) -> Result<Self> {
        let lab = Lab::up(sites, options)?;
        lacking.iter().try_for_each(|number| lab.site(*number).refuse_userfaultfd())?;
        Self::found((1..=sites).map(|number| Node::in_lab(&lab.site(number))).collect(), settings)
    }

    /// Founds the mesh of these nodes, starts them and waits until they agree.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn found(nodes: Vec<Node>, settings: &Settings) -> Result<Self> {
        genesis::found(&nodes, settings)?;
        let mesh = Self { nodes };
        for node in &mesh.nodes {
            node.start()?;
        }
        mesh.until("all sites see each other and agree", LONG, |mesh| mesh.agree(&mesh.nodes))?;
        Ok(mesh)
    }

    /// A node, by its number from 1.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        &self.nodes[number - 1]
    }

    /// The node of this name.
    ///
    /// # Errors
    /// When there is none.
    pub fn named(&self, name: &str) -> Result<&Node> {
        self.nodes.iter().find(|node| node.name == name).with_context(|| format!("no node {name}"))
    }

    /// The nodes without this one.
    #[must_use]
    pub fn others(&self, than: &Node) -> Vec<Node> {
        self.nodes.iter().filter(|node| node.name != than.name).cloned().collect()
    }

    /// Whether these nodes are connected to each other and hold the same state at the same height.
    ///
    /// # Errors
    /// What they do not agree in.
    pub fn agree(&self, nodes: &[Node]) -> Result<Status> {
        let all = nodes.iter().map(Node::status).collect::<Result<Vec<_>>>()?;
        let first = all.first().context("no nodes")?.clone();
        for status in &all {
            ensure!(
                (status.height, &status.state_root) == (first.height, &first.state_root),
                "{} is at {} with {}, {} at {} with {}",
                first.name,
                first.height,
                first.state_root,
                status.name,
                status.height,
                status.state_root
            );
            ensure!(status.peers as usize >= nodes.len() - 1, "{} sees {} peers", status.name, status.peers);
        }
        Ok(first)
    }

    /// Waits for a condition of the mesh; if it does not come true, the error shows what the sites last logged.
    ///
    /// # Errors
    /// When it has not come true after `limit`, or a container has run at two sites at once, now or before.
    pub fn until<T>(&self, what: &str, limit: Duration, mut poll: impl FnMut(&Self) -> Result<T>) -> Result<T> {
        let came = until(what, limit, || poll(self));
        self.one_at_a_time().and(came).map_err(|why| self.explained(why))
    }

    /// Whether no container of the lab has ever run at two sites at once.
    fn one_at_a_time(&self) -> Result<()> {
        let lab = self.nodes.iter().find_map(|node| match node.place() {
            Place::Lab(site) => Some(site.lab()),
            Place::Here(_) => None,
        });
        let Some(twins) = lab.and_then(Lab::twins) else { return Ok(()) };
        // Who has the validators reclaim a container says that the site is gone which has it. If it is not, both run.
        let is_reclaimed = |offer: &Offer| offer.ended.as_ref().is_some_and(|why| why.contains("possible loss"));
        let reclaimed = |node: &Node| node.offers().is_ok_and(|offers| offers.iter().any(is_reclaimed));
        ensure!(self.nodes.iter().any(reclaimed), "{twins}");
        Ok(())
    }

    /// The same error, and after it what the sites say. First comes the reason: who shows a long text cuts its middle.
    #[must_use]
    pub fn explained(&self, why: Error) -> Error {
        anyhow!("{why:#}\n{}", self.explain())
    }

    /// The end of every log and the timelines of the latest offers.
    #[must_use]
    pub fn explain(&self) -> String {
        let mut text = String::from("what the sites say:\n");
        for node in &self.nodes {
            text += &node.tail();
            if let Err(error) = node.is_alive() {
                text += &format!("{error:#}\n");
            }
        }
        let latest = self.nodes.iter().find_map(|node| node.offers().ok().map(|offers| (node, offers)));
        for (node, offer) in latest.iter().flat_map(|(node, offers)| offers.iter().take(2).map(move |o| (node, o))) {
            text += &node.show(&["timeline", &offer.offer]).unwrap_or_else(|error| format!("{error:#}\n"));
        }
        text
    }

    /// Makes the workload's image known to the engine of `node` and deploys it there; answers once it does.
    ///
    /// # Errors
    /// When it is not deployed, or does not answer.
    pub fn deploy(&self, node: &Node, gateway: &Node, load: &Load) -> Result<(Container, Workload)> {
        workload::load_image(node.site())?;
        let (memory, shared) = (load.memory_mb.to_string(), load.shared_mb.to_string());
        // Room for the program, its stacks and its file besides what it holds on purpose.
        let limit = format!("{}m", load.memory_mb + 32 + load.connections / CONNECTIONS_PER_MB);
        let cpus = format!("{}.{:03}", load.cpu_m / 1000, load.cpu_m % 1000);
        let mut arguments =
            vec!["deploy", IMAGE, "--name", load.name, "--cpus", &cpus, "--memory", &limit, "--no-wait"];
        arguments.extend(load.options.iter().map(String::as_str));
        let (ulimit, echo_port) = (Crowd::ulimit(load.connections), ECHO_PORT.to_string());
        if load.connections > 0 {
            arguments.extend(["--ulimit", &ulimit]);
        }
        let (dirty, layer, log) = (load.dirty_mb_s.to_string(), load.layer_mb.to_string(), load.log_mb.to_string());
        arguments.extend(["--", "--memory-mb", &memory, "--shared-mb", &shared, "--dirty-mb-per-s", &dirty]);
        arguments.extend(["--layer-mb", &layer, "--log-mb", &log]);
        let (database, files) = (load.database_mb.to_string(), load.files.to_string());
        arguments.extend(["--database-mb", &database, "--files", &files]);
        if load.connections > 0 {
            arguments.extend(["--echo-port", &echo_port]);
        }
        arguments.extend(load.deaf.then_some("--deaf"));
        arguments.extend(load.sparse.then_some("--sparse"));
        node.say(&arguments).map_err(|why| self.explained(why))?;
        let container = self.until("the deployed container is in the ledger", LONG, |_| node.container(load.name))?;
        let workload = Workload::at(gateway.site(), &container.address)?;
        self.until("the workload answers", load.time_limit(), |_| workload.count())?;
        Ok((container, workload))
    }

    /// Asks for a move as an operator; the offer, once it is in the ledger.
    ///
    /// # Errors
    /// When there is no offer.
    pub fn offer(&self, from: &Node, container: &str, prefer: Option<&str>) -> Result<Offer> {
        let (path, request) = (format!("/v1/containers/{container}/migrate"), serde_json::json!({ "prefer": prefer }));
        // Not while an earlier handoff of it is being closed.
        let offered: Offered = self.until("the container can be offered", LONG, |_| {
            Ok(serde_json::from_value(from.post(&path, &request.to_string())?)?)
        })?;
        self.until("the offer is in the ledger", LONG, |_| from.offer(&offered.offer))
    }

    /// As [`Mesh::offer`], to the end of the handoff.
    ///
    /// # Errors
    /// When there is no offer, or it does not end.
    pub fn migrate(&self, from: &Node, container: &str, prefer: Option<&str>) -> Result<Offer> {
        let offer = self.offer(from, container, prefer)?;
        self.ended(from, &offer.offer)
    }

    /// Hands a container over from one site to another.
    ///
    /// # Errors
    /// When it does not go there.
    pub fn moves(&self, container: &str, from: &str, to: &str) -> Result<Offer> {
        let offer = self.migrate(self.named(from)?, container, Some(to))?;
        let went = offer.state == "done" && offer.winner_name.as_deref() == Some(to);
        ensure!(went, "{container} did not go from {from} to {to}: {offer:?}\n{}", self.explain());
        Ok(offer)
    }

    /// As [`Mesh::moves`], until the source has deleted its copy. Before that it would decline the container's return.
    ///
    /// # Errors
    /// When it does not go there.
    pub fn moves_and_settles(&self, container: &str, from: &str, to: &str) -> Result<()> {
        let (offer, source) = (self.moves(container, from, to)?, self.named(from)?);
        let settled = format!("offer={} container={} outcome=Settled", &offer.offer[..8], &offer.container[..8]);
        self.until("the source has settled the handoff", LONG, |_| {
            ensure!(source.logged(&settled)? > 0, "it has not logged the end");
            Ok(())
        })
    }

    /// Waits until an offer has ended, one way or the other.
    ///
    /// # Errors
    /// When it has not.
    pub fn ended(&self, node: &Node, offer: &str) -> Result<Offer> {
        self.ended_within(node, offer, LONG)
    }

    /// As [`Mesh::ended`], with another time limit.
    ///
    /// # Errors
    /// When it has not ended by then.
    pub fn ended_within(&self, node: &Node, offer: &str, limit: Duration) -> Result<Offer> {
        self.until("the offer ends", limit, |_| {
            let offer = node.offer(offer)?;
            ensure!(offer.is_over(), "{offer:?}");
            Ok(offer)
        })
    }

    /// Waits for the first offer of this container that `node` knows of, and its end.
    ///
    /// # Errors
    /// When there is none, or it does not end.
    pub fn handed_over(&self, node: &Node, container: &str) -> Result<Offer> {
        let offer = self.until("an offer of the container", LONG, |_| {
            node.offers()?.into_iter().find(|offer| offer.container == container).context("no offer")
        })?;
        self.ended(node, &offer.offer)
    }

    /// What must hold whenever all is quiet: the sites agree, exactly one copy runs, at the site that the ledger names,
    /// and nothing is left behind anywhere.
    ///
    /// # Errors
    /// What does not hold.
    pub fn one_copy(&self, container: &str) -> Result<Container> {
        self.until("one copy runs where the ledger says, and nothing else is left", LONG, |mesh| {
            mesh.agree(&mesh.nodes)?;
            let views = mesh.nodes.iter().map(|node| node.container(container)).collect::<Result<Vec<_>>>()?;
            let first = views[0].clone();
            ensure!(views.iter().all(|view| view.owner == first.owner && view.offer.is_none()), "owners: {views:?}");
            inspect::quiet(&mesh.nodes, &first.owner_name)?;
            Ok(first)
        })
    }

    /// What happens at a node from now on.
    ///
    /// # Errors
    /// When it cannot be followed.
    pub fn events(&self, node: &Node) -> Result<Events> {
        Events::follow(node)
    }
}
