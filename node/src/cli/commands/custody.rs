//! `godwit custody`: verifies a ledger, and lists the sites that were given a container's memory or files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use godwit_api::resolve::SHORT_ID_LEN;
use godwit_api::view::ActorView;
use godwit_ledger::audit::{Auditor, Fault, Forkable};
use godwit_ledger::block::Block;
use godwit_ledger::custody::{Boundary, CitedRecord, Custody, CustodyTracker, Period};
use godwit_ledger::recover::{Break, recovery_in};
use godwit_ledger::rules::Applied;
use godwit_options::error::chain;
use godwit_project::client::ApiClient;
use godwit_project::terminal::error::CliError;
use godwit_project::terminal::output::Out;
use godwit_project::terminal::output::table::{moment, or_dash, short, table};
use godwit_protocol::handoff::early::ResumedEarly;
use godwit_protocol::record::register::{ActedAt, Register};
use godwit_protocol::{ContainerId, Hash, RecordId, SiteId, Time};
use serde::Serialize;

use crate::cli::blocking::on_thread;
use crate::cli::ledger_source::actors::Attributions;
use crate::cli::ledger_source::recoveries::{self, AcceptArgs};
use crate::cli::ledger_source::{LedgerSource, SourceArgs, fork_warning, trusted_genesis};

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
    #[command(flatten)]
    accept: AcceptArgs,
}

/// The containers' histories, up to the ledger's last block.
#[derive(Serialize)]
struct CustodyReport {
    height: u64,
    time_ms: Time,
    tip: Hash,
    containers: Vec<Custody>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    recoveries: Vec<Break>,
    forkable: Vec<Forkable>,
    #[serde(flatten)]
    notes: Notes,
}

/// The facts that qualify the periods.
#[derive(Default, Serialize)]
struct Notes {
    /// The times of the changes that sites made while cut off, by their records.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    acted_at_ms: BTreeMap<RecordId, Time>,
    /// The times at which containers resumed ahead of these receipts, by their targets' clocks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    resumed_at_ms: BTreeMap<RecordId, Time>,
    #[serde(skip)]
    attributions: Attributions,
    /// Who has caused each record.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    actors: BTreeMap<RecordId, ActorView>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    doubts: Vec<Doubt>,
}

/// A site that the lost validators may have given a container to.
#[derive(Serialize)]
struct Doubt {
    /// The height of the recovery.
    height: u64,
    container: ContainerId,
    site: SiteId,
}

impl Notes {
    fn follow(&mut self, block: &Block, applied: &Applied) {
        for (record, id) in block.records.iter().zip(&applied.records) {
            self.acted_at_ms.extend(record.body.message.attributes().get::<ActedAt>().map(|at| (*id, at.0)));
            self.resumed_at_ms.extend(record.body.message.attributes().get::<ResumedEarly>().map(|at| (*id, at.0)));
            if let Some((caused, actor)) = self.attributions.follow(record, *id) {
                let site =
                    applied.state.member(&actor.site).map_or_else(|| actor.site.short(), |its| its.name.to_string());
                self.actors.entry(caused).or_insert(ActorView::new(&actor, site));
            }
        }
        if recovery_in(block).is_some() {
            let height = block.header.height.0;
            self.doubts.extend(applied.state.in_doubt().map(|(container, site)| Doubt { height, container, site }));
        }
    }

    /// Keeps only the notes about these containers.
    fn retain(&mut self, containers: &[Custody]) {
        let periods = containers.iter().flat_map(|custody| &custody.periods);
        let boundaries = periods.flat_map(|period| std::iter::once(&period.from).chain(&period.to));
        let cited: Vec<RecordId> = boundaries.flat_map(|boundary| &boundary.records).map(|one| one.record).collect();
        self.acted_at_ms.retain(|record, _| cited.contains(record));
        self.resumed_at_ms.retain(|record, _| cited.contains(record));
        self.actors.retain(|record, _| cited.contains(record));
        self.doubts.retain(|doubt| containers.iter().any(|custody| custody.container == doubt.container));
    }
}

