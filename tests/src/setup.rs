//! Builds a mesh with `godwit up`, `invite` and `join`. The test, not a service, runs each site.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::artifacts::run;
use crate::genesis::{Settings, free_port};
use crate::lab::Lab;
use crate::mesh::Mesh;
use crate::node::{Node, Place};
use crate::wait::LONG;

/// `godwit up` or `join` with these arguments, which only writes the site's files.
///
/// # Errors
/// When no port is free.
pub fn command(node: &Node, arguments: &[&str], settings: &Settings) -> Result<Command> {
    let mut command = node.godwit()?;
    command.args(["--config", &node.config()]).args(arguments).args(["--no-start", "--name", &node.name]);
    let settings = match node.place() {
        Place::Lab(site) => {
            command.args(["--address", &site.address(), "--network", "lab"]);
            settings.clone()
        }
        Place::Here(_) => {
            let listen = format!("/ip4/127.0.0.1/udp/{}/quic-v1", free_port()?);
            command.args(["--no-fix", "--address", "127.0.0.1", "--listen", &listen, "--api-listen", "127.0.0.1:0"]);
            apart(node, settings)
        }
    };
    command.args(settings.flags());
    Ok(command)
}

/// The settings for a site on this machine, whose engine, network and /run are not the test's.
#[must_use]
pub fn apart(node: &Node, settings: &Settings) -> Settings {
    (settings.clone().with("docker", format!("unix://{}", node.path("no-engine.sock"))))
        .with("mdns", false)
        .with("run_dir", "/tmp/godwit-tests")
        .with("api_socket", node.socket())
        .with("data_dir", node.data())
}

/// A new invitation's token.
///
/// # Errors
/// When the site refuses.
pub fn invite(at: &Node, options: &[&str]) -> Result<String> {
    let invited: Value = at.ask(&[&["invite"], options].concat())?;
    Ok(invited["token"].as_str().context("no token")?.to_owned())
}

impl Mesh {
    /// A mesh of one.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn up(node: Node, settings: &Settings) -> Result<Self> {
        run(&mut command(&node, &["up"], settings)?)?;
        let mut mesh = Self { nodes: Vec::new() };
        mesh.add(node).map(|()| mesh)
    }

    /// A lab in which the others have joined the first site, and the mesh has given them their seats in that order.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn joined_in_lab(options: &[&str], settings: &[Settings]) -> Result<Self> {
        let lab = Lab::up(settings.len(), options)?;
        let mut mesh = Self::up(Node::in_lab(&lab.site(1)), &settings[0])?;
        for (number, settings) in (2..).zip(&settings[1..]) {
            mesh.join(Node::in_lab(&lab.site(number)), &[], settings)?;
            mesh.has_validators(if number < 3 { 1 } else { number.min(4) })?;
        }
        Ok(mesh)
    }

    /// Waits until all sites agree on this number of validators.
    ///
    /// # Errors
    /// When they do not.
    pub fn has_validators(&self, count: usize) -> Result<()> {
        self.until(&format!("{count} site(s) validate"), LONG, |mesh| {
            let validators = mesh.agree(&mesh.nodes)?.validators;
            ensure!(validators as usize == count, "{validators} do");
            Ok(())
        })
    }

    /// Adds a site by an invitation of the first.
    ///
    /// # Errors
    /// Whatever fails first.
    pub fn join(&mut self, node: Node, options: &[&str], settings: &Settings) -> Result<()> {
        let token = invite(self.node(1), &[])?;
        run(&mut command(&node, &[&["join", &token], options].concat(), settings)?)
            .map_err(|why| self.explained(why))?;
        self.add(node)
    }

    /// Agrees that one site's operator hosts the containers of another's, with their memory and an ample budget. Both sites must
    /// have their operator's key.
    ///
    /// # Errors
    /// When one of them refuses.
    pub fn hosts(&self, host: usize, guest: usize) -> Result<()> {
        let (host, guest) = (self.node(host), self.node(guest));
        self.until("each site knows the other's operator", LONG, |_| {
            let partners =
                |node: &Node| Ok::<_, anyhow::Error>(node.ask::<Value>(&["hosting", "list"])?["partners"].take());
            ensure!(partners(host)?[0].is_object() && partners(guest)?[0].is_object(), "one does not");
            Ok(())
        })?;
        let budget = ["--containers", "99", "--cpus", "99", "--memory", "99g", "--with-memory"];
        host.say(&[&["hosting", "allow", &guest.name], &budget[..]].concat())?;
        guest.say(&["hosting", "use", &host.name, "--with-memory"]).map(drop)
    }

    /// Starts a site that has its files, and waits until all sites agree.
    ///
    /// # Errors
    /// When they do not.
    pub fn add(&mut self, node: Node) -> Result<()> {
        node.start()?;
        self.nodes.push(node);
        self.until("all sites see each other and agree", LONG, |mesh| mesh.agree(&mesh.nodes)).map(drop)
    }
}
