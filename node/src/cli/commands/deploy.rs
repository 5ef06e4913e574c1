//! `godwit deploy`: runs a container and registers it in the mesh.

use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::ArgPredicate::IsPresent;
use godwit_api::lasting::{NO_BACKUP, NO_PROTECTION};
use godwit_api::view::{
    ChangeFleet, Deploy, FleetOptions, OnSiteLoss, ProfileView, ReservationView, Revise, VolumeList,
};
use godwit_options::{HostAccess, OnDrain};
use godwit_project::client::containers::{self, all_gpus, pending_note, warn_if_too_large};
use godwit_project::client::{ApiClient, first_second, profiles, vehicles, volumes};
use godwit_project::deployment::backup::ScheduleArgs;
use godwit_project::deployment::constraints::ConstraintArgs;
use godwit_project::deployment::devices::{self, HookArgs, ShareArgs};
use godwit_project::deployment::limits;
use godwit_project::deployment::mode::MoveMode;
use godwit_project::deployment::mounts::{self, Mount, MountList, PathUser, ProjectPaths};
use godwit_project::deployment::ports::PortMapping;
use godwit_project::deployment::process::set_process;
use godwit_project::deployment::run_options::{self, Gpus, RunArgs};
use godwit_project::deployment::text::{plain, texts, too_long};
use godwit_project::files::fill;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::moment;
use godwit_protocol::bounded::{List, Text};
use godwit_protocol::container::{Kind, Mode};
use godwit_protocol::device::GPU;
use godwit_protocol::fleet::MAX_REPLICAS;
use godwit_protocol::{Bytes, ClientId, MilliCpu, Millis};

use crate::cli::fleet_changes::{self, HEADING, PolicyArgs, WaitArgs};

/// Arguments of `godwit deploy`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit deploy redis:7
  godwit deploy --name cam --cpus 0.5 --memory 256m -p 8080:80 -e MODE=fast registry.example/cam:2 -- --verbose
  godwit deploy -d --restart always -v pgdata:/var/lib/postgresql/data --env-file db.env postgres:17
  godwit deploy --on-site-loss resume redis:7
  godwit deploy --name web --replicas 3 -p 8080:80 nginx:1.29
  godwit deploy --site faro --tenant acme redis:7
  godwit deploy --operators own --require region=north redis:7
  godwit deploy --profile camera registry.example/cam:2
  godwit deploy --stateless --memory 64m nginx:1.29
  godwit deploy --client car-7 --max-delay 50ms driving-assistant:1

