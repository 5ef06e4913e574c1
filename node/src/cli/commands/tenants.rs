//! `godwit tenant`: this site's tenants and their quotas.

use clap::{Args, Subcommand};
use godwit_api::view::{AddTenant, Quota, TenantView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, cores, table};
use godwit_protocol::{Bytes, MilliCpu};
use reqwest::Method;

/// `godwit tenant`.
#[derive(Debug, Subcommand)]
pub enum TenantCommand {
    /// List the tenants, with their use of their quotas
    #[command(after_help = "Examples:\n  godwit tenant list")]
    List,
    /// Add a tenant
    #[command(after_help = "Examples:\n  godwit tenant add acme --cpus 4 --memory 8g --containers 20")]
    Add {
        /// The tenant.
        #[command(flatten)]
        args: TenantArgs,
        /// Give it the volumes, images and profiles that its name has already
        #[arg(long)]
        adopt: bool,
    },
    /// Replace a tenant's quota; a limit that is not given is lifted
    #[command(after_help = "Examples:\n  godwit tenant set acme --cpus 8 --memory 8g --gpu 1")]
    Set(TenantArgs),
    /// Remove a tenant that has no users and no containers
    #[command(after_help = "Examples:\n  godwit tenant rm acme")]
    Rm {
        /// The tenant's name
        name: String,
    },
}

/// A tenant with its quota.
#[derive(Args, Debug)]
pub struct TenantArgs {
    /// The tenant's name
    pub name: String,
    /// The most CPU of all its containers [default: no limit]
    #[arg(long, value_name = "CORES", value_parser = input::cpus)]
    pub cpus: Option<MilliCpu>,
    /// The most memory of all its containers [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = input::bytes)]
    pub memory: Option<Bytes>,
    /// The most GPUs [default: no limit]
    #[arg(long, value_name = "N")]
    pub gpu: Option<u64>,
    /// The most containers [default: no limit]
    #[arg(long, value_name = "N")]
    pub containers: Option<u64>,
}

impl TenantArgs {
    fn quota(&self) -> Quota {
        let (cpu_m, memory_bytes) = (self.cpus.map(|cpu| cpu.0.into()), self.memory.map(|memory| memory.0));
        Quota { cpu_m, memory_bytes, gpu: self.gpu, containers: self.containers }
    }
}

/// Runs a subcommand of `godwit tenant`.
pub async fn run(api: &ApiClient, command: TenantCommand, out: Out) -> Result<(), CliError> {
    let changed: TenantView = match command {
        TenantCommand::List => {
            return out.show(&api.get(&["v1", "tenants"], &[]).await?, |all: &Vec<_>| tenants_table(all));
        }
        TenantCommand::Rm { name } => {
            api.act(Method::DELETE, &["v1", "tenants", &name], &[]).await?;
            out.remark("its volumes, images and profiles stay, and so do its users at other sites");
            return out.done(&format!("removed the tenant {name}"));
        }
        TenantCommand::Add { args, adopt } => {
            let query = Vec::from_iter(adopt.then(|| ("adopt", "true".to_owned())));
            api.post_with(&["v1", "tenants"], &query, &AddTenant { quota: args.quota(), name: args.name }).await?
        }
        TenantCommand::Set(args) => api.post(&["v1", "tenants", &args.name], &args.quota()).await?,
    };
    out.show(&changed, |tenant| tenants_table(std::slice::from_ref(tenant)))
}

fn tenants_table(tenants: &[TenantView]) -> String {
    let of = |used: u64, most: Option<u64>, show: fn(u64) -> String| {
        most.map_or_else(|| show(used), |most| format!("{} / {}", show(used), show(most)))
    };
    let row = |TenantView { name, quota, used, users }: &TenantView| {
        vec![
            name.clone(),
            of(used.cpu_m, quota.cpu_m, |cpu| cores(MilliCpu(u32::try_from(cpu).unwrap_or(u32::MAX)))),
            of(used.memory_bytes, quota.memory_bytes, |memory| bytes(Bytes(memory))),
            of(used.gpu, quota.gpu, |count| count.to_string()),
            of(used.containers, quota.containers, |count| count.to_string()),
            users.to_string(),
        ]
    };
    table(&["NAME", ">CPU", ">MEMORY", ">GPU", ">CONTAINERS", ">USERS"], &tenants.iter().map(row).collect::<Vec<_>>())
}
