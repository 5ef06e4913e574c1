//! `godwit load` and `deploy`: bring an image to this site, and run a container from it.

use std::path::PathBuf;

use clap::{Args, ValueEnum};
use futures::StreamExt;
use godwit_protocol::bounded::{List, Text, TooLong};
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::{Bytes, ClientId, MilliCpu, Millis};

use crate::api::request::Notice;
use crate::api::view::{ContainerView, Deploy, ImageView, LoadImage, Port, SiteView};
use crate::cli::client::ApiClient;
use crate::cli::error::CliError;
use crate::cli::input;
use crate::cli::output::{Out, measure_bytes};

/// Arguments of `godwit load`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit load redis.tar
  skopeo copy docker://redis:7 docker-archive:redis.tar:redis:7 && godwit load redis.tar")]
pub struct LoadArgs {
    /// The archive, on the site's machine
    pub archive: PathBuf,
    /// What to call it [default: as the archive says]
    #[arg(long)]
    pub name: Option<String>,
}

/// `godwit load`.
pub async fn load(api: &ApiClient, args: &LoadArgs, out: Out) -> Result<(), CliError> {
    let archive = args.archive.canonicalize().map_err(CliError::file("find", &args.archive))?;
    let name = args.name.as_deref().map(|name| plain(name, "--name")).transpose()?;
    let image: ImageView = api.post(&["v1", "images"], &LoadImage { archive, name }).await?;
    out.show(&image, |image| format!("{}  {}\n", image.image, image.names.join(" ")))
}

/// Arguments of `godwit deploy`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit deploy redis:7
  godwit deploy --name cam --cpus 0.5 --memory 256m -p 8080:80 -e MODE=fast registry.example/cam:2 -- --verbose
  godwit deploy --stateless --memory 64m nginx:1.29
  godwit deploy --client 5f0c...e1 --max-delay 50ms driving-assistant:1")]
pub struct DeployArgs {
    /// The image's reference
    pub image: String,
    /// Arguments instead of the image's own
    #[arg(last = true, value_name = "CMD")]
    pub command: Vec<String>,
    /// A name for people [default: made from the image's]
    #[arg(long)]
    pub name: Option<String>,
    /// Processors that it may use, down to a thousandth; a site takes it only if it stays below its `cpu_threshold`
    #[arg(long, default_value = "1", value_name = "CORES", value_parser = input::cpus)]
    pub cpus: MilliCpu,
    /// Memory that it may use: 256m, 1g, 1.5g
    #[arg(long, short, default_value = "256m", value_name = "SIZE", value_parser = input::bytes)]
    pub memory: Bytes,
    /// GPUs that it needs
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub gpu: u16,
    /// Publish a port at the site where it runs, on all of its addresses: HOST:CONTAINER[/tcp|/udp]
    #[arg(long = "publish", short = 'p', value_name = "PORT", value_parser = input::port)]
    pub ports: Vec<Port>,
    /// A folder in the container that is a volume, beside those that the image declares: /var/lib/redis
    #[arg(long = "volume", short = 'v', value_name = "PATH")]
    pub volumes: Vec<String>,
    /// An environment variable; KEY alone takes this shell's value
    #[arg(long = "env", short = 'e', value_name = "KEY=VALUE", value_parser = input::variable)]
    pub env: Vec<String>,
    /// Nothing of its state needs to survive a move
    #[arg(long, conflicts_with = "mode")]
    pub stateless: bool,
    /// How its memory moves
    #[arg(long, value_enum, default_value_t, value_name = "MODE")]
    pub mode: MoveMode,
    /// The longest standstill in a move: a site that predicts a longer one does not take it [default: any]
    #[arg(long, default_value = "0ms", hide_default_value = true, value_name = "TIME", value_parser = input::span)]
    pub max_downtime: Millis,
    /// For how long after a move it may depend on its source: an operator is told when it is longer [default: any]
    #[arg(long, default_value = "0ms", hide_default_value = true, value_name = "TIME", value_parser = input::span)]
    pub max_dependency: Millis,
    /// The longest delay that its users tolerate: of the containers on a full site the most tolerant leaves first
    #[arg(long, default_value = "100ms", value_name = "TIME", value_parser = input::span)]
    pub max_delay: Millis,
    /// A client whose signal reports may move it; those of a container cannot be changed later
    #[arg(long = "client", value_name = "KEY")]
    pub clients: Vec<ClientId>,
}

