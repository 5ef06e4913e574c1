//! `godwit profile measure`: runs an image at several CPU limits, and times HTTP requests to it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use godwit_api::view::{AddProfile, ContainerState, ContainerView, DelayPoint, Deploy, ProfileView, ServiceView};
use godwit_options::error::chain;
use godwit_os::deadline::scaled;
use godwit_project::client::ApiClient;
use godwit_project::deployment::constraints::ConstraintArgs;
use godwit_project::deployment::text::{plain, too_long};
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{cores, table};
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::profile::{MAX_POINTS, MAX_WORKLOADS, ProfileName, check_name};
use godwit_protocol::{MilliCpu, Millis};
use reqwest::Method;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::fit::{Fits, fit};
use super::samples::{self, Samples};
use super::{ProfileArgs, plot};

/// How long a container may take to listen, and to answer one request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(300);

/// Requests are repeated for at least this long, because the kernel enforces a CPU limit over periods of 100 ms.
const LEAST_DURATION: Duration = Duration::from_secs(1);

/// The largest body of a request.
const BODY_MAX: u64 = 64 << 20;

/// The interruption of a stateful container's move, if none is given.
const STATEFUL_MOVE: Millis = Millis(250);

/// Arguments of `godwit profile measure`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit profile measure web:3 --port 8080 --request /render --plot delay.svg
  godwit profile measure detect:3 --port 8080 --stateless --save detect --deadline 500ms --publish \\
    --request 'hd=POST /detect @hd.jpg' --request 'uhd=POST /detect @uhd.jpg'
  godwit profile measure --from delays.csv

Run it on a site. It deploys the image there once for each CPU limit, and removes it again.")]
pub struct MeasureArgs {
    /// The image reference
    #[arg(required_unless_present = "from")]
    pub image: Option<String>,
    /// Arguments that replace the image's CMD
    #[arg(last = true, value_name = "CMD")]
    pub command: Vec<String>,
    /// A workload's request: [NAME=][METHOD ]PATH[ @BODY_FILE]; repeatable
    #[arg(long = "request", value_name = "REQUEST", required_unless_present = "from", value_parser = request)]
    pub requests: Vec<Request>,
    /// The container's HTTP port
    #[arg(long, default_value_t = 80)]
    pub port: u16,
    /// The CPU limits to measure at
    #[arg(long, default_value = "0.1,0.25,0.5,1", value_name = "CORES", value_delimiter = ',', value_parser = input::cpus)]
    pub cpus: Vec<MilliCpu>,
    /// The fewest requests for each limit and workload
    #[arg(long, default_value_t = 5, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub repeat: u32,
    /// Fit a CSV file with the columns workload, cpu_percent and delay_s in place of measuring
    #[arg(long, value_name = "FILE", conflicts_with = "requests")]
    pub from: Option<String>,
    /// Draw the measurements and both fits to an SVG file
    #[arg(long, value_name = "FILE")]
    pub plot: Option<PathBuf>,
    /// Save the result as a service with this name
    #[arg(long, value_name = "NAME", requires = "image")]
    pub save: Option<String>,
    /// The deadline of requests that name none [default: twice the first workload's delay at the highest limit]
    #[arg(long, value_name = "TIME", value_parser = input::span, requires = "save")]
    pub deadline: Option<Millis>,
    /// Let anyone use the service through the sites' HTTP ingress
    #[arg(long, requires = "save")]
    pub publish: bool,
    /// The most containers of the service in the mesh
    #[arg(long, default_value_t = 16, value_name = "N")]
    pub max_containers: u16,
    /// Remove a container after this time without a request
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = input::span)]
    pub idle: Millis,
    /// For how long a move interrupts the service [default: 250ms; if stateless, its fastest start]
    #[arg(long, value_name = "TIME", value_parser = input::span)]
    pub move_time: Option<Millis>,
    #[command(flatten)]
    pub common: ProfileArgs,
    /// The sites that may have it
    #[command(flatten)]
    pub constraints: ConstraintArgs,
}

/// The request of one workload.
#[derive(Clone, Debug)]
pub struct Request {
    name: ProfileName,
    method: Method,
    path: String,
    body: Bytes,
}

