//! Runs real applications from Debian's packages. Their clients run on the backbone network, from the same root file
//! systems.

pub mod cases;
pub mod known;

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::artifacts::{self, run};
use crate::lab::Lab;
use crate::mesh::Mesh;
use crate::node::Node;
use crate::view::Container;
use crate::wait::LONG;

/// An application that runs in a mesh, as its clients see it.
#[derive(Clone)]
pub struct Application {
    recipe: &'static Recipe,
    lab: Lab,
    root: PathBuf,
    /// As the ledger had it when it was deployed.
    pub container: Container,
}

/// How an application's image is run, and how the application is used.
#[derive(Clone, Copy, Debug)]
pub struct Recipe {
    /// The name of its root, its image and its container.
    pub name: &'static str,
    /// As whom it runs.
    pub user: &'static str,
    /// What is run.
    pub command: &'static [&'static str],
    /// Its limit.
    pub memory: &'static str,
    /// Waits until it answers, and makes what its clients need.
    pub prepare: fn(&Mesh, &Application) -> Result<()>,
    /// A client that answers each line with a line, over one connection.
    pub connect: fn(&Application) -> Command,
    /// How that client is told to write a number, which it answers with the number.
    pub write: fn(u64) -> String,
    /// What loads it.
    pub loading: Option<Loading>,
}

/// A tool that loads an application until it is asked for its report.
#[derive(Clone, Copy, Debug)]
pub struct Loading {
    /// The tool.
    pub command: fn(&Application) -> Command,
    /// The signal that has it report.
    pub ending: Signal,
    /// Whether its report says that requests were answered, and none failed.
    pub is_clean: fn(&str) -> bool,
}

/// The directory with the root file systems of the [known] applications, which are built if they are missing.
///
/// # Errors
/// When they cannot be built.
pub fn roots() -> Result<PathBuf> {
    build(&["redis", "postgresql", "nginx", "python"])
}

/// An application's root file system, which is built if it is missing.
///
/// # Errors
/// When it cannot be built.
pub fn root(name: &str) -> Result<PathBuf> {
    Ok(build(&[name])?.join(name))
}

fn build(names: &[&str]) -> Result<PathBuf> {
    let script = artifacts::root().join("tests/applications/images.sh");
    let said = run(Command::new(script).arg(artifacts::target()?.join("e2e/applications")).args(names))?;
    Ok(said.trim().into())
}

impl Application {
    /// Makes the image known to the engine of `node`, deploys it there, and prepares it. Its clients' way leads over `gateway`.
    ///
    /// # Errors
    /// When it is not deployed, or does not answer.
    pub fn deploy(mesh: &Mesh, node: &Node, gateway: &Node, recipe: &'static Recipe) -> Result<Self> {
        Self::deploy_with(mesh, node, gateway, recipe, &[])
    }

    /// As [`Self::deploy`], with further options of `godwit deploy`.
    ///
    /// # Errors
    /// As [`Self::deploy`].
    pub fn deploy_with(
        mesh: &Mesh,
        node: &Node,
        gateway: &Node,
        recipe: &'static Recipe,
        options: &[&str],
    ) -> Result<Self> {
        import(node, recipe)?;
        let arguments = ["deploy", recipe.name, "--name", recipe.name, "--cpus", "1", "--memory", recipe.memory];
        node.say(&[&arguments[..1], options, &arguments[1..]].concat()).map_err(|why| mesh.explained(why))?;
        Self::find(mesh, gateway, recipe, recipe.name)
    }

    /// The application that runs in the container of this name, prepared.
    ///
    /// # Errors
    /// When there is no such container, or it does not answer.
    pub fn find(mesh: &Mesh, gateway: &Node, recipe: &'static Recipe, name: &str) -> Result<Self> {
        let container = mesh.until("the application is in the ledger", LONG, |_| gateway.container(name))?;
        let (lab, root) = (gateway.site().lab().clone(), root(recipe.name)?);
        let way = ["route", "replace", &container.address, "via", &gateway.site().address()];
        run(lab.backbone("ip").args(way))?;
        let application = Self { recipe, lab, root, container };
        (recipe.prepare)(mesh, &application)?;
        Ok(application)
    }