/// How the memory of a stateful container moves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum MoveMode {
    /// While it runs; the last of it when it runs at its new site: the shortest standstill
    #[default]
    Hybrid,
    /// While it runs; the last of it while it stands: nothing depends on the source after the switch
    PreCopy,
    /// When it runs at its new site: the soonest away
    PostCopy,
    /// While it stands: nothing of it travels twice, and nothing depends on the source after the switch
    StopAndCopy,
}

impl From<MoveMode> for Mode {
    fn from(mode: MoveMode) -> Self {
        match mode {
            MoveMode::Hybrid => Self::Hybrid,
            MoveMode::PreCopy => Self::PreCopy,
            MoveMode::PostCopy => Self::PostCopy,
            MoveMode::StopAndCopy => Self::StopAndCopy,
        }
    }
}

/// `godwit deploy`.
pub async fn deploy(api: &ApiClient, args: DeployArgs, out: Out) -> Result<(), CliError> {
    let deploy = request(args)?;
    let bar = out.progress(&format!("deploy {}", deploy.image));
    // Listening first: the pull may begin at once.
    let mut notices = api.notices().await?;
    let answered = api.post::<_, ContainerView>(&["v1", "containers"], &deploy);
    tokio::pin!(answered);
    let container = loop {
        tokio::select! {
            answer = &mut answered => break answer?,
            Some(Ok(Notice::Progress { subject, task, done, total })) = notices.next() => {
                if subject == deploy.image.as_str() {
                    measure_bytes(&bar, &task, done, total);
                }
            }
            else => break answered.await?,
        }
    };
    bar.finish_and_clear();
    out.show(&container, |container| {
        format!("{}  {}  at {}\n", container.container, container.name, container.address)
    })?;
    // Else it would be found out when it has to go.
    let sites: Vec<SiteView> = api.get(&["v1", "sites"], &[]).await.unwrap_or_default();
    if is_too_large(container.cpu_m, &sites) {
        out.remark(
            "warning: it may have to stay here. It asks for half of any other site's processors or more, and a site \
             takes nothing that could bring it above its `cpu_threshold`, half if not set: deploy it with fewer \
             `--cpus`, or raise that setting there",
        );
    }
    Ok(())
}

/// Whether no other site that is heard would take a container of so many processors, unless its threshold was raised.
pub(in crate::cli) fn is_too_large(cpu: MilliCpu, sites: &[SiteView]) -> bool {
    let mut others = sites.iter().filter(|site| !site.local).filter_map(|site| site.capacity.as_ref()).peekable();
    // Each does something besides.
    others.peek().is_some() && others.all(|has| u64::from(cpu.0) * 2 >= has.cpu_m.total)
}

fn request(args: DeployArgs) -> Result<Deploy, CliError> {
    let texts = |items: Vec<String>, what: &str| {
        items.iter().map(|item| plain(item, what)).collect::<Result<Vec<Text<4096>>, CliError>>()
    };
    Ok(Deploy {
        image: plain(&args.image, "IMAGE")?,
        name: args.name.as_deref().map(|name| plain(name, "--name")).transpose()?,
        cpu_m: args.cpus,
        memory_bytes: args.memory,
        gpu: args.gpu,
        ports: List::new(args.ports).map_err(|long| too_long("--publish", long))?,
        volumes: List::new(texts(args.volumes, "--volume")?).map_err(|long| too_long("--volume", long))?,
        env: List::new(texts(args.env, "--env")?).map_err(|long| too_long("--env", long))?,
        command: List::new(texts(args.command, "CMD")?).map_err(|long| too_long("CMD", long))?,
        kind: if args.stateless { Kind::Stateless } else { Kind::Stateful },
        mode: (!args.stateless).then_some(args.mode.into()),
        max_delay_ms: args.max_delay,
        max_downtime_ms: args.max_downtime,
        max_dependency_ms: args.max_dependency,
        clients: List::new(args.clients).map_err(|long| too_long("--client", long))?,
    })
}

/// A text of the wire, which has no control characters.
fn plain<const MAX: usize>(text: &str, what: &str) -> Result<Text<MAX>, CliError> {
    if text.chars().any(char::is_control) {
        let reason = "it has a control character, such as a line break".to_owned();
        return Err(CliError::Input {
            what: what.to_owned(),
            reason,
            remedy: "put it into the image, or a file".to_owned(),
        });
    }
    Text::new(text).map_err(|long| too_long(what, long))
}

fn too_long(what: &str, long: TooLong) -> CliError {
    CliError::Input { what: what.to_owned(), reason: long.to_string(), remedy: "make it shorter".to_owned() }
}
