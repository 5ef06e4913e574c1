//! A vehicle in the lab: its network namespace, its `godwit-client`, and a modem that writes signals to that client.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Error, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};
use serde::Deserialize;
use serde_json::Value;
use tempfile::TempDir;

use crate::artifacts::{self, run};
use crate::road::{HANDOVER_AT, Road};
use crate::wait::{LONG, until};
use crate::{Lab, Mesh};

/// The client's TUN device.
pub const TUN: &str = "mesh0";

/// The modem's interval between measurements.
const MEASURE_EVERY: Duration = Duration::from_millis(250);

/// Lines of the client's log that a failure shows.
const TAIL: usize = 40;

/// An enrolled vehicle.
pub struct Vehicle {
    /// Its name in the lab and in the mesh.
    pub name: String,
    /// Its client's id.
    pub id: String,
    /// Its address in the mesh.
    pub address: Ipv4Addr,
    lab: Lab,
    /// Holds the key, the genesis and the socket, whose path must be short.
    directory: TempDir,
    modem: Arc<Mutex<Modem>>,
}

/// What `lab vehicle handover` reports.
#[derive(Clone, Debug, Deserialize)]
pub struct Handover {
    /// The site of the new cell.
    pub site: String,
    /// The vehicle's address in that site's access network.
    pub address: Ipv4Addr,
    /// The measured time without an address.
    pub gap_ms: f64,
    /// When the new address was usable, in microseconds since 1970.
    pub attached_us: u64,
}

struct Modem {
    road: Road,
    /// None without coverage.
    serving: Option<String>,
    client: Option<Child>,
}

impl Vehicle {
    /// Parks a new vehicle in the cell of `s1` and enrols it. Its client is not started.
    ///
    /// # Errors
    /// When the lab or the site refuses.
    pub fn enroll(mesh: &Mesh, name: &str) -> Result<Self> {
        let (node, mut vehicle) = (mesh.node(1), Self::park(mesh, name)?);
        fs::write(vehicle.file("genesis.toml"), node.site().shell(&format!("cat {}", node.genesis()))?)?;
        let said = run(vehicle.command("godwit-client").args(["init", "--key"]).arg(vehicle.file("client.key")))?;
        let id = said.split_whitespace().find(|word| word.len() == 64).with_context(|| format!("no id in {said}"))?;
        vehicle.learn(&node.ask(&["client", "enroll", id, "--name", name]).map_err(|why| mesh.explained(why))?)?;
        Ok(vehicle)
    }

    /// As [`Self::enroll`], but the vehicle enrols itself by a token of `s1`.
    ///
    /// # Errors
    /// When the lab or the site refuses.
    pub fn join(mesh: &Mesh, name: &str, token: &str) -> Result<Self> {
        let mut vehicle = Self::park(mesh, name)?;
        let mut join = vehicle.command("godwit-client");
        join.args(["join", token, "--name", name, "--key"]).arg(vehicle.file("client.key"));
        run(join.arg("--genesis").arg(vehicle.file("genesis.toml")))?;
        let clients: Vec<Value> = mesh.node(1).ask(&["client", "list"])?;
        vehicle.learn(clients.iter().find(|client| client["name"] == name).context("it is not listed")?)?;
        Ok(vehicle)
    }

    fn park(mesh: &Mesh, name: &str) -> Result<Self> {
        let (lab, directory) = (mesh.node(1).site().lab().clone(), tempfile::tempdir()?);
        let program = artifacts::godwit()?.with_file_name("godwit-client");
        ensure!(program.exists(), "{} is missing: cargo build --workspace", program.display());
        run(lab.command().args(["vehicle", "add", name, "s1"]))?;
        let road = Road::new(mesh.nodes.len().try_into()?);
        let modem = Arc::new(Mutex::new(Modem { road, serving: Some("s1".to_owned()), client: None }));
        let weak = Arc::downgrade(&modem);
        thread::spawn(move || {
            while weak.upgrade().map(|modem| lock(&modem).measure()).is_some() {
                thread::sleep(MEASURE_EVERY);
            }
        });
        Ok(Self { name: name.to_owned(), id: String::new(), address: Ipv4Addr::UNSPECIFIED, lab, directory, modem })
    }

    fn learn(&mut self, enrolled: &Value) -> Result<()> {
        let field = |name: &str| enrolled[name].as_str().with_context(|| format!("no {name} in {enrolled}"));
        (self.id, self.address) = (field("client")?.to_owned(), field("address")?.parse()?);
        Ok(())
    }