    /// A client of it with a connection of its own.
    ///
    /// # Errors
    /// When it does not start.
    pub fn connect(&self) -> Result<Client> {
        Client::start((self.recipe.connect)(self))
    }

    /// Has such a client write to it.
    ///
    /// # Errors
    /// When it does not start.
    pub fn write(&self) -> Result<Writer> {
        self.connect().map(|client| Writer::start(client, self.recipe.write))
    }

    /// Loads it, if there is a tool for that.
    ///
    /// # Errors
    /// When it does not start.
    pub fn load(&self) -> Result<Option<Load>> {
        self.recipe.loading.as_ref().map(|loading| Load::start((loading.command)(self), loading)).transpose()
    }

    /// A program of its root, on the network between the sites. It dies with us.
    #[must_use]
    pub fn client(&self, arguments: &[&str]) -> Command {
        let mut command = self.lab.backbone("chroot");
        command
            .arg(&self.root)
            .args(["setpriv", "--pdeathsig", "KILL"])
            .args(arguments)
            .env("LC_ALL", "C.UTF-8")
            .env("HOME", "/");
        command
    }

    /// Its address in the mesh.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.container.address
    }

    /// Runs a program in the container, by the engine of the site that it is at.
    ///
    /// # Errors
    /// When it fails.
    pub fn exec(&self, at: &Node, arguments: &[&str]) -> Result<String> {
        let running = crate::inspect::containers(at.site(), "running")?;
        let [id] = running.as_slice() else { bail!("at {} run {running:?}", at.name) };
        run(at.site().command("docker").args(["exec", id]).args(arguments))
    }
}

/// Imports the application's root file system into the site's Docker, as an image with the recipe's name.
///
/// # Errors
/// When the root cannot be built, or Docker refuses it.
pub fn import(node: &Node, recipe: &Recipe) -> Result<()> {
    let root = root(recipe.name)?;
    let mut pack = Command::new("tar");
    pack.args(["--create", "--numeric-owner", "--one-file-system", "--directory"]).arg(&root).arg(".");
    let mut pack = pack.stdout(Stdio::piped()).spawn().context("start tar")?;
    let archive = pack.stdout.take().context("no stdout")?;
    let command = serde_json::to_string(recipe.command).context("a command in JSON")?;
    let (user, command) = (format!("USER {}", recipe.user), format!("CMD {command}"));
    let mut import = node.site().command("docker");
    import.args(["import", "--change", &user, "--change", &command, "-", recipe.name]).stdin(archive);
    let imported = run(&mut import);
    let packed = pack.wait().context("wait for tar")?;
    ensure!(packed.success(), "tar of {}: {packed}", root.display());
    imported.map(drop)
}

/// A tool that loads an application. What it complains of is in the test's output.
pub struct Load {
    child: Child,
    loading: &'static Loading,
}

impl Load {
    fn start(mut command: Command, loading: &'static Loading) -> Result<Self> {
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn();
        let child = child.with_context(|| format!("start {command:?}"))?;
        Ok(Self { child, loading })
    }

    /// Whether it goes on.
    ///
    /// # Errors
    /// How it ended.
    pub fn goes_on(&mut self) -> Result<()> {
        let ended = self.child.try_wait().context("wait for the load")?;
        ensure!(ended.is_none(), "the load has ended by itself: {ended:?}");
        Ok(())
    }

