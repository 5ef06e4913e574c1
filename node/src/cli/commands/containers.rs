//! `load`, `deploy`, `ps`, `start`, `stop`, `rm`, `logs`.

use std::path::Path;

use futures::StreamExt;
use godwit_protocol::MilliCpu;
use godwit_protocol::bounded::{List, Text, TooLong};
use godwit_protocol::container::Kind;
use reqwest::Method;

use crate::api::request::Notice;
use crate::api::view::{ContainerState, ContainerView, Deploy, ImageView, LoadImage, LogItem, SiteView, Stream};
use crate::cli::args::DeployArgs;
use crate::cli::client::{ApiClient, ApiError};
use crate::cli::error::CliError;
use crate::cli::output::table::{bytes, cores, or_dash, short, span, table};
use crate::cli::output::{Out, measure_bytes};

/// `godwit load`.
pub async fn load(api: &ApiClient, archive: &Path, name: Option<&str>, out: Out) -> Result<(), CliError> {
    let archive = archive.canonicalize().map_err(CliError::file("find", archive))?;
    let name = name.map(|name| plain(name, "--name")).transpose()?;
    let image: ImageView = api.post(&["v1", "images"], &LoadImage { archive, name }).await?;
    out.show(&image, |image| format!("{}  {}\n", image.image, image.names.join(" ")))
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

/// `godwit ps`.
pub async fn ps(api: &ApiClient, local: bool, out: Out) -> Result<(), CliError> {
    let containers: Vec<ContainerView> = api.get(&["v1", "containers"], &[("local", local.to_string())]).await?;
    out.show(&containers, |containers| containers_table(containers))?;
    if containers.iter().any(|container| !container.local && container.state == ContainerState::Running) {
        out.remark("a container at another site shows as running while that site answers; `godwit ps` there shows if it has stopped");
    }
    Ok(())
}

pub(in crate::cli) fn containers_table(containers: &[ContainerView]) -> String {
    let row = |container: &ContainerView| {
        let usage = container.usage.as_ref();
        vec![
            container.name.clone(),
            short(&container.container),
            container.image.clone(),
            container.owner_name.clone(),
            state(container.state).to_owned(),
            container.mode.name().to_owned(),
            container.address.to_string(),
            or_dash(container.address_v6.map(|address| address.to_string())),
            match usage {
                Some(usage) => format!("{} / {}", cores(usage.cpu_m), cores(container.cpu_m)),
                None => cores(container.cpu_m),
            },
            match usage {
                Some(usage) => format!("{} / {}", bytes(usage.memory_bytes), bytes(container.memory_bytes)),
                None => bytes(container.memory_bytes),
            },
            container.gpu.to_string(),
            span(container.max_delay_ms),
            container.epoch.0.saturating_sub(1).to_string(),
        ]
    };
    let headings = [
        "NAME",
        "CONTAINER",
        "IMAGE",
        "SITE",
        "STATE",
        "MODE",
        "ADDRESS",
        "IPV6",
        ">CPU",
        ">MEMORY",
        ">GPU",
        ">MAX DELAY",
        ">MOVES",
    ];
    table(&headings, &containers.iter().map(row).collect::<Vec<_>>())
}

pub(in crate::cli) fn state(state: ContainerState) -> &'static str {
    match state {
        ContainerState::Running => "running",
        ContainerState::Moving => "moving",
        ContainerState::Frozen => "frozen",
        ContainerState::Stopped => "stopped",
        ContainerState::Failed => "failed",
        ContainerState::Unknown => "unknown",
    }
}

/// `godwit start`.
pub async fn start(api: &ApiClient, containers: &[String], out: Out) -> Result<(), CliError> {
    for container in containers {
        api.act(Method::POST, &["v1", "containers", container, "start"], &[]).await?;
        done(out, container, "started")?;
    }
    Ok(())
}

/// `godwit stop`.
pub async fn stop(api: &ApiClient, containers: &[String], out: Out) -> Result<(), CliError> {
    for container in containers {
        api.act(Method::POST, &["v1", "containers", container, "stop"], &[]).await?;
        done(out, container, "stopped")?;
    }
    Ok(())
}

/// `godwit rm`.
pub async fn remove(api: &ApiClient, containers: &[String], force: bool, out: Out) -> Result<(), CliError> {
    for container in containers {
        api.act(Method::DELETE, &["v1", "containers", container], &[("force", force.to_string())]).await?;
        done(out, container, "removed")?;
    }
    Ok(())
}

fn done(out: Out, container: &str, what: &str) -> Result<(), CliError> {
    if out.json {
        return out.json_line(&serde_json::json!({ "container": container, "done": what }));
    }
    out.text(&format!("{container} {what}\n"))
}

/// `godwit logs`: what the container wrote to standard output and error goes to ours.
pub async fn logs(api: &ApiClient, container: &str, tail: Option<u32>, follow: bool, out: Out) -> Result<(), CliError> {
    let mut query = vec![("follow", follow.to_string())];
    query.extend(tail.map(|tail| ("tail", tail.to_string())));
    let mut lines = api.json_lines::<LogItem>(&["v1", "containers", container, "logs"], &query, "log lines").await?;
    while let Some(line) = lines.next().await {
        let line = match line? {
            LogItem::Line(line) => line,
            LogItem::Cut(fault) => return Err(ApiError::Refused(fault).into()),
        };
        match line.stream {
            _ if out.json => out.json_line(&line)?,
            Stream::Stdout => out.text(&format!("{}\n", line.line))?,
            Stream::Stderr => eprintln!("{}", line.line),
        }
    }
    Ok(())
}
