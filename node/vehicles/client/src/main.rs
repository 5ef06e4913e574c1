//! The `godwit-client` program.

use std::io::{IsTerminal, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::{Args, Parser};
use godwit_client::forward::{self, Forward};
use godwit_client::offload::Application;
use godwit_client::tun::Tun;
use godwit_client::{Client, Config, events, files, join, names, netlink, recovery, status};
use godwit_protocol::bounded::Text;
use godwit_protocol::{ClientId, Hash};
use godwit_signals::{Sample, Source};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tracing::{info, warn};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

const KEY: &str = "/etc/godwit-client/client.key";
const GENESIS: &str = "/etc/godwit-client/genesis.toml";
const SOCKET: &str = "/run/godwit-client/client.sock";

/// Connects a vehicle or device to its containers in a Godwit mesh.
#[derive(Parser)]
#[command(name = "godwit-client", version)]
#[command(
    after_help = "Examples:\n  godwit-client join TOKEN\n  godwit-client run --source modem\n  godwit-client status"
)]
enum Command {
    /// Create the client's key unless it exists, and print the client's id.
    #[command(after_help = "Examples:\n  godwit-client init\n  godwit-client init --key bus-7.key")]
    Init {
        /// The secret key file.
        #[arg(long, value_name = "FILE", default_value = KEY)]
        key: PathBuf,
    },
    /// Create the key unless it exists, enrol it by a token, and fetch the mesh's genesis.
    #[command(
        after_help = "Examples:\n  godwit-client join godwit-client1.xVh3...\n  godwit-client join - --name bus-7 < token.txt"
    )]
    Join(Join),
    /// Print events as JSON lines: attached, detached, running, moving, moved, asleep, stopped and removed.
    #[command(after_help = "Examples:\n  godwit-client events")]
    Events {
        /// The socket of the running client. The events' socket has the extension `.events`.
        #[arg(long, value_name = "PATH", default_value = SOCKET)]
        socket: PathBuf,
    },
    /// Carry this machine's packets to its containers, and report its signals.
    #[command(after_help = "Examples:\n  godwit-client run --source modem --source gpsd\n  \
        godwit-client run --key bus-7.key --genesis genesis.toml --forward 8080:web:80 --socket client.sock")]
    Run(Box<Run>),
    /// Show the serving site, the signals, the round trip and the containers.
    #[command(after_help = "Examples:\n  godwit-client status\n  godwit-client status --json")]
    Status {
        /// Print JSON.
        #[arg(long)]
        json: bool,
        /// The socket of the running client.
        #[arg(long, value_name = "PATH", default_value = SOCKET)]
        socket: PathBuf,
    },
    /// Follow the mesh through the recovery of a lost quorum, once its operator has confirmed the hash.
    #[command(after_help = "Examples:\n  godwit-client accept-recovery 0f3c...9a\n  \
        godwit-client accept-recovery --state-dir /var/lib/godwit-client 0f3c...9a")]
    AcceptRecovery {
        /// The hash of the recovery's block, as `godwit-client status` shows it.
        hash: Hash,
        /// The client's state directory. Default: that of the running client.
        #[arg(long, value_name = "DIR")]
        state_dir: Option<PathBuf>,
        /// The socket of the running client.
        #[arg(long, value_name = "PATH", default_value = SOCKET)]
        socket: PathBuf,
    },
    /// Run a graph of tasks, each on this device, at an edge site or in the cloud.
    #[command(
        after_help = "Examples:\n  godwit-client offload app.toml > result\n  godwit-client offload app.toml --plan\n\n\
        Prints the outputs of the last tasks, and on standard error where each task ran. Learns each task's work in app.work.json."
    )]
    Offload {
        /// The application's TOML file.
        file: PathBuf,
        /// Only choose the places, and run nothing.
        #[arg(long, conflicts_with = "outputs")]
        plan: bool,
        /// Also write each task's output to a file of its name in this directory.
        #[arg(long, value_name = "DIR")]
        outputs: Option<PathBuf>,
        /// Print the report as JSON, in place of the outputs.
        #[arg(long)]
        json: bool,
    },
}

