//! `godwit profile`: named quotas, priorities and deadlines, and the delay models of services.

mod fit;
mod measure;
mod plot;
mod samples;

use clap::{Args, Subcommand};
use godwit_api::view::{AddProfile, ProfileView, ServiceView};
use godwit_project::client::ApiClient;
use godwit_project::client::profiles::list;
use godwit_project::deployment::devices::ShareArgs;
use godwit_project::deployment::text::plain;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, cores, or_dash, span, table};
use godwit_protocol::container::Kind;
use godwit_protocol::{Bytes, MilliCpu, Millis};
use reqwest::Method;

use crate::cli::container_text::gpus;

/// `godwit profile`.
#[derive(Debug, Subcommand)]
pub enum ProfileCommand {
    /// List the mesh's profiles
    #[command(after_help = "Examples:\n  godwit profile list")]
    List,
    /// Add a profile for `godwit deploy --profile`
    #[command(after_help = "\
Examples:
  godwit profile add camera --cpus 0.5 --memory 256m --priority 8 --deadline 50ms
  godwit deploy --profile camera registry.example/cam:2")]
    Add {
        /// The profile's name
        name: String,
        /// The highest CPU limit of a container
        #[arg(long, default_value = "1", value_name = "CORES", value_parser = input::cpus)]
        cpus: MilliCpu,
        /// The delay that its containers' users tolerate
        #[arg(long, default_value = "100ms", value_name = "TIME", value_parser = input::span)]
        deadline: Millis,
        /// The profile's tenant [default: the user's tenant]
        #[arg(long)]
        tenant: Option<String>,
        #[command(flatten)]
        common: ProfileArgs,
    },
    /// Remove a profile; its containers keep running
    #[command(after_help = "Examples:\n  godwit profile rm camera")]
    Rm {
        /// Profile name, id or unique id prefix
        name: String,
    },
    /// Measure a service's delay at several CPU limits, fit a model, and save it as a profile
    Measure(Box<measure::MeasureArgs>),
}

/// The arguments that `add` and `measure` share.
#[derive(Args, Debug)]
pub struct ProfileArgs {
    /// The highest memory limit of a container
    #[arg(long, short, default_value = "256m", value_name = "SIZE", value_parser = input::bytes)]
    pub memory: Bytes,
    /// The GPUs of a container
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub gpu: u16,
    #[command(flatten)]
    share: ShareArgs,
    /// Restart containers at the target instead of migrating their state
    #[arg(long)]
    pub stateless: bool,
    /// 0 to 9; containers of a lower priority leave a full site first
    #[arg(long, default_value_t = 5, value_name = "N", value_parser = clap::value_parser!(u8).range(0..=9))]
    pub priority: u8,
    /// Replace the profile of this name, if there is one
    #[arg(long)]
    pub replace: bool,
}

impl ProfileArgs {
    const fn kind(&self) -> Kind {
        if self.stateless { Kind::Stateless } else { Kind::Stateful }
    }

    fn request(&self, name: &str, cpu_m: MilliCpu, deadline_ms: Millis) -> Result<AddProfile, CliError> {
        Ok(AddProfile {
            name: plain(name, "the profile's name")?,
            tenant: None,
            cpu_m,
            memory_bytes: self.memory,
            gpu: self.gpu,
            kind: Some(self.kind()),
            priority: Some(self.priority),
            deadline_ms,
            service: None,
            constraints: Default::default(),
            replace: self.replace,
            gpu_share: self.share.over(None),
        })
    }
}

/// Runs a subcommand of `godwit profile`.
pub async fn run(
    command: ProfileCommand,
    api: impl Fn() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    match command {
        ProfileCommand::List => out.show(&list(&api()?).await?, |all| profiles_table(all)),
        ProfileCommand::Add { name, cpus, deadline, tenant, common } => {
            let tenant = tenant.map(|tenant| plain(&tenant, "--tenant")).transpose()?;
            let add = AddProfile { tenant, ..common.request(&name, cpus, deadline)? };
            out.show(&api()?.post(&["v1", "profiles"], &add).await?, |added| {
                profiles_table(std::slice::from_ref(added))
            })
        }
        ProfileCommand::Rm { name } => {
            api()?.act(Method::DELETE, &["v1", "profiles", &name], &[]).await?;
            out.done(&format!("removed the profile {name}"))
        }
        ProfileCommand::Measure(args) => measure::measure(&args, api, out).await,
    }
}

fn profiles_table(profiles: &[ProfileView]) -> String {
    let row = |one: &ProfileView| {
        let service = |service: &ServiceView| {
            let workloads: Vec<&str> = service.workloads.iter().map(|workload| workload.name.as_str()).collect();
            format!(
                "{} ({}), {} of {} running",
                service.image,
                workloads.join(", "),
                one.containers,
                service.max_containers
            )
        };
        vec![
            one.name.clone(),
            or_dash(one.tenant.clone()),
            cores(one.cpu_m),
            bytes(one.memory_bytes),
            gpus(one.gpu, one.gpu_share),
            format!("{:?}", one.kind).to_lowercase(),
            one.priority.to_string(),
            span(one.deadline_ms),
            or_dash(one.service.as_ref().map(service)),
        ]
    };
    let headings = ["NAME", "TENANT", ">CPU", ">MEMORY", ">GPU", "KIND", ">PRIORITY", ">DEADLINE", "SERVICE"];
    table(&headings, &profiles.iter().map(row).collect::<Vec<_>>())
}