    /// The path of one of its client's files or sockets.
    #[must_use]
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Puts a vehicle without coverage into the centre of a site's cell, and attaches its radio there.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn appear_at(&self, site: u8) -> Result<Handover> {
        self.head_for(f64::from(site - 1), Duration::from_micros(1));
        self.hand_over(&format!("s{site}"), &[])
    }

    /// Starts `godwit-client run`, and waits until it is attached.
    ///
    /// # Errors
    /// When it does not attach.
    pub fn start_client(&self) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log())?;
        let mut command = self.command("godwit-client");
        command.args(["run", "--source", "stdin", "--tun", TUN]);
        for (flag, file) in [("--key", "client.key"), ("--genesis", "genesis.toml"), ("--socket", "client.sock")] {
            command.arg(flag).arg(self.file(file));
        }
        let child = command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log).spawn();
        lock(&self.modem).client = Some(child.with_context(|| format!("start {command:?}"))?);
        until("the client attaches or exits", LONG, || {
            let exit = lock(&self.modem).client.as_mut().and_then(|child| child.try_wait().ok()?);
            if exit.is_none() {
                let status = self.status()?;
                ensure!(status["serving"].is_string() && status["address"].is_string(), "{status}");
            }
            Ok(exit)
        })?
        .map_or(Ok(()), |exit| Err(anyhow!("godwit-client has ended with {exit}")))
    }

    /// Ends the client with SIGKILL.
    pub fn kill_client(&self) {
        let client = lock(&self.modem).client.take();
        if let Some(mut client) = client {
            let _ = client.kill();
            let _ = client.wait();
        }
    }

    /// The client's resident memory in KiB.
    ///
    /// # Errors
    /// When it does not run.
    pub fn client_resident_kib(&self) -> Result<u32> {
        let pid = lock(&self.modem).client.as_ref().context("the client does not run")?.id();
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("the client has ended")?;
        Ok(line.trim().trim_end_matches(" kB").parse()?)
    }

    /// Has the running client follow a recovery.
    ///
    /// # Errors
    /// When the command fails.
    pub fn accept_recovery(&self, hash: &str) -> Result<()> {
        let socket = self.file("client.sock");
        run(self.command("godwit-client").args(["accept-recovery", hash, "--socket"]).arg(socket)).map(drop)
    }

    /// `godwit-client status --json`.
    ///
    /// # Errors
    /// When the client does not answer.
    pub fn status(&self) -> Result<Value> {
        let socket = self.file("client.sock");
        let said = run(self.command("godwit-client").args(["status", "--json", "--socket"]).arg(socket))?;
        serde_json::from_str(&said).with_context(|| format!("godwit-client status printed {said}"))
    }

    /// Waits until the client's status names this serving site, and shows the container at the site `owner`.
    ///
    /// # Errors
    /// When it does not.
    pub fn sees(&self, serving: &str, container: &str, owner: &str) -> Result<()> {
        until(&format!("the client is attached to {serving} and sees {container} at {owner}"), LONG, || {
            let status = self.status()?;
            let mut containers = status["containers"].as_array().into_iter().flatten();
            let is_there = containers.any(|one| one["name"] == container && one["site"] == owner);
            ensure!(status["serving"] == serving && is_there, "{status}");
            Ok(())
        })
    }

    /// A command in the vehicle.
    #[must_use]
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = self.lab_command("exec");
        command.arg(program);
        command
    }

    /// `lab vehicle ACTION NAME`.
    #[must_use]
    pub fn lab_command(&self, action: &str) -> Command {
        let mut command = self.lab.command();
        command.args(["vehicle", action, &self.name]);
        command
    }

    /// Opens a socket in the vehicle's network.
    ///
    /// # Errors
    /// When `open` fails.
    pub fn open<T: Send>(&self, open: impl FnOnce() -> std::io::Result<T> + Send) -> Result<T> {
        open_in(Path::new(&format!("/run/netns/godwit-{}-{}", self.lab.name(), self.name)), open)
    }

    /// Starts to drive to a position on the [`Road`], without a handover.
    pub fn head_for(&self, position: f64, cell: Duration) {
        lock(&self.modem).road.head_for(position, cell);
    }

    /// Drives from the centre of a cell to that of the next (`direction` 1) or the previous one (-1), in the time `cell`.
    /// `options` are those of `lab vehicle handover`.
    ///
    /// # Errors
    /// When the handover fails.
    pub fn cross(&self, direction: i8, cell: Duration, options: &[&str]) -> Result<Handover> {
        let arrival = Instant::now() + cell;
        let site = {
            let road = &mut lock(&self.modem).road;
            let to = road.position().round() + f64::from(direction);
            road.head_for(to, cell);
            road.site_at(to)
        };
        thread::sleep(cell.mul_f64(HANDOVER_AT));
        let handover = self.hand_over(&site, options)?;
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        Ok(handover)
    }

    /// Hands the radio over to a site's cell, and tells the client as soon as it is attached.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn hand_over(&self, site: &str, options: &[&str]) -> Result<Handover> {
        let mut child = self.lab_command("handover").arg(site).args(options).stdout(Stdio::piped()).spawn()?;
        let mut line = String::new();
        let read = BufReader::new(child.stdout.take().context("no stdout")?).read_line(&mut line);
        {
            let mut modem = lock(&self.modem);
            modem.serving = Some(site.to_owned());
            modem.measure();
        }
        ensure!(child.wait()?.success() && read.is_ok(), "lab vehicle handover {} {site} has failed", self.name);
        serde_json::from_str(&line).with_context(|| format!("lab vehicle handover printed {line}"))
    }

    /// Ends all coverage until the next handover.
    ///
    /// # Errors
    /// When the lab refuses.
    pub fn lose_coverage(&self) -> Result<()> {
        lock(&self.modem).serving = None;
        run(&mut self.lab_command("detach")).map(drop)
    }

    /// The error, followed by the state and logs of the vehicle and of the sites.
    #[must_use]
    pub fn explained(&self, mesh: &Mesh, why: Error) -> Error {
        let shown = |result: Result<String>| result.unwrap_or_else(|error| format!("{error:#}\n"));
        let log = fs::read_to_string(self.log()).unwrap_or_default();
        let tail: Vec<&str> = log.lines().skip(log.lines().count().saturating_sub(TAIL)).collect();
        let position = lock(&self.modem).road.position();
        let mut text = format!("{why:#}\n--- {} is at {position:.2} cells from s1:\n", self.name);
        text += &shown(self.status().map(|status| format!("{status}\n")));
        text += &shown(run(self.command("sh").args(["-c", "ip -br addr; ip route; ip -s link show $0; ss -tni", TUN])));
        text += &format!("--- godwit-client ({}):\n{}\n", self.log().display(), tail.join("\n"));
        for node in mesh.nodes.iter().filter(|node| node.is_alive().is_ok()) {
            let metrics = shown(node.get("/metrics"));
            let is_relevant = |line: &&str| ["client", "access", "vehicle"].iter().any(|word| line.contains(word));
            let counters = metrics.lines().filter(|line| !line.starts_with('#')).filter(is_relevant);
            text += &format!("--- {}: {}\n", node.name, counters.collect::<Vec<_>>().join(", "));
            text += &shown(node.site().shell("ip route show table all proto 103"));
        }
        text += &shown(mesh.node(1).show(&["ps"]));
        text += &shown(mesh.node(1).show(&["offers"]));
        mesh.explained(anyhow!(text))
    }

    fn log(&self) -> PathBuf {
        self.lab.logs().join(format!("{}.log", self.name))
    }
}

