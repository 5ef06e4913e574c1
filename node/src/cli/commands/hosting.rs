//! `godwit hosting`: the agreements by which operators run each other's containers.

use clap::{Args, Subcommand};
use godwit_api::view::{AgreementView, BudgetView, HostingChange, HostingView};
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::input;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{bytes, cores, or_dash, short, table};
use godwit_protocol::hosting::Budget;
use godwit_protocol::{Bytes, MilliCpu};

const PATH: &[&str] = &["v1", "hosting"];

#[derive(Debug, Subcommand)]
pub enum HostingCommand {
    /// Let another operator's containers run at your sites, within a budget at each
    #[command(after_help = "\
Examples:
  godwit hosting allow faro --containers 10 --cpus 4 --memory 8g
  godwit hosting allow 3f9a12c04be7 --containers 2 --cpus 1 --memory 1g --with-memory

It replaces the earlier budget. Containers count with their limits, whatever they use.")]
    Allow {
        #[command(flatten)]
        partner: Partner,
        /// The most containers at each site, with stopped ones and standbys
        #[arg(long, value_name = "N")]
        containers: u32,
        /// The most that their CPU limits add up to
        #[arg(long = "cpus", value_name = "CORES", value_parser = input::cpus)]
        cpu: MilliCpu,
        /// The most that their memory limits add up to
        #[arg(long, value_name = "SIZE", value_parser = input::bytes)]
        memory: Bytes,
        /// The most GPUs
        #[arg(long, value_name = "N", default_value = "0")]
        gpus: u16,
    },
    /// Let your new containers run at another operator's sites, which can then read their secrets
    #[command(after_help = "Examples:\n  godwit hosting use porto\n  godwit hosting use porto --with-memory")]
    Use(Partner),
    /// End your side of an agreement
    #[command(after_help = "\
Examples:
  godwit hosting end faro

Your containers no longer move to its sites, nor its containers to yours. Those that are there stay until you move or remove them.")]
    End {
        /// The operator's key, at least 12 digits of it, or the name of one of its sites
        operator: String,
    },
    /// List the other operators, and what each side has agreed to
    #[command(visible_alias = "ls", after_help = "Examples:\n  godwit hosting list")]
    List,
}

#[derive(Args, Debug)]
pub struct Partner {
    /// The operator's key, at least 12 digits of it, or the name of one of its sites
    operator: String,
    /// Restore the memory that its sites send, of its containers and of yours. CRIU does that as root: see docs/hosting.md
    #[arg(long)]
    with_memory: bool,
    /// Take only files from its sites, so that containers restart when they come; the default of a new agreement
    #[arg(long, conflicts_with = "with_memory")]
    only_files: bool,
}

impl From<Partner> for HostingChange {
    fn from(partner: Partner) -> Self {
        let with_memory = (partner.with_memory || partner.only_files).then_some(partner.with_memory);
        Self { operator: partner.operator, with_memory, ..Self::default() }
    }
}

pub async fn run(api: &ApiClient, command: HostingCommand, out: Out) -> Result<(), CliError> {
    let (mut change, mut hint) = (HostingChange::default(), None);
    let view: HostingView = match command {
        HostingCommand::List => api.get(PATH, &[]).await?,
        HostingCommand::Allow { partner, containers, cpu, memory, gpus } => {
            change = partner.into();
            change.budget = Some(Budget { containers, cpu, memory, gpus }.into());
            api.post(PATH, &change).await?
        }
        HostingCommand::Use(partner) => {
            change = partner.into();
            change.may_run_ours = Some(true);
            hint = Some(
                "this holds for new containers, and not for fleets or replicas; for those and for existing ones, give `--operators own,OPERATOR`",
            );
            api.post(PATH, &change).await?
        }
        HostingCommand::End { operator } => {
            (change.operator, change.end) = (operator, true);
            api.post(PATH, &change).await?
        }
    };
    out.show(&view, text)?;
    let notes = view.notes.iter().map(String::as_str).chain(hint);
    notes.for_each(|note| out.remark(&format!("note: {note}")));
    Ok(())
}

fn text(view: &HostingView) -> String {
    if view.partners.is_empty() {
        return "the mesh has no other operator\n".to_owned();
    }
    let amount = |its: BudgetView| {
        let gpus = if its.gpus > 0 { format!(", {} GPU", its.gpus) } else { String::new() };
        format!("{}: {} CPU, {}{gpus}", its.containers, cores(its.cpu_m), bytes(its.memory_bytes))
    };
    let hosts = |host: AgreementView, guest: AgreementView| match (host.budget, guest.uses_other) {
        (Some(budget), true) => amount(budget),
        (Some(budget), false) => format!("{} (no `hosting use`)", amount(budget)),
        (None, is_used) => if is_used { "no (no `hosting allow`)" } else { "no" }.to_owned(),
    };
    let takes = |side: AgreementView| if side.with_memory { "memory" } else { "files" }.to_owned();
    let rows = view.partners.iter().map(|its| {
        let used = or_dash((its.used.containers > 0).then(|| amount(its.used)));
        let (ours, theirs) = (hosts(its.ours, its.theirs), hosts(its.theirs, its.ours));
        vec![short(&its.operator), its.sites.join(","), ours, used, takes(its.ours), theirs, takes(its.theirs)]
    });
    table(
        &["OPERATOR", "SITES", "YOU HOST", "USED HERE", "YOU TAKE", "THEY HOST", "THEY TAKE"],
        &rows.collect::<Vec<_>>(),
    )
}
