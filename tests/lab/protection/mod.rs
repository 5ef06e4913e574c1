//! A container that `ps` calls protected comes back, from the newest state that any site holds.

mod first_copies;
mod idle;
mod leases;
mod reboots;
mod recovery;
mod revisions;
mod standbys;

use anyhow::{Result, ensure};
use godwit_tests::genesis::Settings;
use godwit_tests::lab::OWN_DISKS;
use godwit_tests::mesh::Load;
use godwit_tests::wait::LONG;
use godwit_tests::workload::Memory;
use godwit_tests::{Mesh, Node, Workload};

const NAME: &str = "counter";

/// A checkpoint interval in which no second checkpoint falls due, so that later writes exist only at the owner.
const RARELY: &str = "1h";

/// The value that the workload acknowledges before its first checkpoint, and the one after it.
const COPIED: u64 = 7;
const UNCOPIED: u64 = 8;

/// A workload at `s1` whose standby has a complete copy.
struct Scene<'a> {
    mesh: &'a Mesh,
    name: &'static str,
    address: String,
    owner: &'a Node,
    standby: &'a Node,
    /// A bystander that stays up.
    witness: &'a Node,
    /// The workload, reached through the witness.
    workload: Workload,
    /// A state that every checkpoint contains.
    copied: Memory,
}

impl<'a> Scene<'a> {
    fn new(mesh: &'a Mesh, load: &Load, checkpoint_every: &str) -> Result<Self> {
        Self::with_option(mesh, load, checkpoint_every, "resume")
    }

    fn with_option(mesh: &'a Mesh, load: &Load, checkpoint_every: &str, on_site_loss: &str) -> Result<Self> {
        let (owner, name) = (mesh.node(1), load.name);
        let (container, workload) = mesh.deploy(owner, owner, load)?;
        workload.acknowledge(COPIED)?;
        let copied = workload.remember()?;
        owner.say(&["update", name, "--on-site-loss", on_site_loss, "--checkpoint-every", checkpoint_every])?;
        let standby = mesh.standby(owner, name)?;
        let witness = mesh.bystander(&[owner, standby]);
        let workload = Workload::at(witness.site(), &container.address)?;
        mesh.until("the workload answers through the witness", LONG, |_| workload.count())?;
        Ok(Self { mesh, name, address: container.address, owner, standby, witness, workload, copied })
    }

    /// Has the workload acknowledge [`UNCOPIED`], and returns its state.
    fn write(&self) -> Result<Memory> {
        self.workload.acknowledge(UNCOPIED)?;
        self.workload.remember()
    }

    /// The first site that is neither owner, standby nor witness.
    fn fourth(&self) -> &'a Node {
        self.mesh.bystander(&[self.owner, self.standby, self.witness])
    }

    fn answers(&self) -> Result<()> {
        self.mesh.until("the workload answers", LONG, |_| self.workload.count()).map(drop)
    }

    /// Waits for the workload's first answer, and checks that it is the same process, with this state or a later one.
    fn continues_from(&self, state: &Memory) -> Result<()> {
        self.answers()?;
        self.workload.check(state).map_err(|why| self.mesh.explained(why))
    }

    /// Waits until the witness sees the container at this site.
    fn belongs_to(&self, site: &Node) -> Result<()> {
        self.mesh.until("the container has the expected owner", LONG, |_| {
            let container = self.witness.container(self.name)?;
            ensure!(container.owner_name == site.name, "not {}: {container:?}", site.name);
            Ok(())
        })
    }
}

fn small() -> Load {
    Load::new(NAME, 4)
}

fn runc_settings() -> Settings {
    Settings::usual().with("engine", "runc")
}

/// Bidding lasts until the preferred target has answered, also over a thin or an indirect link.
fn long_timeout_settings() -> Settings {
    runc_settings().with("offer_window_ms", 8000).with("ready_timeout_ms", 600_000)
}

fn runc_mesh(sites: usize) -> Result<Mesh> {
    Mesh::in_lab(sites, &[&["--no-engine"][..], &OWN_DISKS[..]].concat(), &runc_settings())
}

fn docker_mesh() -> Result<Mesh> {
    Mesh::in_lab(4, &OWN_DISKS, &Settings::usual())
}