impl Drop for Vehicle {
    fn drop(&mut self) {
        self.kill_client();
    }
}

impl Modem {
    /// Writes one line to the client. Without coverage a modem reports nothing.
    fn measure(&mut self) {
        let input = self.client.as_mut().and_then(|client| client.stdin.as_mut());
        let (Some(input), Some(serving)) = (input, &self.serving) else { return };
        let signals: Vec<String> = self.road.signals().iter().map(|(site, dbm)| format!("{site}={dbm:.1}")).collect();
        // A client that has ended shows in its status.
        let _ = input.write_all(format!("{} serving={serving}\n", signals.join(" ")).as_bytes());
    }
}

fn lock(modem: &Mutex<Modem>) -> MutexGuard<'_, Modem> {
    modem.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Opens a socket in another network namespace. The socket stays in it, whichever thread uses it.
///
/// # Errors
/// When the namespace cannot be entered, or `open` fails.
pub fn open_in<T: Send>(namespace: &Path, open: impl FnOnce() -> std::io::Result<T> + Send) -> Result<T> {
    let enter = || -> Result<T> {
        setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
        Ok(open()?)
    };
    let opened = thread::scope(|scope| scope.spawn(enter).join()).map_err(|_| anyhow!("the thread has panicked"))?;
    opened.with_context(|| format!("open a socket in {}", namespace.display()))
}