Exit code 1 if the container fails in its first second. It stays deployed, so that `godwit logs` shows why.")]
pub struct DeployArgs {
    /// The image reference
    pub image: String,
    /// Arguments that replace the image's CMD; after `--` if the first begins with `-`
    #[arg(trailing_var_arg = true, value_name = "CMD")]
    pub command: Vec<String>,
    /// The container's name, unique within its tenant [default: derived from the image's name]
    #[arg(long)]
    pub name: Option<String>,
    /// The site that is to run it; an image that this site has is sent along [default: this site]
    #[arg(long, value_name = "SITE")]
    pub site: Option<String>,
    /// The sites that may have it
    #[command(flatten)]
    pub constraints: ConstraintArgs,
    /// The container's tenant; it reaches only that tenant's containers [default: the user's tenant]
    #[arg(long)]
    pub tenant: Option<String>,
    /// Take the limits, the kind, the priority and the tolerated delay from this profile
    #[arg(long, value_name = "NAME")]
    pub profile: Option<String>,
    /// CPU limit in cores, in steps of 0.001; 0 for none [default: the profile's, or none]
    #[arg(long, value_name = "CORES", value_parser = limits::cpus)]
    pub cpus: Option<MilliCpu>,
    /// Memory limit, such as 256m, 1g or 1.5g; 0 for none [default: the profile's, or none]
    #[arg(long, short, value_name = "SIZE", value_parser = limits::memory)]
    pub memory: Option<Bytes>,
    /// The cores that a site must have free to take the container [default: the limit, or else the measured use]
    #[arg(long, value_name = "CORES", value_parser = limits::cpus)]
    pub cpu_reservation: Option<MilliCpu>,
    /// The memory that a site must have free to take the container [default: the limit, or else the measured use]
    #[arg(long, value_name = "SIZE", value_parser = limits::memory)]
    pub memory_reservation: Option<Bytes>,
    /// Number of GPUs that the container needs
    #[arg(long, default_value = "0", default_value_if("profile", IsPresent, None), value_name = "N")]
    pub gpu: Option<u16>,
    /// The same, as for `docker run`; `all` means as many as its first site has
    #[arg(long, value_name = "N|all", value_parser = run_options::gpus, conflicts_with = "gpu")]
    pub gpus: Option<Gpus>,
    /// `nvidia` gives it all GPUs of its site, as `--device nvidia.com/gpu=all` does
    #[arg(long, value_name = "NAME", value_parser = ["runc", "nvidia"])]
    runtime: Option<String>,
    #[command(flatten)]
    share: ShareArgs,
    #[command(flatten)]
    hooks: HookArgs,
    /// Restart it at another site, with its files, when it has to move and cannot keep its memory
    #[arg(long)]
    may_restart: bool,
    /// Show it this processor and kernel, so that its memory moves between unlike machines [default: the site's setting]
    #[arg(long, value_enum, value_name = "NAME")]
    baseline: Option<godwit_options::BaselineChoice>,
    /// Run it as a job at these times: a cron expression and a time zone, such as '30 2 * * * Europe/Berlin'; UTC without one
    #[arg(long, value_name = "CRON")]
    schedule: Option<godwit_options::JobSchedule>,
    /// Stop a job's run after this long, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = godwit_project::terminal::input::run_timeout, requires = "schedule")]
    run_timeout: Option<godwit_options::RunTimeout>,
    /// Sleep after this long without a packet for it, such as 10m, or `never`; a packet wakes it
    #[arg(long, value_name = "DURATION", value_parser = godwit_project::terminal::input::sleep_after)]
    sleep_after: Option<godwit_options::SleepAfter>,
    /// Publish a port or range at its first site and wherever it runs, such as 8080:80, 127.0.0.1:53:53/udp, or :80 for any free host port
    #[arg(long = "publish", short = 'p', value_name = "PORT", value_parser = PortMapping::parse)]
    pub ports: Vec<PortMapping>,
    /// Publish its ports only at these sites of its operator, or at `all`, wherever it runs
    #[arg(long, value_name = "SITES", value_delimiter = ',')]
    pub publish_at: Vec<String>,
    /// Add a volume (PATH), one that outlives the container (NAME:PATH), or a copy of a path in this directory (./DIR:PATH); `:ro` makes it read-only. Any other host path pins the container, except a small file with `:ro` and --copy-paths
    #[arg(long = "volume", short = 'v', value_name = "MOUNT")]
    pub volumes: Vec<String>,
    /// Copy the paths in this directory that it can write, and small `:ro` files outside it, so that it can move; host and container then see none of each other's writes
    #[arg(long)]
    pub copy_paths: bool,
    /// Set an environment variable; KEY alone takes the value from this environment
    #[arg(long = "env", short = 'e', value_name = "KEY=VALUE", value_parser = input::variable)]
    pub env: Vec<String>,
    /// Read environment variables from a file of KEY=VALUE lines; repeatable
    #[arg(long = "env-file", value_name = "FILE")]
    pub env_files: Vec<PathBuf>,
    /// The container's host name [default: its name]
    #[arg(long, value_name = "NAME")]
    pub hostname: Option<String>,
    /// A further name by which containers resolve it; repeatable
    #[arg(long = "network-alias", value_name = "NAME")]
    pub aliases: Vec<String>,
    /// Also join the network that all operators share [default: reach only the containers of the same operator]
    #[arg(long)]
    pub shared_network: bool,
    /// Restart the container at each move, with its volumes and no other state
    #[arg(long, conflicts_with = "mode")]
    pub stateless: bool,
    /// How a drain may move it [default: move]
    #[arg(long, value_enum, value_name = "HOW")]
    on_drain: Option<OnDrain>,
    /// How the container's memory is migrated [default: pre-copy, or that of its group]
    #[arg(long, value_enum, value_name = "MODE")]
    pub mode: Option<MoveMode>,
    /// What happens to the container when its site is lost [default: as for the last container on its volumes, or wait]
    #[arg(long, value_enum, value_name = "ACTION")]
    pub on_site_loss: Option<OnSiteLoss>,
    /// The time between two checkpoints of a protected container [default: 5s]
    #[arg(long, value_name = "TIME", value_parser = input::duration)]
    pub checkpoint_every: Option<Millis>,
    /// Downtime limit for a migration; a site that predicts more declines [default: no limit]
    #[arg(long, default_value = "0ms", hide_default_value = true, value_name = "TIME", value_parser = input::span)]
    pub max_downtime: Millis,
    /// Alert the operator if the container depends on its source for longer after a migration [default: no limit]
    #[arg(long, default_value = "0ms", hide_default_value = true, value_name = "TIME", value_parser = input::span)]
    pub max_dependency: Millis,
    /// The delay that the container's users tolerate; an overloaded site offers the most tolerant container first
    #[arg(long, default_value = "100ms", default_value_if("profile", IsPresent, None), value_name = "TIME", value_parser = input::span)]
    pub max_delay: Option<Millis>,
    /// A client whose signal reports may trigger a migration, by id or enrolled name; repeatable; `godwit update` changes the clients later
    #[arg(long = "client", value_name = "CLIENT")]
    pub clients: Vec<String>,
    /// Run so many replicas, spread over your sites, behind its ports and its name
    #[arg(long, value_name = "N", conflicts_with = "site", value_parser = clap::value_parser!(u16).range(..=i64::from(MAX_REPLICAS)), help_heading = HEADING)]
    replicas: Option<u16>,
    /// Run one at each of your sites that the constraints allow, also at those that join later
    #[arg(long, conflicts_with_all = ["site", "replicas", "max_per_site", "replace_after"], help_heading = HEADING)]
    every_site: bool,
    /// Run one for each of your vehicles, from its first attachment on. It follows the vehicle, and sleeps while that is away
    #[arg(long, conflicts_with_all = ["site", "replicas", "every_site", "max_per_site", "replace_after"], help_heading = HEADING)]
    each_client: bool,
    /// Only for the vehicles with this label (KEY=VALUE), or without it (KEY!=VALUE); repeatable
    #[arg(long = "client-label", value_name = "LABEL", requires = "each_client", help_heading = HEADING)]
    client_labels: Vec<godwit_protocol::constraints::Requirement>,
    #[command(flatten)]
    policy: PolicyArgs,
    #[command(flatten)]
    wait: WaitArgs,
    /// Its schedule of backups
    #[command(flatten)]
    backup: ScheduleArgs,
    /// Further options
    #[command(flatten)]
    pub run: RunArgs,
}