    /// Its report.
    ///
    /// # Errors
    /// When it ends badly, or a request has failed.
    pub fn finish(mut self) -> Result<String> {
        self.goes_on()?;
        let pid = i32::try_from(self.child.id()).context("pid")?;
        kill(Pid::from_raw(pid), self.loading.ending).context("end the load")?;
        let report =
            std::io::read_to_string(self.child.stdout.take().context("no stdout")?).context("read a report")?;
        let status = self.child.wait().context("wait for the load")?;
        ensure!(status.success() && (self.loading.is_clean)(&report), "the load ended with {status}: {report}");
        Ok(report)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A client that answers each line with a line, over one connection.
pub struct Client {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Client {
    /// # Errors
    /// When it does not start.
    pub fn start(mut command: Command) -> Result<Self> {
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .with_context(|| format!("start {command:?}"))?;
        let input = child.stdin.take().context("no stdin")?;
        let output = BufReader::new(child.stdout.take().context("no stdout")?);
        Ok(Self { child, input, output })
    }

    /// Its process.
    #[must_use]
    pub fn pid(&self) -> Pid {
        Pid::from_raw(self.child.id().cast_signed())
    }

    /// Its answer.
    ///
    /// # Errors
    /// When it has ended.
    pub fn ask(&mut self, question: &str) -> Result<String> {
        writeln!(self.input, "{question}").with_context(|| format!("ask {question}"))?;
        let mut answer = String::new();
        self.output.read_line(&mut answer).with_context(|| format!("read the answer to {question}"))?;
        ensure!(answer.ends_with('\n'), "the client ended before it answered {question}: {answer}");
        Ok(answer.trim_end().to_owned())
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Writes the numbers from 1 on, one after the other, over a connection that is kept. Each must be answered with itself: a
/// write that is lost, or done twice, shows.
pub struct Writer {
    stop: Arc<AtomicBool>,
    acknowledged: Arc<AtomicU64>,
    longest_us: Arc<AtomicU64>,
    thread: JoinHandle<Result<Client>>,
}

/// What came of it.
pub struct Written {
    /// Its connection, to ask for what was written.
    pub client: Client,
    /// The last number that was acknowledged, as all before it were.
    pub last: u64,
}

impl Writer {
    /// `write` is how the client is told to write a number.
    pub fn start(mut client: Client, write: impl Fn(u64) -> String + Send + 'static) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let [acknowledged, longest_us] = [(); 2].map(|()| Arc::new(AtomicU64::new(0)));
        let (stopped, last, longest) = (Arc::clone(&stop), Arc::clone(&acknowledged), Arc::clone(&longest_us));
        let thread = thread::spawn(move || {
            while !stopped.load(Relaxed) {
                let (number, asked) = (last.load(Relaxed) + 1, Instant::now());
                let answer = client.ask(&write(number))?;
                ensure!(answer == number.to_string(), "the write of {number} was answered {answer}");
                longest.fetch_max(u64::try_from(asked.elapsed().as_micros())?, Relaxed);
                last.store(number, Relaxed);
            }
            Ok(client)
        });
        Self { stop, acknowledged, longest_us, thread }
    }

    /// How many writes have been acknowledged.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Relaxed)
    }

    /// The longest that a write took which was acknowledged since this was asked before.
    #[must_use]
    pub fn longest(&self) -> Duration {
        Duration::from_micros(self.longest_us.swap(0, Relaxed))
    }

    /// Whether it goes on no more: [`Writer::finish`] says why.
    #[must_use]
    pub fn has_failed(&self) -> bool {
        self.thread.is_finished()
    }

    /// Ends it.
    ///
    /// # Errors
    /// What went wrong with a write.
    pub fn finish(self) -> Result<Written> {
        self.stop.store(true, Relaxed);
        let client = self.thread.join().ok().context("the writer")??;
        Ok(Written { client, last: self.acknowledged.load(Relaxed) })
    }
}

/// Writes that must be acknowledged: the load is on, and goes on.
const WRITES: u64 = 20;

/// Waits until each writer has written more, or has failed: its own report says more then.
///
/// # Errors
/// When one stands.
pub fn at_work(mesh: &Mesh, writers: &[&Writer]) -> Result<()> {
    let before: Vec<u64> = writers.iter().map(|writer| writer.acknowledged()).collect();
    mesh.until("writes are acknowledged", LONG, |_| {
        let has_written = |(writer, before): (&&Writer, &u64)| writer.acknowledged() >= before + WRITES;
        let all = writers.iter().zip(&before).all(|one| one.0.has_failed() || has_written(one));
        ensure!(all, "a writer stands");
        Ok(())
    })
}