fn request(text: &str) -> Result<Request, String> {
    let named = text.split_once('=').filter(|(name, _)| !name.contains(['/', ' ']));
    let (name, rest) = named.unwrap_or(("default", text));
    let name = ProfileName::new(name).map_err(|long| long.to_string())?;
    check_name(&name).map_err(|bad| bad.to_string())?;
    let (line, file) = rest.split_once(" @").map_or((rest, None), |(line, file)| (line, Some(file)));
    let (method, path) = match line.split_whitespace().collect::<Vec<_>>()[..] {
        [path] if path.starts_with('/') => (if file.is_some() { Method::POST } else { Method::GET }, path),
        [method, path] if path.starts_with('/') => {
            (method.to_uppercase().parse().map_err(|_| "not an HTTP method")?, path)
        }
        _ => return Err("expected [NAME=][METHOD ]PATH[ @BODY_FILE], such as 'hd=POST /detect @hd.jpg'".to_owned()),
    };
    let read = |file: &str| match std::fs::metadata(file) {
        Ok(found) if found.len() > BODY_MAX || !found.is_file() => {
            Err(format!("{file} is not a file of at most 64 MiB"))
        }
        _ => std::fs::read(file).map_err(|error| format!("cannot read {file}: {error}")),
    };
    Ok(Request { name, method, path: path.to_owned(), body: file.map(read).transpose()?.unwrap_or_default().into() })
}

fn refused(what: &str, reason: String, remedy: &str) -> CliError {
    CliError::Input { what: what.to_owned(), reason, remedy: remedy.to_owned() }
}

/// `godwit profile measure`.
pub async fn measure(
    args: &MeasureArgs,
    api: impl Fn() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let (samples, start) = match &args.from {
        Some(file) => (samples::read(file)?, None),
        None => run_all(&api()?, args, out).await?,
    };
    let fits: Vec<Fits> = samples.iter().map(|(name, points)| fit(name, points)).collect();
    // Before anything that can fail: the measurements took minutes.
    out.show(&fits, |fits| fits_table(fits))?;
    if let Some(file) = &args.plot {
        plot::plot(file, &fits).map_err(|source| CliError::Part { what: "write the plot", source, remedy: None })?;
    }
    if let Some(name) = &args.save {
        let saved: ProfileView = api()?.post(&["v1", "profiles"], &service(name, args, &fits, start)?).await?;
        out.remark(&format!("saved the service {name} with a deadline of {}", saved.deadline_ms));
    }
    Ok(())
}

fn fits_table(fits: &[Fits]) -> String {
    let rows = fits.iter().flat_map(|Fits { kept, other }| {
        let points = kept.model.points.iter().map(|point| format!("{:.0} at {}", point.delay_ms, cores(point.cpu_m)));
        [(kept, "kept", points.collect::<Vec<_>>().join(", ")), (other, "", String::new())].map(
            |(fit, verdict, points)| {
                vec![
                    fit.model.name.to_string(),
                    fit.formula(),
                    format!("{:.0} %", fit.worst_error * 100.0),
                    verdict.to_owned(),
                    points,
                ]
            },
        )
    });
    table(&["WORKLOAD", "DELAY (MS) BY CORES", ">WORST ERROR", "FIT", "MEASURED"], &rows.collect::<Vec<_>>())
}

fn words<const BYTES: usize, const WORDS: usize>(command: &[String]) -> Result<List<Text<BYTES>, WORDS>, CliError> {
    List::new(command.iter().map(|word| plain(word, "CMD")).collect::<Result<_, _>>()?)
        .map_err(|long| too_long("CMD", long))
}

fn service(name: &str, args: &MeasureArgs, fits: &[Fits], start: Option<Millis>) -> Result<AddProfile, CliError> {
    let models = || fits.iter().map(|fits| fits.kept.model.clone());
    let most_cpu = models().map(|model| model.max_cpu_m).max().unwrap_or_default();
    let fastest = models().next().map_or(0.0, |model| model.delay_ms(model.max_cpu_m).max(1.0));
    let twice = Duration::from_secs_f64(fastest.min(1e9) * 2e-3);
    let service = ServiceView {
        image: plain(args.image.as_deref().unwrap_or_default(), "IMAGE")?,
        command: words(&args.command)?,
        port: args.port,
        publish: args.publish,
        max_containers: args.max_containers,
        idle_ms: args.idle,
        move_time_ms: args.move_time.or(start.filter(|_| args.common.stateless)).unwrap_or(STATEFUL_MOVE),
        workloads: List::first(models()),
    };
    Ok(AddProfile {
        constraints: args.constraints.clone().into(),
        service: Some(service),
        ..args.common.request(name, most_cpu, args.deadline.unwrap_or(millis(twice)))?
    })
}

fn millis(duration: Duration) -> Millis {
    Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}