#[derive(Args)]
struct Join {
    /// The token from `godwit client token create`, or `-` to read it from standard input.
    token: String,
    /// The client's name in the mesh. Default: this machine's host name.
    #[arg(long)]
    name: Option<String>,
    /// The secret key file.
    #[arg(long, value_name = "FILE", default_value = KEY)]
    key: PathBuf,
    /// The file for the mesh's genesis.
    #[arg(long, value_name = "FILE", default_value = GENESIS)]
    genesis: PathBuf,
    /// The access address of the token's site, if those in the token cannot be reached.
    #[arg(long = "site", value_name = "HOST:PORT", value_parser = host_and_port)]
    sites: Vec<String>,
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
struct Run {
    /// The secret key file.
    #[arg(long, value_name = "FILE", default_value = KEY)]
    key: PathBuf,
    /// The mesh's genesis file.
    #[arg(long, value_name = "FILE", default_value = GENESIS)]
    genesis: PathBuf,
    /// A source of signals or positions: `stdin`, `wifi:INTERFACE`, `modem[:ID]`, `gpsd[:HOST:PORT]` or
    /// `trace:FILE[#SELECT]`. Without a source of signals, round trips are probed.
    #[arg(long = "source", value_name = "SOURCE")]
    sources: Vec<Source>,
    /// The access address of a site, if those in the genesis cannot be reached.
    #[arg(long = "site", value_name = "HOST:PORT", value_parser = host_and_port)]
    sites: Vec<String>,
    /// The name of the TUN device. It stays when the client ends.
    #[arg(long, value_name = "NAME", default_value = "godwit-mesh")]
    tun: String,
    /// Forward a TCP port of 127.0.0.1 to a container, in place of a TUN device. Needs no privileges.
    #[arg(long = "forward", value_name = "LOCALPORT:CONTAINER:PORT", conflicts_with = "tun")]
    forwards: Vec<Forward>,
    /// Resolve the containers' names by DNS at this address. Only with a TUN device.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.77:53")]
    dns: SocketAddr,
    /// The socket for `godwit-client status`.
    #[arg(long, value_name = "PATH", default_value = SOCKET)]
    socket: PathBuf,
    /// The directory in which the client keeps what it has learned of the mesh. Default: that of the key.
    #[arg(long, value_name = "DIR", env = "STATE_DIRECTORY")]
    state_dir: Option<PathBuf>,
    /// The log filter, such as "debug" or "info,godwit_client=debug".
    #[arg(long, value_name = "FILTER", env = "GODWIT_CLIENT_LOG", default_value = "info")]
    log: Targets,
}

fn host_and_port(text: &str) -> Result<String, &'static str> {
    let is_valid = text.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok());
    is_valid.then(|| text.to_owned()).ok_or("expected HOST:PORT, such as 192.0.2.7:4102")
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Init { key } => init(&key),
        Command::Join(arguments) => enrol(arguments),
        Command::Events { socket } => print_events(&socket),
        Command::Run(arguments) => block_on(*arguments),
        Command::Status { json, socket } => show_status(json, &socket),
        Command::AcceptRecovery { hash, state_dir, socket } => accept_recovery(hash, state_dir, &socket),
        Command::Offload { file, plan, outputs, json } => offload(&file, plan, outputs.as_deref(), json),
    };
    result.map_or_else(
        |error| {
            eprintln!("error: {error:#}");
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}

fn own_key(path: &Path) -> anyhow::Result<ed25519_dalek::SigningKey> {
    if path.exists() { files::read_key(path) } else { files::create_key(path) }
}

fn init(path: &Path) -> anyhow::Result<()> {
    Ok(writeln!(std::io::stdout(), "{}", ClientId::from(own_key(path)?.verifying_key()))?)
}

fn enrol(Join { token, name, key, genesis, sites, json }: Join) -> anyhow::Result<()> {
    let stdin = || std::io::read_to_string(std::io::Read::take(std::io::stdin(), 4096)).context("read the token");
    let token = if token == "-" { stdin()? } else { token }.parse()?;
    let name = match name {
        Some(name) => Text::new(&name).ok().context("a name has at most 63 bytes, and no control characters")?,
        None => Text::clipped(std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim()),
    };
    let (key, runtime) = (own_key(&key)?, tokio::runtime::Builder::new_current_thread().enable_all().build()?);
    let mesh = runtime.block_on(join::join(&token, &sites, &key, &name, &genesis))?;
    let client = ClientId::from(key.verifying_key());
    let text = match json {
        true => serde_json::json!({ "client": client, "mesh": mesh }).to_string(),
        false => format!("{client} is enrolled in the mesh {mesh}\nnext: systemctl enable --now godwit-client"),
    };
    Ok(writeln!(std::io::stdout(), "{text}")?)
}

fn print_events(socket: &Path) -> anyhow::Result<()> {
    let path = events::socket_beside(socket);
    let stream = std::os::unix::net::UnixStream::connect(&path)
        .with_context(|| format!("ask the client at {} (is `godwit-client run` running?)", path.display()))?;
    for line in std::io::BufRead::lines(std::io::BufReader::new(stream)) {
        if writeln!(std::io::stdout(), "{}", line?).is_err() {
            return Ok(());
        }
    }
    anyhow::bail!("the client has ended")
}

fn show_status(json: bool, socket: &Path) -> anyhow::Result<()> {
    let status = status::read(socket)
        .with_context(|| format!("ask the client at {} (is `godwit-client run` running?)", socket.display()))?;
    let text = if json { serde_json::to_string(&status)? + "\n" } else { status.to_string() };
    Ok(std::io::stdout().write_all(text.as_bytes())?)
}

fn accept_recovery(hash: Hash, state_dir: Option<PathBuf>, socket: &Path) -> anyhow::Result<()> {
    let dir = match state_dir {
        Some(dir) => dir,
        None => {
            let asking = || format!("ask the client at {} (if none runs, pass `--state-dir`)", socket.display());
            let dir = status::read(socket).with_context(asking)?.state_dir;
            PathBuf::from(dir.context("the running client names no state directory: pass `--state-dir`")?)
        }
    };
    recovery::accept(&dir, hash).with_context(|| format!("write to {}", dir.display()))?;
    Ok(writeln!(std::io::stdout(), "accepted the recovery {hash}")?)
}

fn offload(file: &Path, only_plan: bool, outputs: Option<&Path>, json: bool) -> anyhow::Result<()> {
    let application = Application::read(file)?;
    if let Some(directory) = outputs {
        std::fs::create_dir_all(directory).with_context(|| format!("create {}", directory.display()))?;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let reports = runtime.block_on(application.run(only_plan, |report| {
        if !json {
            eprintln!("{report}");
        }
    }));
    if !only_plan && let Err(error) = application.save_work() {
        eprintln!("warning: the next run cannot learn from this one: {error:#}");
    }
    let reports = reports?;
    for (path, report) in reports.iter().filter_map(|report| Some((outputs?.join(&report.task), report))) {
        std::fs::write(&path, &report.output).with_context(|| format!("write {}", path.display()))?;
    }
    if json {
        return Ok(writeln!(std::io::stdout(), "{}", serde_json::to_string(&reports)?)?);
    }
    reports.iter().filter(|report| report.is_last).try_for_each(|last| std::io::stdout().write_all(&last.output))?;
    Ok(std::io::stdout().flush()?)
}

fn block_on(arguments: Run) -> anyhow::Result<()> {
    let format =
        tracing_subscriber::fmt::layer().with_writer(std::io::stderr).with_ansi(std::io::stderr().is_terminal());
    // quinn warns of every packet that it cannot send within a radio gap.
    let filter = arguments.log.clone().with_target("quinn_udp", LevelFilter::ERROR);
    tracing_subscriber::registry().with(format).with(filter).init();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(run(arguments));
    // A source may be blocked in a read.
    runtime.shutdown_background();
    result
}

async fn run(arguments: Run) -> anyhow::Result<()> {
    let Run { key, genesis, sources, sites, tun, forwards, dns, socket, state_dir, .. } = arguments;
    let config = Config {
        key: files::read_key(&key)?,
        genesis: files::read_genesis(&genesis)?,
        sites,
        state_dir: state_dir.unwrap_or_else(|| key.parent().map(Path::to_owned).unwrap_or_default()),
        probes: sources.iter().all(|source| matches!(source, Source::Gpsd(_))),
    };
    info!(client = %ClientId::from(config.key.verifying_key()), mesh = %config.genesis.body.name, "starting");
    let prefix = config.genesis.body.prefix;
    let Client { packets, samples, network_changed, status } = Client::start(config).context("open a UDP socket")?;
    let unserved = || format!("serve the status at {} (`--socket` names another path)", socket.display());
    let stream_events = |()| events::serve(&events::socket_beside(&socket), status.clone());
    match status::serve(&socket, status.clone()).and_then(stream_events).with_context(unserved) {
        // Without privileges the default path cannot be written.
        Err(error) if socket == Path::new(SOCKET) => warn!("cannot {error:#}"),
        served => served?,
    }
    for source in sources {
        tokio::spawn(pass_on(source.open()?, samples.clone()));
    }
    if let Err(error) = netlink::watch(network_changed) {
        warn!(%error, "cannot watch the network: a new address is noticed only with the next ping");
    }
    if forwards.is_empty() {
        let device = Tun::open(&tun)
            .with_context(|| format!("open the TUN device {tun} (it needs CAP_NET_ADMIN, and `--forward` does not)"))?;
        if let Err(error) = names::serve(dns, status.clone()).await {
            warn!(%dns, %error, "cannot serve the containers' names; `--dns` names another address");
        }
        return device.run(packets, status, prefix).await.with_context(|| format!("use the TUN device {tun}"));
    }
    let mut listeners = Vec::new();
    for forward in forwards {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, forward.local)).await;
        listeners.push((listener.with_context(|| format!("listen on 127.0.0.1:{}", forward.local))?, forward));
    }
    forward::run(listeners, packets, status).await;
    anyhow::bail!("the client has ended")
}

/// Passes a source's samples to the client, which keeps running when the source ends.
async fn pass_on(mut source: mpsc::Receiver<Result<Sample, godwit_signals::Error>>, samples: mpsc::Sender<Sample>) {
    let mut last_error = None;
    while let Some(sample) = source.recv().await {
        match sample.map_err(|error| error.to_string()) {
            Ok(sample) => {
                last_error = None;
                drop(samples.send(sample).await);
            }
            Err(error) if last_error.as_ref() == Some(&error) => {}
            Err(error) => {
                warn!("{error}");
                last_error = Some(error);
            }
        }
    }
    info!("a source has ended");
}
