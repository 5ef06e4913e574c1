//! The test workload's image, and the requests that clients send to it.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;

use crate::artifacts::{self, run};
use crate::inspect::has_daemon;
use crate::lab::{Lab, Site};
use crate::view::{Answers, Count, Gaps, Journal, Seen, Verified};
use crate::wait::LONG;

/// The image's reference.
pub const IMAGE: &str = "godwit-workload:latest";

/// The port of its echo service, which it has if [`Load::connections`](crate::mesh::Load::connections) is not 0.
pub const ECHO_PORT: u16 = 8082;

/// How long its numbered lines are, in bytes, and how many it writes for a MiB.
const NUMBERED: (usize, u64) = (127, 8192);

/// A running workload, as its clients see it.
#[derive(Clone)]
pub struct Workload {
    lab: Lab,
    program: PathBuf,
    address: String,
}

/// A client that keeps one TCP connection.
pub struct Probe(Client);

/// A client that asks one request after the other.
pub struct Asking(Client);

/// A process that looks on until it is asked what it saw.
struct Client(Child);

/// What must not change when a workload moves.
#[derive(Clone, Debug)]
pub struct Memory {
    /// As it was.
    pub count: Count,
    acknowledged: Vec<u64>,
}

/// Builds the image and the program once a process; cargo knows whether there is anything to do.
///
/// # Errors
/// When it does not build.
pub fn build() -> Result<(PathBuf, PathBuf)> {
    static BUILT: OnceLock<std::result::Result<(PathBuf, PathBuf), String>> = OnceLock::new();
    let built = || -> Result<(PathBuf, PathBuf)> {
        let target = artifacts::target()?;
        let image = target.join("e2e/workload.tar");
        run(Command::new(artifacts::root().join("tests/workload/image.sh"))
            .arg(&image)
            .env("CARGO_TARGET_DIR", &target))?;
        let triple = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
        Ok((image, target.join(triple).join("release/workload")))
    };
    BUILT.get_or_init(|| built().map_err(|error| format!("{error:#}"))).clone().map_err(anyhow::Error::msg)
}

/// Looks for a repeat and for a gap in the output of a workload that has written this much of it before it served.
///
/// # Errors
/// When a line is there more than once, or not at all.
pub fn check_log(logged: &str, megabytes: u64) -> Result<()> {
    let numbered = |line: &&str| line.len() == NUMBERED.0;
    let mut expected = 0..megabytes * NUMBERED.1;
    for line in logged.lines().filter(numbered) {
        ensure!(line.parse().ok() == expected.next(), "after {expected:?} lines comes {line}");
    }
    ensure!(expected.is_empty(), "it lacks the lines {expected:?}");
    let others: Vec<&str> = logged.lines().filter(|line| !numbered(line)).collect();
    ensure!(others.iter().filter(|line| line.starts_with("instance ")).count() == 1, "{others:#?}");
    Ok(())
}

/// Makes the image known to a site's engine.
///
/// # Errors
/// When the engine refuses it.
pub fn load_image(site: &Site) -> Result<()> {
    let (image, _) = build()?;
    let image = std::fs::File::open(&image).with_context(|| format!("open {}", image.display()))?;
    // With Docker the engine is asked: godwit may not run yet.
    let load = if has_daemon(site)? {
        "docker load --quiet"
    } else {
        "cat >/tmp/image.tar; godwit load /tmp/image.tar; rm /tmp/image.tar"
    };
    run(site.command("sh").args(["-euc", load]).stdin(image)).map(drop)
}

impl Workload {
    /// The workload at this address of the mesh. Its clients' way there leads over `gateway`, whose routes are its site's.
    ///
    /// # Errors
    /// When the route cannot be set.
    pub fn at(gateway: &Site, address: &str) -> Result<Self> {
        let lab = gateway.lab().clone();
        let (_, program) = build()?;
        run(lab.backbone("ip").args(["route", "replace", address, "via", &gateway.address()]))?;
        Ok(Self { lab, program, address: address.to_owned() })
    }

    /// The workload as those see it who use the published ports of a site, which are its own.
    ///
    /// # Errors
    /// When its program does not build.
    pub fn published_at(site: &Site) -> Result<Self> {
        Self::on_lan(site.lab(), &site.address())
    }

    /// The workload at an address that the lab's backbone reaches without a route.
    ///
    /// # Errors
    /// When its program does not build.
    pub fn on_lan(lab: &Lab, address: &str) -> Result<Self> {
        let (_, program) = build()?;
        Ok(Self { lab: lab.clone(), program, address: address.to_owned() })
    }

    /// # Errors
    /// When it does not answer, or not with a count.
    pub fn count(&self) -> Result<Count> {
        self.get("/")
    }

    /// Makes one request, and gives it up after `timeout`: TCP would repeat a lost SYN only after a second.
    ///
    /// # Errors
    /// When it does not answer in time.
    pub fn answers_within(&self, timeout: Duration) -> Result<()> {
        let mut command = self.lab.backbone("timeout");
        command.arg(timeout.as_secs_f64().to_string()).arg(&self.program);
        run(command.args(["http", &format!("{}:8080", self.address), "/"])).map(drop)
    }

    /// Has a value made durable.
    ///
    /// # Errors
    /// When it is not acknowledged.
    pub fn acknowledge(&self, value: u64) -> Result<()> {
        self.ask("POST", &format!("/acknowledge?n={value}")).map(drop)
    }