/// `godwit custody`.
pub async fn custody(
    args: CustodyArgs,
    config: Option<&Path>,
    api: impl FnOnce() -> Result<ApiClient, CliError>,
    out: Out,
) -> Result<(), CliError> {
    let genesis = trusted_genesis(args.genesis.as_deref(), config)?;
    let source = LedgerSource::open(&SourceArgs { dir: args.dir, live: args.live }, 1, api).await?;
    source.require_genesis_base()?;
    let (bar, name) = (out.progress("custody"), args.container.as_str());
    let (accepted, wanted, shown) = (args.accept.accepted(), name.to_owned(), bar.clone());
    let (audited, mut containers, mut notes) = on_thread("custody", move || {
        let mut tracker = CustodyTracker::new(|register: &Register| {
            register.name.as_str() == wanted
                || wanted.len() >= SHORT_ID_LEN && register.container.to_string().starts_with(&wanted)
        });
        let mut notes = Notes::default();
        let audited = source.blocks(0, |blocks| {
            Auditor::founded(&genesis)?.accepting(accepted).replay(
                blocks,
                &mut |at| shown.set_message(format!("custody: block {}", at.height)),
                &mut |block, applied| {
                    tracker.follow(block, applied);
                    notes.follow(block, applied);
                },
            )
        });
        (audited, tracker.finish(), notes)
    })
    .await?;
    bar.finish_and_clear();
    let ledger = audited.map_err(|finding| match &finding.fault {
        Fault::Recovery(at) => recoveries::stopped("custody", *at),
        _ => CliError::Verdict(format!("the ledger does not verify: {}", chain(&finding))),
    })?;
    containers.retain(|custody| args.tenant.is_none() || custody.tenant == args.tenant);
    if containers.is_empty() {
        return Err(CliError::Input {
            what: name.to_owned(),
            reason: format!(
                "the ledger registers no such container up to block {}, of {} UTC",
                ledger.height,
                moment(ledger.time)
            ),
            remedy: "check the name and the tenant; `godwit export` lists all records".to_owned(),
        });
    }
    notes.retain(&containers);
    let (height, time_ms, tip) = (ledger.height.0, ledger.time, ledger.tip);
    let (recoveries, forkable) = (ledger.recoveries, ledger.forkable);
    out.show(&CustodyReport { height, time_ms, tip, containers, recoveries, forkable, notes }, report_text)
}

fn report_text(report: &CustodyReport) -> String {
    let record = |one: &CitedRecord| {
        let acted = report.notes.acted_at_ms.get(&one.record);
        let acted = acted.map(|at| format!(" (done at {} while cut off)", moment(*at)));
        let resumed = report.notes.resumed_at_ms.get(&one.record).map(|at| format!(" (resumed at {})", moment(*at)));
        let acted = acted.or(resumed).unwrap_or_default();
        let by = report.notes.actors.get(&one.record).map(|actor| format!(" by {actor}")).unwrap_or_default();
        format!("{} {}{by}{acted}", one.kind, short(&one.record))
    };
    let cited = |boundary: &Boundary| {
        let records: Vec<_> = boundary.records.iter().map(record).collect();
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
        let mut text = format!("{} ({}){tenant}\n{periods}", custody.name, custody.container);
        for Doubt { height, site, .. } in report.notes.doubts.iter().filter(|its| its.container == custody.container) {
            text.push_str(&format!(
                "in doubt at the recovery in block {height}: site {} may have run it\n",
                short(site)
            ));
        }
        text + "\n"
    };
    let passed = report.recoveries.iter().map(|at| format!("recovery: {}\n", recoveries::passed(at)));
    let warning = fork_warning(&report.forkable).map(|warning| format!("warning: {warning}\n"));
    let sections: String = report.containers.iter().map(section).chain(passed).chain(warning).collect();
    format!(
        "{sections}verified up to block {}, of {} UTC, with the hash {}\n",
        report.height,
        moment(report.time_ms),
        report.tip
    )
}