impl DeployArgs {
    /// Whether the `-c SCRIPT` of `--entrypoint sh IMAGE -c SCRIPT` was read as the configuration file.
    pub(in crate::cli) fn has_lost_script(&self, config: Option<&Path>) -> bool {
        self.run.entrypoint.is_some() && config.is_some_and(|file| !file.exists())
    }

    /// The rule and the policies, if the flags ask for a fleet. One replica is none.
    fn fleet(&self) -> Result<Option<FleetOptions>, CliError> {
        let options = FleetOptions {
            replicas: self.replicas.filter(|count| *count != 1),
            every_site: self.every_site,
            each_client: self.each_client,
            client_labels: self.client_labels.iter().map(ToString::to_string).collect(),
            ..self.policy.options()
        };
        if options.rule().is_none() && options != FleetOptions::default() {
            return Err(CliError::Input {
                what: "`--update-*`, `--max-per-site` and `--replace-after`".to_owned(),
                reason: "they apply only to a fleet".to_owned(),
                remedy: "add `--every-site`, `--each-client`, or `--replicas` with 2 or more".to_owned(),
            });
        }
        Ok(options.rule().map(|_| options))
    }

    /// Adds the devices that have CDI names, and returns the number of GPUs by all flags.
    fn add_devices(&self, host: &mut HostAccess) -> Result<Option<Gpus>, CliError> {
        let counted = self.gpus.or(self.gpu.filter(|count| *count > 0).map(Gpus::Count));
        let mut names = Vec::from_iter(self.run.host.device.iter().filter(|it| devices::is_cdi_name(it)).cloned());
        if self.runtime.as_deref() == Some("nvidia") && counted.is_none() && !names.iter().any(|it| it.starts_with(GPU))
        {
            names.push(format!("{GPU}=all"));
        }
        let named = devices::add_named(host, &names).map_err(|reason| CliError::Input {
            what: "--device".to_owned(),
            reason,
            remedy: "`godwit sites` lists the devices".to_owned(),
        })?;
        Ok(named.max(counted))
    }
}