    /// # Errors
    /// When it does not answer.
    pub fn gaps(&self) -> Result<Gaps> {
        self.get("/gaps")
    }

    /// Forgets the gaps so far.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn reset(&self) -> Result<()> {
        self.ask("POST", "/reset").map(drop)
    }

    /// What must be true of it from now on.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn remember(&self) -> Result<Memory> {
        Ok(Memory { count: self.count()?, acknowledged: self.acknowledged()? })
    }

    /// Whether it is the same instance with all its state, and goes on: memory page by page, file line by line.
    ///
    /// # Errors
    /// What is lost.
    pub fn check(&self, before: &Memory) -> Result<()> {
        let now = self.count()?;
        ensure!(now.instance == before.count.instance, "started anew: {before:?}, then {now:?}");
        ensure!(now.ticks > before.count.ticks, "the counter stands or went back: {before:?}, then {now:?}");
        let acknowledged = self.acknowledged()?;
        ensure!(
            acknowledged.starts_with(&before.acknowledged),
            "acknowledged values were lost: {:?}, then {acknowledged:?}",
            before.acknowledged
        );
        let journal: Journal = self.get("/journal")?;
        ensure!(
            journal.unbroken && journal.same_file && journal.acknowledged_match && journal.starts == 1,
            "the file is not as it was left: {journal:?}"
        );
        let memory: Verified = self.get("/verify")?;
        ensure!(memory.wrong_pages == 0 && memory.pages > 0, "memory is not as it was left: {memory:?}");
        Ok(())
    }

    /// A client that keeps one TCP connection until it is asked what it saw.
    ///
    /// # Errors
    /// When it cannot connect.
    pub fn probe(&self) -> Result<Probe> {
        self.client(&["probe", &format!("{}:8081", self.address), "--seconds", "0", "--json"]).map(Probe)
    }

    /// A client that asks one request after the other, every `every_ms`, over one connection or, `anew`, over one for each.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn ask_on(&self, anew: bool, every_ms: u64) -> Result<Asking> {
        let (address, every) = (format!("{}:8080", self.address), every_ms.to_string());
        let mut arguments = vec!["load", &address, "--every-ms", &every, "--json"];
        arguments.extend(anew.then_some("--anew"));
        self.client(&arguments).map(Asking)
    }

    fn client(&self, arguments: &[&str]) -> Result<Client> {
        let mut command = self.lab.backbone(&self.program);
        let mut child = command
            .args(arguments)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {command:?}"))?;
        let mut line = String::new();
        let stderr = child.stderr.take().context("no stderr")?;
        BufReader::new(stderr).read_line(&mut line).context("read from the client")?;
        ensure!(line.contains("connected"), "the client says: {line}");
        Ok(Client(child))
    }

    /// Has children come and go in it, and mappings with them, or no more.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn churn(&self, on: bool) -> Result<()> {
        self.ask("POST", &format!("/churn?on={}", u8::from(on))).map(drop)
    }

    /// The values that it has acknowledged, in their order.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn acknowledged(&self) -> Result<Vec<u64>> {
        #[derive(serde::Deserialize)]
        struct All {
            values: Vec<u64>,
        }
        self.get::<All>("/acknowledged").map(|all| all.values)
    }

    /// Asks for the next value that it acknowledges, and says nothing more until there is one: some moves later, perhaps.
    ///
    /// # Errors
    /// When it does not answer.
    pub fn next(&self) -> Result<u64> {
        let said = self.ask_for("GET", "/next", 2 * LONG)?;
        said.trim().parse().with_context(|| format!("/next answered {said}"))
    }

    fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T> {
        let text = self.ask("GET", path)?;
        serde_json::from_str(&text).with_context(|| format!("{path} answered {text}"))
    }

    fn ask(&self, method: &str, path: &str) -> Result<String> {
        self.ask_for(method, path, Duration::from_secs(5))
    }

    fn ask_for(&self, method: &str, path: &str, timeout: Duration) -> Result<String> {
        let (address, seconds) = (format!("{}:8080", self.address), timeout.as_secs().to_string());
        let mut command = self.lab.backbone(&self.program);
        run(command.args(["http", &address, path, "--method", method, "--seconds", &seconds]))
    }
}

impl Probe {
    /// Ends it.
    ///
    /// # Errors
    /// When it says nothing.
    pub fn finish(self) -> Result<Seen> {
        self.0.finish()
    }
}

impl Asking {
    /// Ends it.
    ///
    /// # Errors
    /// When it says nothing.
    pub fn finish(self) -> Result<Answers> {
        self.0.finish()
    }
}

impl Client {
    fn finish<T: DeserializeOwned>(mut self) -> Result<T> {
        let pid = Pid::from_raw(i32::try_from(self.0.id()).context("pid")?);
        kill(pid, Signal::SIGTERM).context("end the client")?;
        let stdout = self.0.stdout.take().context("no stdout")?;
        let text = std::io::read_to_string(stdout).context("read from the client")?;
        self.0.wait().context("wait for the client")?;
        serde_json::from_str(&text).with_context(|| format!("the client said {text}"))
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

impl Seen {
    /// Whether the connection was kept, and all that was sent arrived in order.
    ///
    /// # Errors
    /// What was not.
    pub fn is_whole(&self) -> Result<()> {
        if self.connection_broken || !self.unbroken || self.lines == 0 || self.answers == 0 {
            bail!("the TCP connection was not kept: {self:?}");
        }
        Ok(())
    }
}
