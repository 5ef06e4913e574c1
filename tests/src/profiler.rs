//! The example service `deploy/examples/profiler` in the lab, and its simulated driver in a vehicle.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

use crate::artifacts::{self, run};
use crate::vehicle::Vehicle;
use crate::wait::{LONG, until};
use crate::{Mesh, Node};

const PORT: u16 = 7000;

/// A deployed profiling service.
pub struct Profiler {
    /// Its address in the mesh, for TCP and UDP.
    pub address: SocketAddr,
    program: PathBuf,
    /// The site from which the test queries it.
    node: Node,
}

/// A driver's counts, at the service or in the vehicle.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
pub struct Counts {
    /// Samples over TCP.
    pub samples: u64,
    /// Beacons over UDP.
    pub beacons: u64,
}

/// `profiler drive`: one TCP connection and one UDP flow, with every answer checked against the driver's own model.
pub struct Driver {
    child: Child,
    reports: BufReader<ChildStdout>,
}

impl Profiler {
    /// Builds the image and deploys it at `s1`, with more options of `godwit deploy`.
    ///
    /// # Errors
    /// When it does not build or answer.
    pub fn deploy(mesh: &Mesh, name: &str, options: &[&str]) -> Result<Self> {
        let (node, target) = (mesh.node(1), artifacts::target()?);
        let image = node.site().lab().logs().join("profiler.tar");
        let script = artifacts::root().join("deploy/examples/profiler/image.sh");
        run(Command::new(script).arg(&image).env("CARGO_TARGET_DIR", &target))?;
        run(node.command("docker").args(["load", "--quiet"]).stdin(File::open(&image)?))?;
        let deploy = ["deploy", "godwit-profiler:latest", "--name", name, "--cpus", "0.2", "--memory", "32m"];
        node.say(&[&deploy[..], options].concat())?;
        let container = until("the profiler is in the ledger", LONG, || node.container(name))?;
        let profiler = Self {
            address: SocketAddr::new(container.address.parse()?, PORT),
            program: target.join(format!("{}-unknown-linux-gnu/release/profiler", std::env::consts::ARCH)),
            node: node.clone(),
        };
        until("the profiler answers", LONG, || profiler.counts("nobody"))?;
        Ok(profiler)
    }

    /// The service's counts for a driver. The request comes from a site, so it does not depend on a vehicle's link.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn counts(&self, driver: &str) -> Result<Counts> {
        let ask = format!("exec 3<>/dev/tcp/{}/{PORT}; echo profile {driver} >&3; head -n 1 <&3", self.address.ip());
        let said = run(self.node.command("timeout").args(["5", "bash", "-ec", &ask]))?;
        serde_json::from_str(&said).with_context(|| format!("the profiler answered {said}"))
    }

    /// Starts a new driver in the vehicle, and waits for its first answers.
    ///
    /// # Errors
    /// When it gets none.
    pub fn drive(&self, vehicle: &Vehicle, driver: &str) -> Result<Driver> {
        let mut command = vehicle.command(&self.program);
        command.args(["drive", &self.address.to_string(), driver]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let reports = BufReader::new(child.stdout.take().context("no stdout")?);
        let mut driver = Driver { child, reports };
        driver.goes_on()?;
        Ok(driver)
    }
}

impl Driver {
    /// Waits until both the connection and the UDP flow have carried more, and returns the counts.
    ///
    /// # Errors
    /// When one of them stalls, the connection is broken, or the service's model differs from the driver's.
    pub fn goes_on(&mut self) -> Result<Counts> {
        let before = self.report()?;
        // An answer may have been on its way already. The inner result ends the wait at once.
        until("the TCP connection and the UDP flow go on", LONG, || match self.report() {
            Ok(now) => {
                let has_grown = now.samples > before.samples + 1 && now.beacons > before.beacons + 1;
                ensure!(has_grown, "{before:?}, then {now:?}");
                Ok(Ok(now))
            }
            Err(failure) => Ok(Err(failure)),
        })?
    }

    /// The driver's present counts.
    ///
    /// # Errors
    /// When it has failed.
    pub fn report(&mut self) -> Result<Counts> {
        // A driver that has ended says why below.
        let _ = self.child.stdin.as_mut().context("no stdin")?.write_all(b"\n");
        let mut line = String::new();
        if self.reports.read_line(&mut line)? == 0 {
            let said = self.child.stderr.take().map(std::io::read_to_string).transpose()?;
            bail!("the driver has failed: {}", said.unwrap_or_default());
        }
        serde_json::from_str(&line).with_context(|| format!("the driver printed {line}"))
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