/// `godwit deploy`.
pub async fn deploy(api: &ApiClient, args: DeployArgs, out: Out) -> Result<(), CliError> {
    let profile = match &args.profile {
        Some(name) => Some(profiles::named(api, name, args.tenant.as_deref()).await?),
        None => None,
    };
    let wants_all_gpus = args.add_devices(&mut HostAccess::default())? == Some(Gpus::All);
    let (volumes, may_copy, fleet, wait) = (args.volumes.clone(), args.copy_paths, args.fleet()?, args.wait);
    let clients = vehicles::resolve(api, &args.clients).await?;
    let refused = [(NO_PROTECTION, args.on_site_loss == Some(OnSiteLoss::Wait)), (NO_BACKUP, args.backup.is_off())];
    let mut deploy = request(args, clients, profile.as_ref())?;
    let paths = add_mounts(&volumes, may_copy, &mut deploy, out)?;
    let mut list = VolumeList::default();
    if !deploy.options.named_volumes.is_empty() {
        list = volumes::list(api, deploy.tenant.as_ref().map(|tenant| tenant.as_str()), out).await?;
        let labels = refused.into_iter().filter(|(_, is_off)| *is_off && !list.predecessors.is_empty());
        deploy.options.labels.extend(labels.map(|(label, _)| (label.to_owned(), String::new())));
        list.pass_on(&mut deploy).iter().for_each(|note| eprintln!("note: {note}"));
    }
    if let Some(options) = fleet {
        deploy = paths.packed(&deploy).map_err(|reason| CliError::Input {
            what: "the fleet".to_owned(),
            reason: format!("it {reason}"),
            remedy: "leave that out, or deploy single containers".to_owned(),
        })?;
        deploy.gpu = if wants_all_gpus { all_gpus(api, None).await? } else { deploy.gpu };
        let revise = Some(Revise { deploy: Some(Box::new(deploy)), ..Revise::default() });
        return fleet_changes::run(api, None, &ChangeFleet { revise, options, ..ChangeFleet::default() }, wait, out)
            .await;
    }
    let has_named_site = deploy.site.is_some();
    volumes::check_whereabouts(&list, &deploy, has_named_site)?;
    volumes::follow_volumes(api, &mut deploy, |_| false, out).await?;
    if has_named_site {
        volumes::supersede_others(api, &deploy, false, out).await?;
    }
    if wants_all_gpus {
        deploy.gpu = all_gpus(api, deploy.site.as_deref()).await?;
    }
    if !paths.volumes.is_empty() {
        let fill = fill::check(api, &paths, &deploy, out).await?;
        api.post_empty(&["v1", "deployments", "check"], &deploy).await?;
        fill.copy(api, &mut deploy, out).await?;
    }
    let container = containers::deploy(api, &deploy, out).await?;
    if let Some(note) = pending_note(std::slice::from_ref(&container)) {
        out.remark(&note);
    }
    if !deploy.options.network.entry_sites.is_empty() {
        out.remark("note: `godwit ps` shows which entry sites have opened its ports");
    }
    if let Some(first) = container.schedule.as_ref().and_then(|schedule| schedule.next_after(api.answered_at())) {
        out.remark(&format!(
            "its first run is at {} UTC; `godwit start {}` runs it now",
            moment(first),
            container.name
        ));
    }
    if let Some(address) = container.lan_address {
        out.remark(&format!("note: all of its ports answer at {address} on the LAN"));
    }
    if let Some(note) = deploy.options.capability_note() {
        out.remark(&format!("note: {note}"));
    }
    if let Some(reason) = deploy.options.pinned_because() {
        out.remark(&format!("note: pinned to its site, because {reason}"));
    }
    out.show(&container, |container| {
        format!("{}  {}  at {}\n", container.container, container.name, container.address)
    })?;
    warn_if_too_large(api, &container, out).await;
    if !wait.no_wait && container.schedule.is_none() {
        first_second::watch(api, &container, None).await?;
    }
    Ok(())
}

/// Adds the mounts of `--volume`. The working directory counts as the project.
fn add_mounts(volumes: &[String], may_copy: bool, deploy: &mut Deploy, out: Out) -> Result<ProjectPaths, CliError> {
    let base = std::env::current_dir().unwrap_or_else(|_| "/".into());
    let mut list = MountList::new(&base, deploy.constraints.pin == Some(true), &deploy.options.files);
    list.paths.may_copy = may_copy;
    for text in volumes {
        let added = Mount::parse(text, &base).and_then(|mount| list.add(mount, &mut deploy.options));
        added.map_err(|reason| CliError::Input {
            what: format!("--volume {text}"),
            reason,
            remedy: "`godwit deploy --help` shows the forms".to_owned(),
        })?;
    }
    fill::refuse_unchosen(list.paths.unchosen_files(&[]), fill::CHOICE_BY_FLAGS)?;
    deploy.volumes = texts(&list.anonymous, "--volume")?;
    let name = deploy.name.as_ref().map_or_else(|| format!("{:08x}", rand::random::<u32>()), ToString::to_string);
    let notes = mounts::share(
        &base.to_string_lossy(),
        &mut [PathUser { name: &name, paths: &mut list.paths, deploy, runs: true }],
    );
    list.notes.iter().chain(&notes).for_each(|note| out.remark(&format!("note: {note}")));
    Ok(list.paths)
}

