//! `godwit custody`: verifies a ledger, and lists the sites that were given a container's memory or files.

use std::path::{Path, PathBuf};

use clap::Args;
use godwit_ledger::audit::Auditor;
use godwit_ledger::custody::{Boundary, Custody, CustodyTracker, Period};
use godwit_protocol::record::register::Register;
use godwit_protocol::{Hash, Time};
use serde::Serialize;

use crate::api::resolve::SHORT_ID_LEN;
use crate::cli::ledger_source::{LedgerSource, SourceArgs, trusted_genesis};
use crate::client::ApiClient;
use crate::error::chain;
use crate::terminal::error::CliError;
use crate::terminal::output::Out;
use crate::terminal::output::table::{moment, or_dash, short, table};

/// Arguments of `godwit custody`.
#[derive(Args, Debug)]
#[command(after_help = "\
Examples:
  godwit custody redis
  godwit custody --tenant acme --json db
  godwit custody --genesis genesis.toml redis ./copy-of-faro

It verifies the whole ledger as `godwit audit` does, and lists every container that has ever had the name.
`godwit prove RECORD` writes a proof of a listed record.")]
pub struct CustodyArgs {
    /// Container name, or at least 12 digits of its id
    #[arg(value_name = "NAME")]
    container: String,
    /// A site's data directory, or a copy of it [default: the ledger of the running site]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Read the ledger of the running site, as without DIR
    #[arg(long, conflicts_with = "dir")]
    live: bool,
    /// List only this tenant's containers
    #[arg(long)]
    tenant: Option<String>,
    /// The trusted genesis file [default: the configured one]
    #[arg(long, value_name = "FILE")]
    genesis: Option<PathBuf>,
}

/// The containers' histories, up to the ledger's last block.
#[derive(Serialize)]
struct CustodyReport {
    height: u64,
    time_ms: Time,
    tip: Hash,
    containers: Vec<Custody>,
}

/// `godwit custody`.
pub async fn custody(
    args: CustodyArgs,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let genesis = trusted_genesis(args.genesis.as_deref(), config)?;
    let source = LedgerSource::open(&SourceArgs { dir: args.dir, live: args.live }, 1, api)?;
    source.require_genesis_base()?;
    let (bar, name) = (out.progress("custody"), args.container.as_str());
    let mut tracker = CustodyTracker::new(|register: &Register| {
        register.name.as_str() == name || name.len() >= SHORT_ID_LEN && register.container.to_string().starts_with(name)
    });
    let audited = tokio::task::block_in_place(|| {
        source.blocks(0, |blocks| {
            Auditor::founded(&genesis)?.replay(
                blocks,
                &mut |at| bar.set_message(format!("custody: block {}", at.height)),
                &mut |block, applied| tracker.follow(block, applied),
            )
        })
    });
    bar.finish_and_clear();
    let ledger =
        audited.map_err(|finding| CliError::Verdict(format!("the ledger does not verify: {}", chain(&finding))))?;
    let mut containers = tracker.finish();
    containers.retain(|custody| args.tenant.is_none() || custody.tenant == args.tenant);
    if containers.is_empty() {
        return Err(CliError::Input {
            what: name.to_owned(),
            reason: format!("the ledger's {} blocks register no such container", ledger.height),
            remedy: "check the name and the tenant; `godwit export` lists all records".to_owned(),
        });
    }
    out.show(&CustodyReport { height: ledger.height.0, time_ms: ledger.time, tip: ledger.tip, containers }, report_text)
}

fn report_text(report: &CustodyReport) -> String {
    let cited = |boundary: &Boundary| {
        let records: Vec<_> =
            boundary.records.iter().map(|one| format!("{} {}", one.kind, short(&one.record))).collect();
        if records.is_empty() { format!("block {}", boundary.height) } else { records.join(", ") }
    };
    let row = |period: &Period| {
        vec![
            or_dash(Some(period.site_name.clone())),
            short(&period.site),
            or_dash(period.operator.as_ref().map(short)),
            period.role.name().to_owned(),
            moment(period.from.time_ms),
            or_dash(period.to.as_ref().map(|to| moment(to.time_ms))),
            cited(&period.from),
            or_dash(period.to.as_ref().map(cited)),
        ]
    };
    let section = |custody: &Custody| {
        let tenant = custody.tenant.as_ref().map(|tenant| format!(" of the tenant {tenant}")).unwrap_or_default();
        let headings = ["NAME", "SITE", "OPERATOR", "ROLE", "FROM (UTC)", "TO (UTC)", "BEGUN BY", "ENDED BY"];
        let periods = table(&headings, &custody.periods.iter().map(row).collect::<Vec<_>>());
        format!("{} ({}){tenant}\n{periods}\n", custody.name, custody.container)
    };
    let sections: String = report.containers.iter().map(section).collect();
    format!("{sections}verified up to block {}, of {} UTC\n", report.height, moment(report.time_ms))
}