/// The measurements, and the shortest time that a container took to listen.
async fn run_all(api: &ApiClient, args: &MeasureArgs, out: Out) -> Result<(Samples, Option<Millis>), CliError> {
    let mut limits = args.cpus.clone();
    limits.sort_unstable();
    limits.dedup();
    if !(2..=MAX_POINTS).contains(&limits.len()) {
        return Err(refused(
            "--cpus",
            format!("a fit needs 2 to {MAX_POINTS} different limits"),
            "for example 0.1,0.25,0.5,1",
        ));
    }
    let names: std::collections::BTreeSet<_> = args.requests.iter().map(|request| request.name.as_str()).collect();
    if names.len() != args.requests.len() || names.len() > MAX_WORKLOADS {
        let reason = format!("a service has at most {MAX_WORKLOADS} workloads, each with a name of its own");
        return Err(refused("--request", reason, "begin each with NAME="));
    }
    let mut samples: Samples = args.requests.iter().map(|request| (request.name.clone(), Vec::new())).collect();
    let (image, mut starts) = (plain(args.image.as_deref().unwrap_or_default(), "IMAGE")?, Vec::new());
    for cpu_m in limits {
        let bar = out.progress(&format!("measure at {} cores", cores(cpu_m)));
        let deploy = Deploy {
            gpu: args.common.gpu,
            command: words(&args.command)?,
            kind: args.common.kind(),
            constraints: args.constraints.clone().into(),
            // The least tolerant container is the last to leave an overloaded site.
            ..Deploy::new(image.clone(), cpu_m, args.common.memory, Millis(1))
        };
        let container: ContainerView = api.post(&["v1", "containers"], &deploy).await?;
        let measured = tokio::select! {
            measured = run_one(api, &container, args) => measured,
            _ = tokio::signal::ctrl_c() => Err(CliError::Verdict("interrupted".to_owned())),
        };
        api.act(
            Method::DELETE,
            &["v1", "containers", &container.container.to_string()],
            &[("force", "true".to_owned())],
        )
        .await?;
        let (start, delays) = measured?;
        starts.push(start);
        samples.iter_mut().zip(delays).for_each(|((_, points), delay_ms)| points.push(DelayPoint { cpu_m, delay_ms }));
        bar.finish_and_clear();
    }
    Ok((samples, starts.into_iter().min()))
}

/// The time until the container listens, and the mean delay of each workload in milliseconds.
async fn run_one(
    api: &ApiClient,
    container: &ContainerView,
    args: &MeasureArgs,
) -> Result<(Millis, Vec<f64>), CliError> {
    let failed = |reason: String| {
        refused(
            "measure the image",
            reason,
            "check `--port`, `--request` and `--memory`, and run the command on the site itself",
        )
    };
    let (address, begun) = (SocketAddr::new(container.address.0.into(), args.port), Instant::now());
    let api = api.retrying();
    let current = async || api.get::<ContainerView>(&["v1", "containers", &container.container.to_string()], &[]).await;
    while !matches!(timeout(Duration::from_secs(1), TcpStream::connect(address)).await, Ok(Ok(_))) {
        if begun.elapsed() > scaled(RESPONSE_TIMEOUT)
            || matches!(current().await?.state, ContainerState::Stopped | ContainerState::Failed)
        {
            return Err(failed(format!("the container did not listen on port {}", args.port)));
        }
        sleep(Duration::from_millis(50)).await;
    }
    let (start, mut delays) = (millis(begun.elapsed()), Vec::new());
    let http = reqwest::Client::builder().tls_certs_only([]).no_proxy().timeout(scaled(RESPONSE_TIMEOUT)).build();
    let http = http.map_err(|error| failed(chain(&error)))?;
    for Request { name, method, path, body } in &args.requests {
        let once = async || {
            let sent = http.request(method.clone(), format!("http://{address}{path}")).body(body.clone()).send().await;
            let answered = async { sent?.error_for_status()?.bytes().await };
            answered.await.map_err(|error| failed(format!("the request `{name}` failed: {}", chain(&error))))
        };
        // The first request warms the caches.
        once().await?;
        let (begun, mut count) = (Instant::now(), 0);
        while count < args.repeat || begun.elapsed() < LEAST_DURATION {
            once().await?;
            count += 1;
        }
        delays.push(begun.elapsed().as_secs_f64() * 1e3 / f64::from(count));
    }
    if current().await?.epoch != container.epoch {
        let remedy = "measure at a site that is less busy, or with lower `--cpus`";
        return Err(refused("measure the image", "the container was migrated meanwhile".to_owned(), remedy));
    }
    Ok((start, delays))
}