fn request(args: DeployArgs, clients: Vec<ClientId>, profile: Option<&ProfileView>) -> Result<Deploy, CliError> {
    let stateless = args.stateless || profile.is_some_and(|profile| profile.kind == Kind::Stateless);
    let mut devices = HostAccess::default();
    let gpus = args.add_devices(&mut devices)?;
    let mut options = args.run.options()?;
    options.host.schedule.clone_from(&args.schedule);
    options.host.run_timeout_ms = args.run_timeout;
    (options.host.sleep_after_ms, options.host.baseline) = (args.sleep_after, args.baseline);
    (options.host.hooks, options.host.may_restart) = (args.hooks.hooks(), args.may_restart);
    options.host.device_kinds = devices.device_kinds;
    let usual = profile.and_then(|profile| profile.gpu_share).filter(|_| args.gpu != Some(0));
    options.host.device_share = args.share.over(usual.or(devices.device_share));
    let cpu = args.cpus.or(profile.map(|profile| profile.cpu_m));
    let memory = args.memory.or(profile.map(|profile| profile.memory_bytes));
    let from_files = args.env_files.iter().map(|file| run_options::env_file(file)).collect::<Result<Vec<_>, _>>()?;
    let mut deploy = Deploy {
        tenant: args.tenant.as_deref().map(|tenant| plain(tenant, "--tenant")).transpose()?,
        site: args.site,
        constraints: args.constraints.into(),
        image: plain(&args.image, "IMAGE")?,
        name: args.name.as_deref().map(|name| plain(name, "--name")).transpose()?,
        profile: profile.map(|profile| Text::clipped(&profile.name)),
        reservation: ReservationView { cpu_m: args.cpu_reservation, memory_bytes: args.memory_reservation },
        cpu_m: cpu.unwrap_or_default(),
        memory_bytes: memory.unwrap_or_default(),
        gpu: gpus
            .and_then(|gpus| if let Gpus::Count(count) = gpus { Some(count) } else { None })
            .or(args.gpu)
            .or(profile.map(|profile| profile.gpu))
            .unwrap_or(0),
        ports: List::default(),
        volumes: List::default(),
        env: List::default(),
        command: List::default(),
        kind: if stateless { Kind::Stateless } else { Kind::Stateful },
        mode: args.mode.map(Mode::from),
        max_delay_ms: args.max_delay.or(profile.map(|profile| profile.deadline_ms)).unwrap_or_default(),
        max_downtime_ms: args.max_downtime,
        max_dependency_ms: args.max_dependency,
        clients: List::new(clients).map_err(|long| too_long("--client", long))?,
        hostname: args.hostname,
        options,
        multiline_env: Vec::new(),
        multiline_command: Vec::new(),
        project: None,
        aliases: List::default(),
        shared_network: args.shared_network,
        on_site_loss: args.on_site_loss.unwrap_or_default(),
        checkpoint_every_ms: args.checkpoint_every,
    };
    args.aliases.iter().try_for_each(|alias| plain::<63>(alias, "--network-alias").map(drop))?;
    deploy.options.network.networks.values_mut().for_each(|attachment| attachment.aliases.clone_from(&args.aliases));
    godwit_project::deployment::networks::set_aliases(&mut deploy, &args.aliases);
    deploy.options.labels.extend(args.on_drain.and_then(OnDrain::label));
    deploy.options.network.entry_sites = godwit_project::deployment::ports::entry_sites(args.publish_at);
    deploy.options.host.backup = args.backup.schedule();
    args.ports.iter().try_for_each(|port| port.add_to(&mut deploy)).map_err(|reason| CliError::Input {
        what: "--publish".to_owned(),
        reason,
        remedy: "`godwit deploy --help` shows the forms".to_owned(),
    })?;
    set_process(&mut deploy, args.command, [from_files.concat(), args.env].concat())?;
    Ok(deploy)
}
